// What the tests of the console do with a page.

import axe from "axe-core";
import assert from "node:assert/strict";
import { PATIENCE, eventually } from "./cluster.js";

/** A page that fails its test by an exception, a violation of its policy, or a request to anywhere else. */
export async function openPage(browser, t, url, options) {
  const page = await browser.newPage({ viewport: { width: 1920, height: 1080 }, ...options });
  const faults = [];
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("console", (line) => /Content Security|Trusted/.test(line.text()) && faults.push(line.text()));
  page.on("request", (it) => it.url().startsWith(new URL(url).origin) || faults.push(it.url()));
  t.after(() => page.close().then(() => assert.deepEqual(faults, [])));
  await page.goto(url);
  return page;
}

export const PHONE = { viewport: { width: 360, height: 740 }, colorScheme: "dark" };

/** Leaves a picture in the folder SCREENSHOTS, if that is set. */
export const picture = (page, name) => process.env.SCREENSHOTS && page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });

export const texts = (page, selector) => page.locator(selector).allTextContents();
export const says = (page, selector, words) => eventually(async () => assert.match(await page.innerText(selector), words));
export const lists = (page, selector, all) => eventually(async () => assert.deepEqual(await texts(page, selector), all));
export const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();

/** Presses a button, and answers the dialog that it opens. */
export async function confirm(page, button, question, verb, fields = {}) {
  await press(page, button);
  await says(page, "dialog[open] h2", question);
  for (const [name, value] of Object.entries(fields)) await page.fill(`[name=${name}]`, value);
  await press(page.locator("dialog"), verb);
  await page.locator("dialog").waitFor({ state: "hidden" });
}

/** Opens the row of the message with this text. */
export const openRow = (page, hasText) => page.locator(".message summary", { hasText }).click();

/** Checks that nothing overflows or breaks a rule of accessibility. */
export async function isTidy(page) {
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), page.viewportSize().width);
  const { violations } = await page.evaluate(`${axe.source}; axe.run()`);
  assert.deepEqual(violations.map((it) => `${it.id}: ${it.nodes[0].html}`), []);
}

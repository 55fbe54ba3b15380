// The built site on loopback, Chromium, and the native simulator.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname, join } from "node:path";
import { after } from "node:test";
import { deflateSync } from "node:zlib";
import { launch } from "../console/browser.js";

const { SITE, SIM, SCREENSHOTS } = process.env;
const TYPES = { ".html": "text/html", ".js": "text/javascript", ".css": "text/css" };
/** The site has to work below any path. */
const FOLDER = "/some/folder/";

const server = createServer(async (request, response) => {
  const name = request.url.slice(FOLDER.length) || "index.html";
  const content = request.url.startsWith(FOLDER) && (await readFile(join(SITE, name)).catch(() => null));
  response.writeHead(content ? 200 : 404, { "content-type": TYPES[extname(name)] ?? "application/octet-stream" }).end(content || "");
}).listen(0, "127.0.0.1");
const [browser] = await Promise.all([launch(), once(server, "listening")]);
after(() => Promise.all([browser.close(), server.close()]));

export const URL = `http://127.0.0.1:${server.address().port}${FOLDER}`;
export const build = JSON.parse(await readFile(join(SITE, "build.json"), "utf8"));

/** Opens the page, paused unless `options` allow motion. The test fails on an uncaught error, or a request to another site. */
export async function open(t, fragment = "", options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 960 }, reducedMotion: "reduce", ...options });
  context.setDefaultTimeout(90_000);
  const page = await context.newPage(), problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  context.on("request", (request) => request.url().startsWith(URL) || problems.push(request.url()));
  t.after(async () => {
    await context.close();
    assert.deepEqual(problems, []);
  });
  await page.goto(URL + fragment);
  await settled(page);
  return page;
}

/** Waits until a run is shown, and no other is being simulated. */
export async function settled(page) {
  await page.locator("body.has-run:not([data-busy])").waitFor();
  await page.evaluate(() => new Promise(requestAnimationFrame));
}

export async function press(page, name) {
  await page.getByRole("button", { name, exact: true }).click();
  await settled(page);
}

export const text = (page, id) => page.locator(`#${id}`).textContent();
export const number = async (page, id) => Number.parseFloat(await text(page, id));
export const linkTo = (scenario) => `#run=${deflateSync(scenario).toString("base64url")}`;

export async function goTo(page, seconds) {
  await page.locator("#scrubber").fill(String(seconds));
  await settled(page);
}

export async function download(page) {
  const [file] = await Promise.all([page.waitForEvent("download"), press(page, "Download run.toml")]);
  return file.path();
}

export async function screenshot(page, name) {
  if (SCREENSHOTS) await page.screenshot({ path: join(SCREENSHOTS, `${name}.png`), fullPage: true });
}

/** Returns the JSON lines that the native simulator prints, also if a run fails. */
export const sim = (...words) => new Promise((resolve, reject) => {
  execFile(SIM, words, { maxBuffer: 1 << 26 }, (error, output) => {
    const lines = output.split("\n").filter((line) => line.startsWith("{"));
    return lines.length ? resolve(lines.map((line) => JSON.parse(line))) : reject(error);
  });
});

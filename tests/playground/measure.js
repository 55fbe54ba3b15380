// Prints the figures of docs/reference/measurements.md#the-playground. With SCREENSHOTS, it also takes docs/playground.png.
//
//   tests/playground/run tests/playground/measure.js

import { readFile, readdir } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { open, press, settled } from "./site.js";

const { SITE, SCREENSHOTS } = process.env;
const RUNS = 7;

const summary = (values) => {
  const sorted = values.toSorted((a, b) => a - b).map(Math.round);
  return `median ${sorted[sorted.length >> 1]} ms, ${sorted[0]} to ${sorted.at(-1)}`;
};

/** Runs in the page: clicks a button, plays for a while, and returns the time to the result and the longest frame. */
async function timeAction() {
  const began = performance.now(), frames = [began];
  let actionMs;
  document.getElementById("crash-leader").click();
  while (frames.at(-1) < began + 3000) {
    await new Promise(requestAnimationFrame);
    frames.push(performance.now());
    if (!document.body.hasAttribute("data-busy")) actionMs ??= frames.at(-1) - began;
  }
  return [actionMs, Math.max(...frames.slice(1).map((ms, at) => ms - frames[at])), 3000 / frames.length];
}

test("size and speed", async (t) => {
  const names = (await readdir(SITE)).filter((name) => /\.(html|css|js|json|wasm)$/.test(name));
  const sizes = await Promise.all(names.map(async (name) => gzipSync(await readFile(join(SITE, name))).length));
  console.log(`compressed: ${sizes.reduce((a, b) => a + b)} bytes`);
  const rows = [];
  for (let run = 0; run < RUNS; run++) {
    const page = await open(t, "", { reducedMotion: "no-preference" });
    rows.push([await page.evaluate(() => performance.now()), ...(await page.evaluate(timeAction))]);
    await page.close();
  }
  for (const [at, name] of ["start", "action", "longest frame", "mean frame"].entries()) {
    console.log(`${name}: ${summary(rows.map((row) => row[at]))}`);
  }
});

test("the manual's picture", { skip: !SCREENSHOTS }, async (t) => {
  const page = await open(t, "", { viewport: { width: 1280, height: 920 } });
  for (const [seconds, action] of [[2.2, "Crash the leader"], [3.3, "Skew clock: n3"], [3.635]]) {
    await page.locator("#scrubber").fill(String(seconds));
    await (action ? press(page, action) : settled(page));
  }
  await page.mouse.move(0, 0);
  await page.screenshot({ path: join(SCREENSHOTS, "playground.png") });
});

// The playground in Chromium, used as docs/guide/playground.md describes.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { URL as SITE, build, download, goTo, linkTo, number, open, press, screenshot, settled, sim, text } from "./site.js";

const NARROW = { viewport: { width: 375, height: 740 } };
const MARKUP = `</p><img src=x onerror="window.ran=1"><script>window.ran=1</script>`;

const leaders = (page) => page.locator("#diagram .leader .name").allTextContents();

test("a click crashes the leader, another takes over, and the download replays natively to the same hash", async (t) => {
  const page = await open(t, "", { reducedMotion: "no-preference" });
  await page.getByRole("button", { name: "Pause" }).waitFor();
  const [first] = await leaders(page), undisturbed = await text(page, "hash");
  await press(page, "Crash the leader");
  assert.deepEqual(await page.locator("#diagram .down .name").allTextContents(), [first]);
  await page.locator("#diagram .leader").waitFor();
  assert.notEqual((await leaders(page))[0], first);
  const before = await number(page, "acknowledged");
  await press(page, "Send a message");
  await page.waitForFunction((before) => Number(document.getElementById("acknowledged").textContent) > before, before);
  await press(page, "Pause");
  await screenshot(page, "failover");
  assert.equal(await text(page, "lost"), "0");

  const [replayed] = await sim("replay", await download(page), "--quiet");
  assert.deepEqual([replayed.verdict, replayed.trace_hash], ["ok", await text(page, "hash")]);
  assert.notEqual(replayed.trace_hash, undisturbed);
});

test("each action takes effect, can be repaired and undone, and leaves the past as it was", async (t) => {
  const page = await open(t);
  const [undisturbed, past] = [await text(page, "hash"), await text(page, "nodes")];
  const actions = [
    ["Slow disk: n1", /n1/, "Fast disk: n1"],
    ["Skew clock: n2", /n2/, "Fix clock: n2"],
    ["Isolate: n3", /n3/, "Reconnect: n3"],
    ["Cut link", /n1.*n2/, "Heal all links"],
    ["Corrupt disk: n2", /n2.*flip/, "Crash: n2"],
  ];
  for (const [at, [action, result, repair]] of actions.entries()) {
    await goTo(page, 3 + 2 * at);
    await press(page, action);
    assert.match(await text(page, "status"), result);
    await goTo(page, 4 + 2 * at);
    assert.equal(await page.locator("#diagram .cut").count(), { "Isolate: n3": 2, "Cut link": 1 }[action] ?? 0, action);
    await press(page, repair);
  }
  await press(page, "Restart: n2");
  const [replayed] = await sim("replay", await download(page), "--quiet");
  assert.deepEqual([replayed.verdict, replayed.trace_hash], ["ok", await text(page, "hash")]);
  await goTo(page, 2);
  assert.equal(await text(page, "nodes"), past);
  for (let left = 2 * actions.length + 1; left > 0; left--) await press(page, "Undo");
  assert.equal(await text(page, "hash"), undisturbed);

  await goTo(page, 60);
  await press(page, "Crash: n1");
  assert.match(await text(page, "status"), /Go back in time/);
});

for (const { name, title } of build.bugs) {
  test(`the bug ${name} violates its rule, and the real code passes the same scenario`, async (t) => {
    const patch = await readFile(new URL(`../../sim/mutants/${name}.patch`, import.meta.url), "utf8");
    const page = await open(t);
    await press(page, title);
    const [, rule, at] = /^(\S+) is violated at (\S+) s/.exec(await text(page, "title")) ?? [];
    assert.equal(rule, /^Seen by: (\S+)/m.exec(patch)[1], `search again for sim/playground/scenarios/${name}.toml`);
    assert.equal(await text(page, "clock"), `${at} s`);
    assert.ok(patch.includes(await text(page, "lesson-mutated")));
    if (name === "vote-for-a-shorter-log") assert.ok((await number(page, "lost")) > 0);
    await screenshot(page, name);

    const shared = await open(t, new URL(page.url()).hash);
    assert.equal(await text(shared, "title"), await text(page, "title"));
    await press(page, "Repeat this run with the real code");
    assert.match(await text(page, "title"), /^every rule held/);
    assert.equal(await text(page, "lost"), "0");
  });
}

test("a link holds the run and the moment, and one from another build says so", async (t) => {
  const page = await open(t, "", { permissions: ["clipboard-read", "clipboard-write"] });
  await press(page, "Crash the leader");
  await goTo(page, 4.5);
  await press(page, "Copy link");
  await page.getByText("is copied").waitFor();
  const fragment = (await page.evaluate(() => navigator.clipboard.readText())).slice(SITE.length);
  const shared = await open(t, fragment);
  for (const id of ["hash", "clock", "nodes", "acknowledged"]) assert.equal(await text(shared, id), await text(page, id));
  assert.ok(await shared.locator("#notice").isHidden());

  const older = fragment.replace(build.id, "0123456789ab");
  assert.match(await text(await open(t, older), "notice"), /another build, 0123456789ab.*is the same/);
  assert.match(await text(await open(t, older.replace("hash=", "hash=0")), "notice"), /another build.*differs/);
});

test("a seed and a file open at their first violation, and any moment of a long run can be shown", async (t) => {
  const page = await open(t);
  const violation = `seed = 1\nnodes = 3\nfaults_ms = 9000\nhealing_ms = 9000\ndisk.lying_sync = true\nfaults = [{ at_ms = 2000, fault = "crash_all" }]`;
  await page.locator("#file").setInputFiles({ name: "run.toml", mimeType: "text/plain", buffer: Buffer.from(violation) });
  await page.locator("#title .bad").waitFor();
  await settled(page);
  const [replayed] = await sim("replay", await download(page), "--quiet");
  assert.deepEqual([replayed.verdict, replayed.trace_hash], ["safety", await text(page, "hash")]);
  assert.match(await text(page, "status"), new RegExp(replayed.oracle));

  await page.getByLabel("Seed").fill("109");
  await press(page, "Open");
  assert.equal(await text(page, "hash"), (await sim("replay", "109", "--quiet"))[0].trace_hash);
  for (const seconds of [8, 1]) {
    await goTo(page, seconds);
    assert.doesNotMatch(await text(page, "nodes"), /not recorded/);
  }
  const mutated = await open(t, "#seed=109&bug=vote-not-persisted");
  assert.match(await text(mutated, "title"), /one-vote-a-term is violated/);
  await screenshot(mutated, "seed");
});

test("a malformed or oversized link gets a clear error, and its text stays text", async (t) => {
  const whole = linkTo(build.scenarios.default), page = await open(t), working = await text(page, "hash");
  for (const [fragment, error] of [
    [whole.slice(0, -20), /incomplete or corrupt/],
    ["#run=%%%", /incomplete or corrupt/],
    ["#build=1", /neither `run` nor `seed`/],
    [`${whole}&at=soon`, /`at`.*number of seconds/],
    [`#run=${"A".repeat(200_000)}`, /200004 characters/],
    [linkTo("#".repeat(50_000_000)), /more than 1048576 bytes/],
    [linkTo(build.scenarios.default.replace("nodes = 3", "nodes = 99")), /nodes is 99; it must be 1 to 7/],
    [linkTo(`seed = ${"[".repeat(100_000)}`), /not a scenario/],
    ["#seed=1&workload=tour", /lockstep world/],
    [linkTo(MARKUP), /not a scenario.*<img src=x/s],
    [`#seed=${encodeURIComponent(MARKUP)}`, /<img src=x.*is not a seed/],
    [`${whole}&bug=${encodeURIComponent(MARKUP)}`, /no bug `<\/p><img/],
  ]) {
    await page.evaluate((fragment) => {
      document.getElementById("error").textContent = "";
      location.hash = fragment;
    }, fragment);
    await page.locator("#error:not(:empty)").waitFor();
    assert.match(await text(page, "error"), error);
    assert.equal(await text(page, "hash"), working, "the previous run stays");
  }
  const other = await open(t, `${whole}&build=${encodeURIComponent(MARKUP)}`);
  assert.ok((await text(other, "notice")).includes(MARKUP));
  for (const it of [page, other]) assert.deepEqual(await it.evaluate(() => [window.ran, document.images.length]), [undefined, 0]);
  assert.match(await text(await open(t, "#run=x"), "error"), /incomplete/, "a new cluster runs beside the error");
});

test("a panic is shown as the run's verdict, and the next run is not affected", async (t) => {
  const page = await open(t, linkTo("seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 3000\nworkload.request_timeout_ms = 0"));
  assert.match(await text(page, "why"), /panicked at sim\/src/);
  await press(page, "Start a new cluster");
  assert.match(await text(page, "title"), /^every rule held/);
});

test("an endless run leaves the page usable", async (t) => {
  const page = await open(t), working = await text(page, "hash");
  await page.evaluate((it) => (location.hash = it), linkTo("seed = 1\nnodes = 7\nfaults_ms = 86400000\nhealing_ms = 1000"));
  await page.getByText("Simulating…").waitFor();
  await press(page, "Start a new cluster");
  assert.equal(await text(page, "hash"), working);
});

test("the keyboard alone plays, steps, goes back and injects faults", async (t) => {
  const page = await open(t), { keyboard } = page;
  const focused = () => page.evaluate(() => document.activeElement.ariaLabel ?? document.activeElement.textContent);
  const activate = async (name) => {
    for (let tabs = 0; (await focused()) !== name; tabs++) {
      assert.ok(tabs < 80, `the Tab key does not reach ${name}`);
      await keyboard.press("Tab");
    }
    await keyboard.press("Enter");
    await settled(page);
  };
  await activate("Crash: n1");
  assert.equal(await focused(), "Restart: n1");
  const crashedAt = await number(page, "clock");
  await keyboard.press("p");
  await page.waitForFunction((at) => Number.parseFloat(document.getElementById("clock").textContent) > at + 0.3, crashedAt);
  await keyboard.press("ArrowRight");
  await settled(page);
  assert.equal(await text(page, "play"), "Play", "a step pauses");
  const step = await page.locator("#steps .now").textContent();
  for (const key of ["ArrowRight", "ArrowLeft"]) {
    await keyboard.press(key);
    await settled(page);
    assert.equal((await page.locator("#steps .now").textContent()) === step, key === "ArrowLeft");
  }
  await activate(build.bugs[0].title);
  assert.match(await text(page, "title"), /is violated/);
  await activate("To start");
  assert.equal(await text(page, "clock"), "0.000 s");
});

test("the page fits a phone, and axe finds nothing in either colour scheme", async (t) => {
  const axe = await readFile(new URL("../console/node_modules/axe-core/axe.min.js", import.meta.url), "utf8");
  for (const [name, options] of Object.entries({ narrow: NARROW, dark: { colorScheme: "dark" } })) {
    const page = await open(t, "", options);
    await press(page, build.bugs[0].title);
    await screenshot(page, name);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "it scrolls sideways");
    await page.evaluate(axe);
    const { violations } = await page.evaluate(() => window.axe.run({ runOnly: ["wcag2a", "wcag2aa"] }));
    assert.deepEqual(violations.map((it) => `${it.id}: ${it.nodes.map((node) => node.target).join(", ")}`), []);
  }
});

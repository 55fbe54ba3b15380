// The page says nothing that is not true at the moment that it shows, and does not lose the user's run.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { build, download, goTo, linkTo, number, open, press, screenshot, settled, sim, text } from "./site.js";

const LYING_DISKS = `seed = 1\nnodes = 3\nfaults_ms = 9000\nhealing_ms = 9000\ndisk.lying_sync = true\nfaults = [{ at_ms = 2000, fault = "crash_all" }]`;

const stage = (page) => page.locator("#stage").innerText();
const texts = (page, ...ids) => Promise.all(ids.map((id) => text(page, id)));
const untilHash = (page, hash) => page.waitForFunction((hash) => document.getElementById("hash")?.textContent === hash, hash).then(() => settled(page));

async function openFile(page, name, content) {
  const before = await text(page, "hash");
  await page.locator("#file").setInputFiles({ name, mimeType: "text/plain", buffer: Buffer.from(content) });
  await page.waitForFunction((before) => document.getElementById("hash").textContent !== before, before);
  await settled(page);
}

test("Reload keeps the run, its moment and Undo", async (t) => {
  const page = await open(t), undisturbed = await text(page, "hash");
  await press(page, "Crash the leader");
  await goTo(page, 4.5);
  const before = await texts(page, "hash", "clock", "nodes");
  await page.waitForURL(/&at=4\.500000$/);
  await page.reload();
  await settled(page);
  assert.deepEqual(await texts(page, "hash", "clock", "nodes"), before);
  await press(page, "Undo");
  assert.equal(await text(page, "hash"), undisturbed);
});

test("Back returns from a lesson to the run, and Forward to the lesson", async (t) => {
  const page = await open(t), undisturbed = await text(page, "hash");
  await press(page, "Isolate: n3");
  await goTo(page, 3.25);
  const own = await text(page, "hash");
  await press(page, build.bugs[0].title);
  const lesson = await text(page, "hash");
  await page.goBack();
  assert.match(page.url(), /^http/, "Back has left the site");
  await untilHash(page, own);
  assert.equal(await text(page, "clock"), "3.250 s");
  await press(page, "Undo");
  assert.equal(await text(page, "hash"), undisturbed);
  await page.goForward();
  await untilHash(page, lesson);
  assert.equal(await text(page, "lesson-story"), build.bugs[0].story);
});

test("a lost majority is explained while it lasts, and so is the end of all faults", async (t) => {
  const page = await open(t);
  await press(page, "Crash: n1");
  assert.doesNotMatch(await stage(page), /majority/);
  await press(page, "Crash: n2");
  await press(page, "Send a message");
  await goTo(page, 5);
  assert.match(await stage(page), /no majority.*2 of 3 nodes, and only 1 is running.*faults end at 60\.000 s/);
  await screenshot(page, "no-majority");
  await press(page, "Restart: n2");
  assert.doesNotMatch(await stage(page), /majority/);
  await press(page, "Isolate: n2");
  assert.match(await stage(page), /no majority.*links are cut/);
  await press(page, "Slow disk: n3");
  await goTo(page, 60.01);
  assert.match(await stage(page), /All faults ended at 60\.000 s/);
  assert.doesNotMatch(await stage(page), /majority|Fast disk/);
});

test("only an isolated node is shaded and offers Reconnect", async (t) => {
  const page = await open(t);
  const offers = () => page.getByRole("button", { name: /^Reconnect/ }).evaluateAll((all) => all.map((it) => it.ariaLabel));
  // The shade is the only colour that is mostly transparent and red. Lanes are 54 pixels high, from 64 on.
  const shaded = () => page.locator("#near").evaluate((canvas) => [1, 2, 3].filter((node) => {
    const { data } = canvas.getContext("2d").getImageData(0, 64 + 54 * (node - 0.5) + 10, canvas.width, 1);
    return data.filter((alpha, at) => at % 4 === 3 && alpha > 20 && alpha < 40 && data[at - 3] > 2 * data[at - 1]).length > canvas.width / 4;
  }));
  for (const [action, expected] of [["Isolate: n3", [["Reconnect: n3"], [3]]], ["Cut link", [[], []]]]) {
    await press(page, action);
    await goTo(page, 4);
    assert.deepEqual([await offers(), await shaded()], expected, action);
    await press(page, "Undo");
  }
});

test("a notice ends when it stops being true", async (t) => {
  const page = await open(t, `${linkTo(build.scenarios.default)}&build=0123456789ab`);
  for (const [at, action, notice, later] of [[0.2, "Crash the leader", /no leader/, 3], [60, "Crash: n1", /this late/, 3], [3, "Crash: n1", /power off n1/, 1]]) {
    await goTo(page, at);
    await press(page, action);
    assert.match(await text(page, "status"), notice);
    await goTo(page, later);
    assert.equal(await text(page, "status"), "");
  }
  assert.ok(await page.locator("#notice").isHidden(), "the run is no longer that of the link");
});

test("a crashed node receives nothing", async (t) => {
  const page = await open(t), events = new Set();
  await press(page, "Crash: n3");
  for (const seconds of [3, 3.2, 3.4]) {
    await goTo(page, seconds);
    for (const it of await page.locator("#steps tr:has(td:text-is('n3')) td:last-child").allTextContents()) events.add(it);
  }
  assert.ok(events.size > 0);
  for (const event of events) assert.match(event, /^is down, and a message from \w+ is lost/);
});

test("messages that no log has any more count as lost, also without a leader", async (t) => {
  const page = await open(t, linkTo(LYING_DISKS));
  assert.ok((await number(page, "acknowledged")) > 0);
  assert.equal(await text(page, "lost"), await text(page, "acknowledged"));
  await goTo(page, 5);
  assert.equal(await text(page, "lost"), "unknown");
  await goTo(page, 1);
  assert.equal(await text(page, "lost"), "0");
});

// These workloads choose their pace, their use of dates, and their users by the scenario's faults.
for (const [workload, seed, action] of [["liveness", 2, "Crash: n1"], ["time-limits", 5, "Skew clock: n1"], ["operations", 1_000_000_002, "Isolate: n1"]]) {
  test(`a late action leaves the past of a run of ${workload} as it was, and replays natively`, async (t) => {
    const page = await open(t, `#seed=${seed}&workload=${workload}`);
    const past = async (seconds) => {
      await goTo(page, seconds);
      return texts(page, "steps", "nodes");
    };
    const [, faultsMs] = /^faults_ms = (\d+)/m.exec(await readFile(await download(page), "utf8"));
    const lateMs = Math.floor(0.9 * faultsMs), before = await past((lateMs - 300) / 1000);
    await goTo(page, lateMs / 1000);
    await press(page, action);
    assert.deepEqual(await past((lateMs - 300) / 1000), before);
    const [replayed] = await sim("replay", await download(page), "--quiet");
    assert.deepEqual([replayed.verdict, replayed.trace_hash], ["ok", await text(page, "hash")]);
  });
}

test("a bug that a run does not trigger is not told as a failure, and offers its own run", async (t) => {
  const page = await open(t), [{ name, story }] = build.bugs;
  await page.getByLabel("Engine").selectOption(name);
  await page.locator("#lesson").waitFor();
  assert.match(await text(page, "title"), /^every rule held/);
  assert.match(await text(page, "lesson-story"), /no checker catches it in this run/);
  await screenshot(page, "bug-switched-on");
  await press(page, "Open a run that triggers it");
  assert.match(await text(page, "title"), /is violated/);
  assert.equal(await text(page, "lesson-story"), story);
});

test("each corruption is repaired after a restart, and the page says so", async (t) => {
  const page = await open(t);
  for (let attempt = 0; attempt < 15; attempt++) {
    const node = `n${1 + (attempt % 3)}`, at = 2 + attempt / 2;
    await goTo(page, at);
    for (const action of ["Corrupt disk", "Crash", "Restart"]) await press(page, `${action}: ${node}`);
    await goTo(page, at + 3);
    assert.match(await stage(page), new RegExp(`${node}: repair complete: [1-9]`), `at ${at} s`);
    for (let actions = 3; actions > 0; actions--) await press(page, "Undo");
  }
  await goTo(page, 0.1);
  await press(page, "Corrupt disk: n1");
  assert.match(await text(page, "status"), /no entry to corrupt/);
});

for (const width of [320, 375]) {
  test(`on a phone of ${width} pixels a lesson stays in view, and all controls are readable and easy to tap`, async (t) => {
    const page = await open(t, "", { viewport: { width, height: 667 }, hasTouch: true, isMobile: true });
    await press(page, "Isolate: n3");
    const poor = await page.locator("button:visible, select:visible").evaluateAll((all) => all
      .filter((it) => Math.min(it.offsetWidth, it.offsetHeight) < 44 || it.scrollWidth > it.clientWidth || it.getBoundingClientRect().right > document.body.clientWidth)
      .map((it) => it.ariaLabel ?? it.textContent));
    await screenshot(page, `phone-${width}`);
    await page.getByRole("button", { name: build.bugs[2].title }).tap();
    await page.locator("#lesson").waitFor();
    await settled(page);
    const { y, height } = await page.locator("#lesson-story").boundingBox();
    assert.deepEqual({ poor, isInView: y >= 0 && y + height <= 667 }, { poor: [], isInView: true });
  });
}

test("at time 0 the nodes are followers", async (t) => {
  const page = await open(t);
  await press(page, "To start");
  assert.equal(await page.locator("#diagram .follower").count(), 3);
  assert.doesNotMatch(`${await stage(page)} ${await text(page, "nodes")}`, /down|Restart/);
});

test("a double click is one action", async (t) => {
  const page = await open(t), undisturbed = await text(page, "hash");
  for (const name of ["Skew clock: n1", "Cut link", "Crash the leader"]) {
    await page.getByRole("button", { name }).dblclick();
    await settled(page);
    assert.notEqual(await text(page, "hash"), undisturbed, name);
    await press(page, "Undo");
    assert.equal(await text(page, "hash"), undisturbed, name);
  }
});

test("undelivered messages are said to be queued", async (t) => {
  const page = await open(t);
  await goTo(page, 3.6);
  assert.ok((await number(page, "acknowledged")) > (await number(page, "delivered")));
  assert.match(await stage(page), /still queued/);
  await press(page, "To start");
  assert.doesNotMatch(await stage(page), /still queued/);
});

test("the lesson on Figure 8 shows a committed entry that the new leader's log has with another term", async (t) => {
  const page = await open(t);
  await press(page, build.bugs[2].title);
  const [, ...logs] = await page.locator("#logs tr").evaluateAll((rows) => rows.map((row) => [...row.querySelectorAll("td")].map((it) => [it.textContent, it.matches(".committed")])));
  assert.equal(logs.length, 3);
  const leader = logs[Number(/node (\d)/.exec(await text(page, "why"))[1]) - 1];
  assert.ok(logs.some((log) => log.some(([term, isCommitted], at) => isCommitted && term !== leader[at][0])));
  const lastTerms = (await page.locator("#nodes tbody td:nth-child(5)").allTextContents()).map((it) => it.split(" t")[1]);
  assert.deepEqual(logs.map((log) => log.findLast(([term]) => term)[0]), lastTerms);
});

test("different faults give different trace hashes", async (t) => {
  const page = await open(t), hashes = new Set();
  const actions = ["Corrupt disk: n2", "Corrupt disk: n3", "Heal all links"];
  await goTo(page, 0.01);
  for (const action of actions) {
    await press(page, action);
    hashes.add(await text(page, "hash"));
    await press(page, "Undo");
  }
  assert.equal(hashes.size, actions.length);
});

test("a file of another world gets a warning, and so does one that passes and names none", async (t) => {
  const page = await open(t), scenario = (seed) => `seed = ${seed}\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 30000`;
  for (const [seed, comment, warning] of [
    [1, "# --world gateway", /of the gateway world.*lockstep/],
    [2, "# seed 2 in the madsim world, shrunk from 9 events to 3 in 5 runs", /of the madsim world.*lockstep/],
    [3, "", /names no world.*lockstep/],
  ]) {
    await openFile(page, "found.toml", `${comment}\n${scenario(seed)}`);
    assert.match(await page.locator("#notice").innerText(), warning);
  }
  await press(page, "Start a new cluster");
  assert.ok(await page.locator("#notice").isHidden());
});

test("a run is titled by its file, and an edited seed is not passed off as that seed", async (t) => {
  const page = await open(t);
  await openFile(page, "lying.toml", LYING_DISKS);
  assert.equal((await page.locator("#title small").textContent()).trim(), "lying.toml");
  await press(page, "Open");
  assert.match(await text(page, "title"), /seed 109$/);
  await press(page, "Crash: n1");
  assert.match(await text(page, "title"), /seed 109, edited$/);
});

test("a downloaded run opens with its bug", async (t) => {
  const page = await open(t);
  await press(page, build.bugs[1].title);
  const [hash, file] = [await text(page, "hash"), await readFile(await download(page))];
  await press(page, "Start a new cluster");
  await openFile(page, "run.toml", file);
  assert.equal(await text(page, "hash"), hash);
});

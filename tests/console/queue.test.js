// The page of one queue in Chromium: sending, searching, single messages, depth and receivers.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";
import { confirm, isTidy, lists, openPage, openRow, press, says, texts } from "./page.js";

const [cluster, browser] = await Promise.all([Cluster.start(), launch()]);
after(() => Promise.all([cluster.stop(), browser.close()]));

const PHONE = { viewport: { width: 360, height: 740 }, colorScheme: "dark" };

const open = (t, queue, options) => openPage(browser, t, `${cluster.url}/#queue=${queue}`, options);
const browse = async (queue) => (await cluster.call(`GET /queues/${queue}/messages`)).messages;

async function search(page, text) {
  await page.getByLabel("Search messages").fill(text);
  await page.keyboard.press("Enter");
}

test("a schedule shows why it is blocked, and can be paused and deleted", async (t) => {
  await cluster.call("PUT /queues/reports", { share_bytes: 1 }, { status: 201 });
  await cluster.call("PUT /queues/reports/schedules/pulse", { cron: "* * * * * *", tz: "Europe/Berlin" });
  const page = await open(t, "reports", PHONE);
  await says(page, "#schedules", /pulse.*Europe\/Berlin.*next at [^;]*:\d\d [A-Z]{3}.*Blocked: /s);
  await says(page, "#health", /schedule pulse of queue reports is blocked.*posthaste schedule list/is);
  await isTidy(page);
  await confirm(page, "Delete queue", /“reports” with 0 messages and 1 schedule\?/, "Cancel");
  await confirm(page, "Pause schedule", /pulse/, "Pause");
  await lists(page, "#schedules .tag", ["paused"]);
  await confirm(page, "Delete schedule", /pulse/, "Delete");
  await lists(page, "#schedules", []);
  await cluster.call("DELETE /queues/reports");
});

test("with the keyboard alone, a queue is created, gets a message, and is deleted", async (t) => {
  const page = await open(t, "", PHONE);
  const activate = async (name) => {
    await page.getByRole("button", { name, exact: true }).press("Enter");
    await page.locator("dialog[open]").waitFor();
  };
  const keys = async (...all) => {
    for (const key of all) await page.keyboard.press(key);
  };
  await activate("New queue");
  await page.keyboard.type("new/ü\n");
  await lists(page, "#queue-name:focus", ["new/ü"]);
  await activate("Send");
  await page.keyboard.type("two\nlines");
  await keys("Control+Enter");
  await says(page, "#done", /^Sent 1 message/);
  await lists(page, ".message summary :is(.tag, .preview), pre", ["available", "two lines"]);
  await keys("/", "Tab", "Tab", "Enter");
  await lists(page, "pre", ["two\nlines"]);
  await keys("Space");
  await lists(page, "pre", []);

  await activate("Delete queue");
  await says(page, "dialog[open] h2", /Delete “new\/ü” with 1 message\?/);
  await keys("Enter");
  await page.locator("dialog").waitFor({ state: "hidden" });
  assert.equal((await browse("new%2F%C3%BC")).length, 1, "the first key cancels");
  await activate("Delete queue");
  await keys("Tab", "Enter");
  await says(page, "#notice", /Deleted “new\/ü” with 1 message/);
  await page.locator("#queue").waitFor({ state: "hidden" });
  await cluster.call("GET /queues/new%2F%C3%BC", "", { status: 404 });
});

test("a dialog says what is wrong and keeps its input, and a send whose answer is lost is stored once", async (t) => {
  await cluster.create("taken");
  const page = await open(t, "", PHONE);
  const submit = async (verb, fields, failure) => {
    for (const [name, value] of Object.entries(fields)) await page.fill(`[name=${name}]`, value);
    await press(page.locator("dialog"), verb);
    await (failure ? says(page, "#failure", failure) : page.locator("dialog").waitFor({ state: "hidden" }));
  };
  await press(page, "New queue");
  await submit("Create", { queue: "taken" }, /taken.*exists/);
  await submit("Create", { queue: "  " }, /only spaces/);
  await page.locator("dialog summary").click();
  await page.check("[name=grouped]");
  await submit("Create", { queue: "made ", max_age: "soon" }, /max_age: soon is not a duration/i);
  await submit("Create", { max_age: "2 h", backoff: "1m..1s" }, /initial delay exceeds the maximum/);
  await isTidy(page);
  await submit("Create", { backoff: "1 s..1 min" });
  await lists(page, "#settings .fields :is(dt, dd)", ["Grouped", "on", "Max age", "2 h", "Backoff", "1 s..1 min"]);
  await confirm(page, "Settings", /“made”/, "Change", { backoff: "" });
  const { grouped, max_age_ms, backoff } = await cluster.call("GET /queues/made");
  assert.deepEqual([grouped, max_age_ms, backoff], [true, 7_200_000, null]);

  await press(page, "Send");
  await page.getByText("Headers and options").click();
  await submit("Send", { body: "boots", group: "ann", headers: "kind" }, /“kind” is not a header; write NAME=VALUE/);
  await isTidy(page);
  await page.route("**/batch?", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await submit("Send", { headers: "kind=a=b\n", delay: "10 min" }, /outcome is unknown; try again/);
  await submit("Send", {});
  const stored = (await browse("made")).map((it) => [it.body, it.state, it.headers.map(([, value]) => value)]);
  assert.deepEqual(stored, [["boots", "delayed", ["a=b", "ann"]]]);

  await page.goto(`${cluster.url}/#queue=taken`);
  await lists(page, "#queue-name", ["taken"]);
  await press(page, "Send");
  await page.getByText("Headers and options").click();
  const [sent] = await Promise.all([page.waitForRequest(/batch/), submit("Send", { priority: "9", ttl: "1 h" })]);
  assert.deepEqual(sent.postDataJSON().messages, [{ body: "", headers: [], ttl: "1 h", priority: 9 }]);
});

test("a dead letter says why, when and where it failed, and is redriven or deleted alone", async (t) => {
  await cluster.create("pay", { max_deliveries: 1, dead_letter: "pay.dead" });
  await cluster.send("pay", "first", "second", "third");
  const handles = (await cluster.receive("pay", "max=2")).map((it) => it.handle);
  await cluster.call("POST /queues/pay/nack?reason=card+%3Cb%3Edeclined", { handles });
  await cluster.receive("pay", "lease=1ms");
  const page = await open(t, "pay.dead");
  await lists(page, ".cause", ["card <b>declined", "card <b>declined", "Its lease expired"]);
  await says(page, "#settings", /This is the dead-letter queue of pay\./);
  await lists(page, "#settings dt", ["Available", "Leased", "Delayed", "Oldest", "In per second", "Out per second"]);
  await openRow(page, "second");
  await says(page, ".details", /Failed\s+in pay at \d.*:\d\d, after 1 delivery\s+Why\s+card <b>declined/);
  await isTidy(page);
  await confirm(page, "Redrive message", /Move 1 message out of “pay.dead”/, "Move");
  await lists(page, ".preview", ["first", "third"]);
  assert.deepEqual((await browse("pay")).map((it) => it.body), ["second"]);

  await search(page, "declined");
  await lists(page, ".preview", ["first"]);
  await openRow(page, "first");
  await confirm(page, "Delete message", /Delete 1 message from “pay.dead”/, "Cancel");
  assert.equal((await browse("pay.dead")).length, 2);
  await confirm(page, "Delete message", /Delete 1 message from “pay.dead”/, "Delete");
  await lists(page, ".preview", []);
  await page.getByLabel("Search messages").clear();
  await lists(page, ".preview", ["third"]);
  await page.locator("#settings").getByRole("link", { name: "pay", exact: true }).click();
  await says(page, "#settings", /Dead letters\s+1/);
});

test("a search shows its progress, stops, and goes on after an error or a page of matches", async (t) => {
  const needles = Array.from({ length: 21 }, (_, at) => `needle ${at}`);
  await cluster.send("hay", ...Array(1500).fill("straw"), ...needles);
  const page = await open(t, "hay", PHONE);
  await says(page, "#settings", /1,521/);
  // The second request gets no answer, and its repetition an error.
  await page.route(/search.*after/, (route) => route.fulfill({ status: 503, json: { error: "try another node" } }), { times: 1 });
  const held = [];
  await page.route(/search.*after/, (route) => held.push(route), { times: 1 });
  await search(page, "NEEDLE");
  await says(page, ".progress", /^0 matches in 1,000 of 1,521 messages/);
  await eventually(() => assert.equal(held.length, 1));
  await isTidy(page);
  await press(page, "Stop");
  await held[0].fulfill({ json: { messages: [], scanned: 7, next: null } });
  await press(page, "Search on");
  await says(page, "#messages", /Try another node/);
  await press(page, "Search on");
  await lists(page, ".preview", needles.slice(0, 20));
  await press(page, "Next matches");
  await lists(page, ".preview", ["needle 20"]);
  await says(page, ".progress", /^21 matches in all 1,521 messages/);

  await page.route(/search/, (route) => route.fulfill({ json: { messages: [], scanned: 1, next: "1.0" } }));
  await search(page, "endless");
  await says(page, ".progress", /^0 matches in 100 of .*Search on/s);
});

test("the depth is drawn against axes of messages and time", async (t) => {
  await cluster.send("deep", ...Array(130).fill("a"));
  const page = await open(t, "deep");
  await says(page, ".depth", /130 messages now, peak 130/);
  assert.deepEqual(await texts(page, ".depth .count"), ["0", "50", "100", "150"]);
  assert.match((await texts(page, ".depth .time")).join(" "), /^(\d\d:\d\d(:\d\d)? ?){3,}$/);
  assert.equal(await page.getAttribute(".depth circle", "cy"), "13.33%");
});

test("receivers are listed while they wait", async (t) => {
  await cluster.create("idle");
  const page = await open(t, "idle");
  await says(page, "#receivers", /No consumer is waiting/);
  const received = cluster.posthaste("receive", "idle", "--wait", "2m", "--take");
  await says(page, "#receivers", /127.0.0.1:\d+\s+waiting/);
  await cluster.send("idle", "a");
  await received;
  await says(page, "#receivers", /No consumer is waiting/);
});

test("dropped messages are shown with their causes, and can be restored and discarded", async (t) => {
  await cluster.create("spill", { max_messages: 1, overflow: "drop-oldest" });
  await cluster.send("spill", ...Array.from({ length: 22 }, (_, at) => `hat ${at}`), "<b>boots</b>");
  await cluster.call(`POST /queues/spill/reject?reason=torn&handle=${(await cluster.receive("spill"))[0].handle}`);
  const page = await open(t, "spill", PHONE);
  await page.getByText("23 dropped messages", { exact: true }).click();
  await says(page, "#dropped", /hat 19/);
  await press(page, "Later drops");
  await lists(page, "#dropped .preview", ["hat 20", "hat 21", "<b>boots</b>"]);
  await openRow(page, "hat 21");
  await confirm(page, "Discard message", /1 dropped message of “spill”/, "Discard");
  await lists(page, "#dropped .preview", ["hat 20", "<b>boots</b>"]);
  await page.getByLabel("Cause").selectOption("rejected");
  await lists(page, "#dropped :is(.tag, .cause)", ["rejected", "torn"]);
  await openRow(page, "boots");
  await lists(page, "#dropped pre", ["<b>boots</b>"]);
  await isTidy(page);
  await confirm(page, "Restore all", /1 dropped message with the cause rejected/, "Restore");
  await lists(page, "#messages .preview", ["<b>boots</b>"]);

  await press(page, "Settings");
  await page.selectOption("[name=overflow]", "reject");
  await page.fill("[name=keep_dropped]", "7 d");
  await page.fill("[name=max_messages]", "3");
  await press(page.locator("dialog"), "Change");
  await says(page, "#settings", /Overflow\s+reject\s+Keep dropped\s+7 d/);
  await page.getByLabel("Cause").selectOption("");
  await confirm(page, "Restore all", /21 dropped messages/, "Restore");
  await says(page, "#done", /^Restored 2 messages, and left the others: .* is full/);
  await says(page, "#dropped", /^19 dropped/);
  await press(page, "Restore all");
  await press(page.locator("dialog"), "Restore");
  await says(page, "#failure", /^Nothing was restored: .* is full; receive messages, or raise the limit/);
  await press(page.locator("dialog"), "Close");
  await confirm(page, "Discard all", /19 dropped messages/, "Discard");
  await lists(page, "#dropped *", []);
});

test("the messages of an abandoned queue are found, and restored once it exists again", async (t) => {
  await cluster.send("left", "hat");
  await cluster.call("PATCH /queues/left", { abandon_after_ms: 1 });
  const page = await open(t, "");
  await page.getByText(/can be restored/).click();
  await page.locator("#dropped-queues").getByRole("link", { name: "left" }).click();
  await page.getByText("1 dropped message", { exact: true }).click();
  await openRow(page, "idle_queue");
  await isTidy(page);
  await press(page, "Restore message");
  await press(page.locator("dialog"), "Restore");
  await says(page, "#failure", /create it, and/);
  await cluster.create("left");
  await press(page.locator("dialog"), "Restore");
  await lists(page, "#messages .preview", ["hat"]);
});

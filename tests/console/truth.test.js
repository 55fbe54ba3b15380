// The console says nothing that is not true now: its counts, dialogs, findings and labels.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";
import { PHONE, confirm, isTidy, lists, openPage, picture, press, says, texts } from "./page.js";

const [cluster, browser] = await Promise.all([Cluster.start(), launch()]);
after(() => Promise.all([cluster.stop(), browser.close()]));

const numbered = (prefix, length) => Array.from({ length }, (_, at) => `${prefix}${at}`);

const open = (t, fragment, options) => openPage(browser, t, `${cluster.url}/#${fragment}`, options);
const kept = async (queue) => (await cluster.call(`GET /queues/${queue}/dropped?max=1`)).kept;

/** Makes a queue with one live message, and `count` dropped ones. */
async function spill(queue, count) {
  await cluster.create(queue, { max_messages: 1, overflow: "drop-oldest" });
  await cluster.send(queue, ...numbered("hat ", count + 1));
  await eventually(async () => assert.equal(await kept(queue), count));
}

test("queues that share a dead-letter queue each count their own dead letters, until a redrive", async (t) => {
  for (const [queue, count] of [["shared-a", 5], ["shared-b", 2], ["shared-c", 0]]) {
    await cluster.create(queue, { max_deliveries: 1, dead_letter: "graves" });
    if (count === 0) continue;
    await cluster.send(queue, ...numbered("", count));
    await cluster.call(`POST /queues/${queue}/nack`, { handles: (await cluster.receive(queue)).map((it) => it.handle) });
  }
  const page = await open(t, "search=shared-");
  await lists(page, "tbody td:nth-child(6)", ["5", "2", "0"]);
  await cluster.call("POST /queues/graves/redrives");
  await lists(page, "tbody td:nth-child(6)", ["0", "0", "0"]);
  await lists(page, "#findings li", []);
});

test("a request in flight shows, and cannot be cancelled", async (t) => {
  await cluster.send("slow", "a");
  const page = await open(t, "queue=slow", PHONE);
  const held = [];
  await page.route(/purge/, (route) => held.push(route));
  await press(page, "Purge");
  await press(page.locator("dialog"), "Purge");
  await says(page, "#busy", /does not stop the request/);
  await lists(page, "dialog button:not([aria-disabled=true])", ["Close"]);
  await picture(page, "busy");
  await press(page.locator("dialog"), "Close");
  await eventually(() => assert.equal(held.length, 1));
  await held[0].continue();
  await says(page, "#done", /^Purged 1 message/);
});

test("each dialog states all that it destroys", async (t) => {
  await spill("doomed", 500);
  await cluster.call(`POST /queues/doomed/reject?handle=${(await cluster.receive("doomed"))[0].handle}`);
  await cluster.send("doomed", "live");
  const page = await open(t, "queue=doomed");
  await confirm(page, "Purge", /^Purge 1 message and 501 dropped messages from/, "Cancel");
  await confirm(page, "Delete queue", /with 1 message and 501 dropped messages\?/, "Cancel");
  await page.getByText("501 dropped messages", { exact: true }).click();
  await page.getByLabel("Cause").selectOption("size_limit");
  await confirm(page, "Discard all", /^Discard 500 dropped messages with the cause size_limit/, "Cancel");

  await confirm(page, "Settings", /doomed/, "Change", { keep_dropped: "1h" });
  const change = async (fields, warning) => {
    for (const [name, value] of Object.entries(fields)) await page.fill(`[name=${name}]`, value);
    await press(page.locator("dialog"), "Change");
    await says(page, "#failure", warning);
  };
  await press(page, "Settings");
  await change({ keep_dropped: "1ms" }, /^This destroys 501 dropped messages, which cannot be undone/);
  await change({ keep_dropped: "0s", max_age: "1h" }, /^This destroys up to 1 message and 501 dropped messages/);
  await picture(page, "destroys");
  assert.equal(await kept("doomed"), 501);
  await press(page.locator("dialog"), "Change");
  await eventually(async () => assert.equal(await kept("doomed"), 0));
  await cluster.call("DELETE /queues/doomed");
});

test("every setting is shown, and can be typed as on the command line", async (t) => {
  await cluster.create("tuned", { abandon_after: "2h", max_unused: "7d", share: "64M", expired_to: "stale", order: "sent-at" });
  const page = await open(t, "queue=tuned", PHONE);
  await confirm(page, "Settings", /tuned/, "Change", { max_age: "5m", max_bytes: "64M" });
  await lists(page, "#settings .fields :is(dt, dd)", [
    "Max age", "5 min", "Max bytes", "64 MiB", "Overflow", "reject", "Max unused", "7 d", "Share", "64 MiB",
    "Expired to", "stale", "Abandon after", "2 h", "Order", "by the time of sending, within 200 ms",
  ]);
  await picture(page, "settings");
  await press(page, "Settings");
  await says(page, "dialog[open]", /Copy delay/);
  await isTidy(page);
  await picture(page, "form");
});

test("findings of one kind are folded and linked, and go when they are mended", async (t) => {
  const queues = numbered("leak-", 16);
  for (const queue of queues) await spill(queue, 2);
  const page = await open(t, "", PHONE);
  await lists(page, "#findings > li summary", ["mend later At least 16 queues dropped messages at their size limit."]);
  assert((await page.locator("#health").boundingBox()).height < PHONE.viewport.height / 3);
  await picture(page, "findings");
  await page.click("#findings summary");
  await isTidy(page);
  await page.locator("#findings").getByRole("link", { name: "leak-3", exact: true }).click();
  await lists(page, "#queue-name", ["leak-3"]);
  for (const [at, queue] of queues.entries()) {
    await cluster.call(`PATCH /queues/${queue}`, { max_messages: null });
    await cluster.call(`POST /queues/${queue}/dropped/${at % 2 ? "restore" : "discard"}`);
  }
  await lists(page, "#findings li", []);
});

test("a list that ends early says so, and a double click turns one page", async (t) => {
  await spill("paged", 45);
  for (const queues of Object.values(Object.groupBy(numbered("many-", 320), (_, at) => at % 10))) {
    await Promise.all(queues.map((it) => spill(it, 1)));
  }
  const page = await open(t, "queue=paged");
  await page.getByText(/can be restored/).click();
  await says(page, "#dropped-queues", /^365 dropped.*and 65 more in other queues$/s);
  await page.getByText("45 dropped messages", { exact: true }).click();
  await says(page, "#dropped", /hat 19/);
  await page.getByRole("button", { name: "Later drops" }).evaluate((it) => [it.click(), it.click()]);
  await says(page, "#dropped", /hat 20.*Page 2,/s);
});

test("searches ignore the case of any letter, and a name's outer spaces show", async (t) => {
  await Promise.all([cluster.send("%C3%9Cbung", "ÄRGER", "other"), cluster.send("%C3%9Cbung%20", "a")]);
  const page = await open(t, "search=üB&queue=Übung");
  await lists(page, "tbody th", ["Übung", "Übung␣"]);
  await page.getByLabel("Search messages").fill("ärger");
  await page.keyboard.press("Enter");
  await says(page, ".progress", /^1 match in all 2/);
});

test("a message whose time to live has ended is not blamed on an age limit alone", async (t) => {
  await cluster.create("brief", { expired_to: "brief.expired" });
  await cluster.call("POST /queues/brief/messages?ttl=1ms", "a");
  const page = await open(t, "queue=brief.expired");
  await eventually(async () => assert.match((await texts(page, ".cause")).join(), /^Its time to live/));
});

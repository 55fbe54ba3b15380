// Plain HTTP, as a program without an SDK uses it.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { Cluster, eventually } from "./cluster.js";
import { document, unused } from "./contract.js";

const cluster = await Cluster.start();
after(() => cluster.stop());

const call = cluster.call.bind(cluster);
const bodies = (messages) => messages.map((it) => it.body);

test("the node serves its OpenAPI document", async () => {
  assert.deepEqual(await (await fetch(`${cluster.url}/openapi.json`)).json(), document);
});

test("a message is stored once under its id, and comes back with its headers until it is acknowledged", async () => {
  const id = randomUUID();
  const headers = { "content-type": "application/x-www-form-urlencoded" };
  const send = () => call(`POST /queues/orders/messages?id=${id}&from=shop&header=a=b=c&header=a=%C3%BC`, "Action=a+b", { headers });
  const receipt = await send();
  assert.deepEqual(await send(), { ...receipt, duplicate: true });
  const [got, ...more] = await cluster.receive("orders");
  assert.deepEqual([got.id, got.from, got.body, got.headers, more], [id, "shop", "Action=a+b", [["a", "b=c"], ["a", "ü"]], []]);
  assert.deepEqual(await call(`POST /queues/orders/ack?handle=${got.handle}`), { results: ["done"] });
  assert.deepEqual((await call("POST /queues/orders/ack", { handles: [got.handle] }, { status: 409 })).results, ["gone"]);
});

test("a request is stored once under its Idempotency-Key, and another request under that key is not lost", async () => {
  const keyed = (key) => ({ headers: { "Idempotency-Key": key } });
  const first = await call("POST /queues/keyed/messages", "a", keyed("k"));
  assert.deepEqual(await call("POST /queues/keyed/messages", "a", keyed('"k"')), { ...first, duplicate: true });
  await call("POST /queues/keyed/messages", "a", keyed("other"));
  await call("POST /queues/keyed/messages?header=x=y", "a", keyed("k"));
  await call("POST /queues/keyed/messages", "b", keyed("k"));
  for (const duplicate of [false, true]) {
    const { receipts } = await call("POST /queues/keyed/batch", { messages: [{ body: "c" }, { body: "c" }] }, keyed("k"));
    assert.deepEqual(receipts.map((it) => it.duplicate), [duplicate, duplicate]);
  }
  assert.deepEqual(bodies(await cluster.receive("keyed")), [..."aaabcc"]);
});

test("any bytes and any queue name survive", async () => {
  for (const [segment, name] of [["a%2Fb%20+%3F%C3%BC", "a/b +?ü"], ["=..", ".."], ["%3D..", "=.."]]) {
    await call(`POST /queues/${segment}/messages`, Buffer.from([255, 0]));
    await call(`POST /queues/${segment}/batch`, { messages: [{ body_base64: "/wA=" }] });
    const got = await cluster.receive(segment, "take&max=9");
    assert.deepEqual(got.map((it) => [it.queue, it.body_base64, it.leased_until_millis]), Array(2).fill([name, "/wA=", undefined]));
  }
});

test("a long poll gets a message when its delay ends, and nothing from an empty queue", async () => {
  const { stored_at_millis } = await call("POST /queues/later/messages?delay=300ms", "late");
  const [got] = await cluster.receive("later", "wait=50s&lease=1h");
  assert(got.leased_until_millis - 3_600_000 >= stored_at_millis + 300);
  assert.deepEqual(await cluster.receive("later", "wait=50ms"), []);
});

test("a group has one holder at a time, and a key stores once", async () => {
  await cluster.create("grouped", { grouped: true });
  const first = await call("POST /queues/grouped/messages?group=a&key=k&key_window=1h", "a1");
  const messages = [{ body: "again", group: "a", key: "k" }, { body: "a2", group: "a" }, { body: "b1", group: "b" }];
  assert.deepEqual((await call("POST /queues/grouped/batch", { messages })).receipts[0], { ...first, duplicate: true });
  assert.deepEqual(bodies(await cluster.receive("grouped", "lease=1h")), ["a1"]);
  assert.deepEqual(bodies(await cluster.receive("grouped")), ["b1"]);
});

test("browsing shows leases and delays page by page, and takes nothing", async () => {
  await cluster.send("seen", "one", "two", "grüße");
  const [one, two] = await cluster.receive("seen", "max=2");
  await call(`POST /queues/seen/extend?handle=${one.handle}&lease=2h`);
  await call(`POST /queues/seen/nack?handle=${two.handle}&delay=1h`);
  const { messages, next } = await call("GET /queues/seen/messages?max=2");
  assert.deepEqual(messages.map((it) => [it.state, it.handle]), [["leased", one.handle], ["delayed", undefined]]);
  assert(messages[0].until_millis > one.leased_until_millis + 3_600_000);
  const last = await call(`GET /queues/seen/messages?after=${next}&body_max=3`);
  assert.deepEqual([bodies(last.messages), last.messages[0].body_bytes, last.next], [["gr"], 7, null]);
  assert.deepEqual(await call(`GET /queues/seen/messages/${two.id}`), messages[1]);
  await call(`DELETE /queues/seen/messages/${two.id}`);
  for (const method of ["GET", "DELETE"]) await call(`${method} /queues/seen/messages/${two.id}`, "", { status: 404 });
  assert.deepEqual(bodies(await cluster.receive("seen")), ["grüße"]);
});

test("a queue is created, changed in part, purged and deleted", async () => {
  const limits = { max_age_ms: 9e6, max_bytes: 8e6, max_messages: 7, max_deliveries: 6, max_unused_ms: 5e6, share_bytes: 4e6 };
  const deliveryLimits = { concurrency: 9, rate: "500/s", tenant_concurrency: 3, tenant_rate: null };
  const unset = { abandon_after_ms: null, backoff: null, copy_delay_ms: 0, expired_to: null, keep_dropped_ms: null, keep_finished_ms: null, overflow: "reject" };
  const settings = { ...limits, ...unset, ...deliveryLimits, dead_letter: "life.dead", grouped: false, paused: false, tags: { team: "a" } };
  assert.deepEqual(await cluster.create("life", settings), settings);
  await call("PUT /queues/life", "", { status: 409 });
  const changes = { paused: true, max_bytes: null };
  assert.deepEqual(await call("PATCH /queues/life", changes), { ...settings, ...changes });
  await cluster.send("life", "a", "b");
  assert.deepEqual(await cluster.receive("life"), []);
  const { queues: [listed], next } = await call("GET /queues?after=lif&max=1");
  assert.deepEqual([listed.queue, listed.available, next], ["life", 2, "life"]);
  assert.deepEqual(await call("POST /queues/life/purge"), { removed: 2 });
  assert.deepEqual(await call("DELETE /queues/life"), { removed: 0 });
  await call("GET /queues/life", "", { status: 404 });
});

test("a redrive can be stopped, and another takes the rest back", async () => {
  await cluster.bury("jobs", ...Array(100).fill("job"));
  await cluster.create("elsewhere");
  const { id } = await call("POST /queues/jobs.dead/redrives?to=elsewhere&per_second=1");
  const { state, moved } = await call(`DELETE /queues/jobs.dead/redrives/${id}`);
  assert.deepEqual([state, (await call("GET /queues/elsewhere")).available], ["cancelled", moved]);
  await call("POST /queues/jobs.dead/redrives");
  await eventually(async () => assert.equal((await call("GET /queues/jobs")).available, 100 - moved));
});

test("a dead letter says why it failed, however it is read, and goes back alone", async () => {
  await cluster.create("pay", { max_deliveries: 1, dead_letter: "pay.dead" });
  await cluster.send("pay", "a", "b", "c");
  const [a, b] = await cluster.receive("pay", "max=2");
  await call(`POST /queues/pay/nack?handle=${a.handle}&reason=card+declined`);
  await call(`POST /queues/pay/nack?handle=${b.handle}`);
  await cluster.receive("pay", "lease=1ms");
  await eventually(async () => assert.equal((await call("GET /queues/pay.dead")).available, 3));
  const failures = (await call("GET /queues/pay.dead/messages")).messages.map((it) => it.failure);
  assert.deepEqual(failures.map((it) => [it.queue, it.deliveries, it.cause, it.reason]), [
    ["pay", 1, "nacked", "card declined"], ["pay", 1, "nacked", null], ["pay", 1, "lease_expired", null],
  ]);
  assert(a.failure === undefined && failures[0].at_millis >= a.stored_at_millis);
  assert.deepEqual((await call(`GET /queues/pay.dead/messages/${a.id}?body_max=0`)).failure, failures[0]);
  assert.deepEqual((await call("GET /queues/pay.dead/search?text=DECLINED")).messages.map((it) => it.failure), [failures[0]]);

  const [leased] = await cluster.receive("pay.dead", "lease=1h");
  assert.deepEqual(leased.failure, failures[0]);
  const redrive = ({ id }, query, status) => call(`POST /queues/pay.dead/messages/${id}/redrive?${query}`, "", { status });
  assert.match((await redrive(a, "", 404)).error, /leased/);
  await redrive(b, "to=absent", 409);
  assert.deepEqual(await redrive(b, ""), { moved: 1 });
  assert.deepEqual((await cluster.receive("pay")).map((it) => [it.body, it.failure]), [["b", undefined]]);
  assert.deepEqual((await cluster.receive("pay.dead", "take")).map((it) => it.failure), [failures[2]]);
  await call(`POST /queues/pay.dead/nack?handle=${leased.handle}`);
  await cluster.create("pay.other");
  await redrive(a, "to=pay.other");
  assert.deepEqual(bodies(await cluster.receive("pay.other")), ["a"]);
});

test("a queue's back-off delays what is nacked, until it is removed", async () => {
  const backoff = { first_ms: 3_600_000, max_ms: 7_200_000 };
  await cluster.create("slow", { backoff });
  assert.deepEqual((await call("GET /queues/slow")).backoff, backoff);
  await cluster.send("slow", "a", "b");
  const [a, b] = await cluster.receive("slow");
  await call(`POST /queues/slow/nack?handle=${a.handle}`);
  await call("PATCH /queues/slow", { backoff: null });
  await call(`POST /queues/slow/nack?handle=${b.handle}`);
  assert.deepEqual((await call("GET /queues/slow/messages")).messages.map((it) => it.state), ["delayed", "available"]);
});

test("a search looks at a bounded number of messages, and goes on where it stopped", async () => {
  const search = async (query) => {
    const { messages, scanned, next } = await call(`GET /queues/hay/search?${query}`);
    return [bodies(messages), scanned, next];
  };
  await cluster.send("hay", ...Array(1000).fill("straw"), "a Needle", "straw", "needles");
  const [none, scanned, next] = await search("text=needlE");
  assert.deepEqual([none, scanned], [[], 1000]);
  const [first, , rest] = await search(`text=needlE&after=${next}&max=1`);
  assert.deepEqual([first, await search(`text=needlE&after=${rest}&body_max=2`)], [["a Needle"], [["ne"], 2, null]]);
  const { id } = await call("POST /queues/hay/messages?from=shop&header=kind=paid", Buffer.from("\xffbytes", "latin1"));
  for (const text of [id, id.slice(0, 8), "shop", "kind=paid", "bytes"]) {
    assert.deepEqual((await call(`GET /queues/hay/search?text=${text}&after=${next}`)).messages.map((it) => it.id), [id]);
  }
  assert.deepEqual((await search(`text=${id.slice(0, 7)}&after=${next}`))[0], []);
  await cluster.send("hay", String.raw`{"say": "\"hi\"", "customer": "M\u00fcller"}`);
  assert.equal((await search(`text=${encodeURIComponent("müller")}&after=${next}`))[0].length, 1);
  await call("POST /queues/hay/purge");
  await cluster.send("hay", ...Array(6).fill("x".repeat(1e6)));
  assert.equal((await search("text=y"))[1], 4);
});

test("receivers are listed with their leases and waiting calls, for their queue alone", async () => {
  const listed = async () => {
    const { receivers, leased_by_unknown } = await call("GET /queues/busy/receivers");
    return [receivers.map((it) => [it.waiting, it.leased]).sort(), leased_by_unknown];
  };
  assert.deepEqual(await listed(), [[], 0]);
  // A busy machine may change the leader, which alone knows who has received.
  await eventually(async () => {
    await cluster.send("busy", "a", "b");
    await cluster.posthaste("receive", "busy", "--max", "2", "--lease", "1h");
    const found = await listed();
    if (found[1] > 0) await call("POST /queues/busy/purge");
    assert.deepEqual(found, [[[0, 2]], 0]);
  });
  const polled = cluster.receive("busy", "wait=60s&take");
  await eventually(async () => assert.deepEqual((await listed())[0].filter(([waiting]) => waiting), [[1, 0]]));
  await cluster.send("busy", "c");
  await polled;
  await eventually(async () => {
    await cluster.posthaste("transfer");
    assert.deepEqual(await listed(), [[], 2]);
  });
});

test("the console's state is searched, sorted and paged, with rates and dead letters", async () => {
  await cluster.bury("state", "a");
  await cluster.send("state", "b", "c");
  await eventually(async () => {
    const { queues, selected } = await call("GET /console/state?search=TAT&sort=available&reverse&offset=1&max=1&queue=state");
    assert.deepEqual([queues.matching, queues.rows], [2, [selected]]);
    assert.deepEqual([selected.available, selected.dead_letters], [2, 1]);
    assert(Math.max(...selected.curve_in) > 0 && Math.max(...selected.curve_out) > 0);
  });
});

test("a mistake is named, and changes nothing", async () => {
  for (const [line, body, status, words] of [
    ["POST /queues/no/messages?dealy=1s", "", 400, /`dealy`.* delay/],
    ["POST /queues/no/messages?delay=5", "", 400, /^delay: /],
    ["POST /queues/no/messages?id=7", "", 400, /UUID/],
    ["POST /queues/no/messages?key=%FF", "", 400, /UTF-8/],
    ["POST /queues/no/messages?header=a", "", 400, /NAME=VALUE/],
    ["POST /queues/no/messages?group=a", "", 409, /grouped/],
    ["POST /queues/no/messages", "x".repeat(2 << 20), 413, /bytes/],
    ["POST /queues/%FF/messages", "", 400, /UTF-8/],
    ["POST /queues/no/batch", { messages: [{}, { text: "a" }] }, 400, /`text`/],
    ["POST /queues/no/batch", { messages: Array(4097).fill({}) }, 400, /4096/],
    ["POST /queues/no/receive?max=0", "", 400, /1 to 4096/],
    ["POST /queues/no/receive?wait=2m", "", 400, /60s/],
    ["POST /queues/no/receive?lease=1d", "", 400, /12h/],
    ["POST /queues/no/receive", { max: 2 }, 400, /query string/],
    ["GET /queues/no/search", "", 400, /text=/],
    ["PUT /queues/no", { backoff: { first_ms: 1 } }, 400, /^backoff: .*max_ms/],
    ["PUT /queues/no", { backoff: { first_ms: 9, max_ms: 5 } }, 400, /9/],
    ["GET /users", "", 403, /posthasted secure/],
    ["POST /queues/no/ack", "", 400, /handle=/],
    ["PUT /queues/no", { pause: true }, 400, /`pause`.*paused/],
    ["PATCH /queues/no", { paused: 1 }, 400, /^paused: /],
    ["GET /queues/no/purge", "", 405, /only POST/],
    ["GET /queue", "", 404, /openapi/],
    ["POST /queues/no/purge", "", 404, /does not exist/],
  ]) {
    assert.match((await call(line, body, { status })).error, words);
  }
});

test("a message is published once, and each queue whose subscription takes it gets a copy", async () => {
  await call("POST /topics/sales/messages", "a", { status: 404 });
  await call("PUT /topics/sales", { tags: { team: "shop" } }, { status: 201 });
  const subscribe = (body, status = 201) => call("POST /topics/sales/subscriptions", body, { status });
  const { id } = await subscribe({ queue: "eu", match: "eu.#", where: ["kind=paid", "!test"] });
  assert.deepEqual(await subscribe({ queue: "eu", match: "eu.#", where: ["kind=paid", "!test"] }, 200), { id });
  await subscribe({ queue: "world" });
  assert.match((await subscribe({ queue: "eu", match: "eu#" }, 400)).error, /word 1 of the pattern/);
  const query = `id=${randomUUID()}&from=shop&subject=eu.de&header=kind=paid&delay=0s&group=g&key=k&key_window=1m&priority=0&ttl=1h`;
  const receipt = await call(`POST /topics/sales/messages?${query}`, "Action=a");
  assert.equal(receipt.copies, 2);
  assert.deepEqual(await call(`POST /topics/sales/messages?${query}`, "Action=a"), { ...receipt, duplicate: true, copies: 0 });
  const keyed = () => ({ headers: { "Idempotency-Key": "k" } });
  for (const copies of [1, 0]) {
    const { receipts } = await call("POST /topics/sales/batch", { messages: [{ body: "b", subject: "eu", priority: 3 }] }, keyed());
    assert.equal(receipts[0].copies, copies);
  }
  assert.deepEqual(bodies(await cluster.receive("world")), ["b", "Action=a"]);
  const [copy] = await cluster.receive("eu");
  assert.deepEqual([copy.id, copy.queue, copy.topic, copy.subscription], [receipt.id, "eu", "sales", id]);

  const page = await call("GET /topics/sales/subscriptions?max=1");
  assert.deepEqual(page.subscriptions, [await call(`GET /topics/sales/subscriptions/${id}`)]);
  assert.equal((await call(`GET /topics/sales/subscriptions?after=${page.next}`)).subscriptions[0].queue, "world");
  await call(`PUT /topics/sales/subscriptions/${id}`, { queue: "eu", match: "uk" });
  for (const copies of [2, 0]) assert.equal((await call("POST /topics/sales/messages?subject=uk", "c", keyed())).copies, copies);
  await call(`DELETE /topics/sales/subscriptions/${id}`);
  await call(`GET /topics/sales/subscriptions/${id}`, "", { status: 404 });
  assert.deepEqual((await call("GET /topics/sales")).fullest_queue, { queue: "world", messages: 3 });
  assert.deepEqual((await call("GET /topics?after=r&max=1")).topics.map((it) => it.copies_total), [5]);
  await call("DELETE /topics/sales");
  assert.deepEqual(bodies(await cluster.receive("world")), ["c"]);
});

test("a topic with a limit retains its messages, and replays them", async () => {
  await call("PUT /topics/news", {}, { status: 201 });
  assert.equal((await call("PATCH /topics/news", { max_messages: 3 })).max_messages, 3);
  await call("POST /topics/news/batch", { messages: ["a", "b", "cc", "d"].map((body) => ({ body })) });
  const { next } = await call("GET /topics/news/messages?max=1");
  const { messages } = await call(`GET /topics/news/messages?after=${next}&body_max=1`);
  assert.deepEqual(bodies(messages), ["c", "d"]);
  const { id } = await call("POST /topics/news/subscriptions?from=1h", { queue: "reader" }, { status: 201 });
  const holds = (all) => eventually(async () => assert.deepEqual(bodies((await call("GET /queues/reader/messages")).messages), all));
  await holds(["b", "cc", "d"]);
  await call(`POST /topics/news/subscriptions/${id}/seek?from=${messages[1].position}&purge`);
  await holds(["d"]);
});

test("a transaction settles and sends as one, and sends nothing once its lease is lost", async () => {
  await call("POST /queues/todo/messages?priority=1&ttl=1h", "a");
  const [{ handle }] = await cluster.receive("todo");
  const transaction = { settle: [{ queue: "todo", handle }], messages: [{ queue: "done", body: "b" }] };
  await call("POST /transactions", { ...transaction, messages: [{ topic: "absent", body: "b" }] }, { status: 404 });
  const keyed = () => ({ headers: { "Idempotency-Key": "k" } });
  assert.equal((await call("POST /transactions", transaction, keyed())).receipts.length, 1);
  assert.deepEqual(await call("POST /transactions", transaction, keyed()), { repeated: true, receipts: [] });
  assert.match((await call("POST /transactions", transaction, { status: 409 })).error, /lease of settlement 1 is lost/);
  assert.deepEqual(bodies(await cluster.receive("done")), ["b"]);
});

test("a queue passes on what expires, delays copies, and can be abandoned", async () => {
  const settings = { expired_to: "too.late", copy_delay_ms: 5, abandon_after_ms: 3_600_000 };
  await cluster.create("hurry", settings);
  const { expired_to, copy_delay_ms, abandon_after_ms } = await call("GET /queues/hurry");
  assert.deepEqual({ expired_to, copy_delay_ms, abandon_after_ms }, settings);
  await call("POST /queues/hurry/messages?ttl=1ms", "a");
  // A queue is in use while another one holds its dead letters.
  assert.deepEqual(bodies(await cluster.receive("too.late", "wait=20s&take")), ["a"]);
  await call("PATCH /queues/hurry", { abandon_after_ms: 1 });
  await eventually(() => call("GET /queues/hurry", "", { status: 404 }));
});

test("dropped messages are listed in pages, restored as room allows, and discarded", async () => {
  const path = "/queues/spill/dropped";
  await cluster.create("spill", { max_messages: 1, overflow: "drop-oldest", keep_dropped: "1h" });
  await cluster.send("spill", "a", "bb", "c", "d", "e", "f", "g");
  const rejectOne = async () => call(`POST /queues/spill/reject?reason=torn&handle=${(await cluster.receive("spill"))[0].handle}`);
  await rejectOne();
  assert.equal((await call("GET /dropped")).queues.find((it) => it.queue === "spill").kept, 7);
  const { messages: [a], kept, next } = await call(`GET ${path}?max=1`);
  const { messages: [b, c, , , , g] } = await call(`GET ${path}?after=${next}&body_max=1`);
  assert.deepEqual([kept, a.cause, b.body, g.attempts, g.last_error], [7, "size_limit", "b", 1, { cause: "rejected", reason: "torn" }]);
  const only = (it) => `cause=${it.cause}&id=${it.id}&place=${it.place}&since=1h&until=2200-01-01T00:00:00Z`;
  for (const query of [only(c), `place=${c.place}`]) assert.deepEqual(bodies((await call(`GET ${path}?${query}`)).messages), ["c"]);
  for (const query of ["cause=", "since=soon", "after=1.0", "place=x", "id=7"]) await call(`POST ${path}/discard?${query}`, "", { status: 400 });
  await call(`POST ${path}/discard`, { cause: "ttl" }, { status: 400 });
  await call(`POST ${path}/restore?wait=1h`, "", { status: 400 });
  assert.deepEqual(await call(`POST ${path}/discard?${only(c)}`), { discarded: 1, next: null });

  const first = await call(`POST ${path}/restore?wait=1ms`);
  await rejectOne();
  const second = await call(`POST ${path}/restore?after=${first.next}`);
  assert.deepEqual([first.restored, first.blocked, second.restored], [1, true, 1]);
  assert.deepEqual(await call(`POST ${path}/restore?${only(b)}`), { restored: 0, blocked: false, next: null });
  assert.equal((await call(`POST ${path}/discard?after=${second.next}`)).discarded, 4);
  assert.deepEqual(bodies((await call(`GET ${path}`)).messages), ["a"], "a cursor excludes later drops");
  await call("DELETE /queues/spill");
  assert.match((await call(`POST ${path}/restore`, "", { status: 404 })).error, /create it, and/);
});

test("a secured cluster gives each token its user's rights", async (t) => {
  const secured = await Cluster.start("--secure");
  t.after(() => secured.stop());
  const { token } = await secured.addUser("shop", "--send", "orders", "--browse", "orders");
  await secured.call("POST /queues/orders/messages", "a", { token: null, status: 401 });
  await secured.call("POST /queues/orders/messages", "a", { token });
  for (const line of ["POST /queues/other/messages", "POST /queues/orders/receive", "POST /queues/orders/purge"]) {
    await secured.call(line, "", { token, status: 403 });
  }
  await secured.call("GET /queues/orders/dropped", "", { token });
  for (const line of ["GET /dropped", "GET /queues/other/dropped", "POST /queues/orders/dropped/restore", "POST /queues/orders/dropped/discard"]) {
    await secured.call(line, "", { token, status: 403 });
  }
  await secured.receive("orders");
  const { messages: [seen] } = await secured.call("GET /queues/orders/messages", "", { token });
  assert.deepEqual([seen.from, seen.state, seen.handle], ["shop", "unavailable", undefined]);
  for (const path of ["/users", "/queues/orders/receivers", "/queues/other/search?text=a"]) {
    assert.match((await secured.call(`GET ${path}`, "", { token, status: 403 })).error, /`shop` may not/);
  }
  await secured.addUser("audit", "--observe", "--subscribe", "sales.*", "--receive", "audit");
  const { users: first, next } = await secured.call("GET /users?max=1");
  const { users: rest } = await secured.call(`GET /users?after=${next}`);
  const printed = (await secured.posthaste("users", "--json")).split("\n").map((line) => JSON.parse(line));
  assert.deepEqual([first, rest], ["audit", "shop"].map((name) => printed.filter((it) => it.user === name)));
});

test("a position names one message, and a receive shows details on request", async () => {
  await call("PUT /queues/exact-to", {}, { status: 201 });
  const { id, position } = await call("POST /queues/exact/messages?priority=7", "boots");
  await call(`DELETE /queues/exact/messages/${id}?position=1.1`, "", { status: 404 });
  await call(`POST /queues/exact/messages/${id}/redrive?to=exact-to&position=${position}`);
  assert.equal((await call("POST /queues/exact-to/receive?details")).messages[0].priority, 7);
  await call(`DELETE /queues/exact-to/messages/${id}?position=${position}`);
});

test("a schedule sends until it is paused, and schedules are listed in pages", async () => {
  const path = "/queues/ticks/schedules/a%2Fb";
  assert.deepEqual(await call(`PUT ${path}`, { cron: "* * * * * *", body: "run" }), { queue: "ticks", name: "a/b" });
  const [tick] = (await call("POST /queues/ticks/receive?wait=20s")).messages;
  assert.deepEqual([tick.body, tick.headers[0]], ["run", ["posthaste:schedule", "a/b"]]);
  assert.deepEqual(await call(`POST /queues/ticks/reject?handle=${tick.handle}&reason=why`), { results: ["done"] });
  await call(`POST ${path}/pause`);
  assert.equal((await call(`GET ${path}`)).paused, true);
  await call(`POST ${path}/resume`);
  await call(`DELETE ${path}`);
  for (let number = 10; number < 27; number++) await call(`PUT /queues/ticks/schedules/${number}`, { cron: "@yearly" });
  for (const list of ["/schedules", "/queues/ticks/schedules"]) {
    const last = await call(`GET ${list}?after=${(await call(`GET ${list}`)).next}`);
    assert.deepEqual([last.schedules.map((it) => it.name), last.next], [["26"], null]);
  }
});

test("a message waits for its date, and its key and its queue's order can be read back", async () => {
  const date = new Date(Date.now() + 300 * 86_400_000);
  await call("PUT /queues/dated", { order: "sent-at", window: "5ms" }, { status: 201 });
  assert.equal((await call("GET /queues/dated")).order_window_ms, 5);
  await call("POST /topics/dated/subscriptions", { queue: "dated" }, { status: 201 });
  for (const kind of ["queues", "topics"]) await call(`POST /${kind}/dated/messages?at=${date.toISOString()}&key=${kind}`, "x");
  const { messages } = await call("GET /queues/dated/messages");
  assert.deepEqual(messages.map((it) => [it.until_millis, it.key]), [[+date, "queues"], [+date, "topics"]]);
});

test("a job is awaited, reports its progress, and completes or is cancelled", async () => {
  const { id } = await call("POST /queues/tracked/messages?track&key=a/b&header=task%3Dt", "hat");
  await call("POST /queues/tracked/batch", { messages: [{ body: "boots", track: true, key: "k", headers: [["task", "t"]] }] });
  const waited = call(`GET /queues/tracked/jobs/${id}?wait=50s`);
  const [{ handle }, other] = (await call("POST /queues/tracked/receive?max=2&worker=ann")).messages;
  await call(`POST /queues/tracked/extend?handle=${handle}&progress=half`);
  await call(`POST /queues/tracked/complete?handle=${handle}`, "grüße");
  const { state, progress, result, history } = await waited;
  assert.deepEqual([state, progress, result, history[0].worker], ["completed", "half", "grüße", "ann"]);
  assert.equal((await call("GET /queues/tracked/jobs/a%2Fb?by=key&task=t&body_max=3")).result, "gr");

  assert.equal((await call("POST /queues/tracked/jobs/k/cancel?by=key&task=t")).state, "running");
  assert.deepEqual((await call(`POST /queues/tracked/extend?handle=${other.handle}`, "", { status: 409 })).cancelled, [other.handle]);
  await call(`POST /queues/tracked/nack?handle=${other.handle}`);
  const first = await call("GET /queues/tracked/jobs?max=1&body_max=1");
  const rest = await call(`GET /queues/tracked/jobs?after=${first.next}&state=completed`);
  assert.deepEqual([...first.jobs, ...rest.jobs].map((it) => [it.state, it.body]), [["cancelled", "b"], ["completed", "hat"]]);
  await call("GET /queues/tracked/jobs/none?by=key", "", { status: 404 });
});

test("tenants are listed, limited, snoozed and woken", async () => {
  await call("POST /topics/shops/subscriptions", { queue: "shops" }, { status: 201 });
  await call("POST /topics/shops/messages?tenant=b", "copy");
  await call("POST /queues/shops/messages?tenant=a", "hat");
  assert.deepEqual(await call("PATCH /queues/shops/tenants/b", { concurrency: 0 }), { tenant: "b", concurrency: 0, rate: null });
  const [{ handle, tenant }] = (await call("POST /queues/shops/receive")).messages;
  await call(`POST /queues/shops/nack?handle=${handle}&snooze=1h&hold_tenant`);
  const first = await call("GET /queues/shops/tenants?max=1");
  const second = await call(`GET /queues/shops/tenants?after=${first.next}`);
  assert.deepEqual([tenant, ...[first, second].map((it) => it.tenants[0].held_back.by)], ["a", "tenant_snooze", "tenant_pause"]);
  await call("POST /queues/shops/wake?tenant=a");
  assert.equal((await call("GET /queues/shops/tenants/a")).held_back, null);
  await call("DELETE /queues/shops/tenants/b");
  assert.deepEqual(bodies(await cluster.receive("shops")), ["copy"]);
});

test("requests outlast the leader, and stale reads the quorum", async () => {
  const [leader, second, { url }] = await cluster.byRole();
  const polled = call("POST /queues/last/receive?wait=50s", "", { url });
  process.kill(leader.pid, "SIGKILL");
  await call("POST /queues/last/messages", "still here", { url });
  assert.deepEqual(bodies((await polled).messages), ["still here"]);
  process.kill(second.pid, "SIGKILL");
  assert.deepEqual(bodies((await call("GET /queues/last/messages?stale", "", { url })).messages), ["still here"]);
  assert.equal((await call("GET /queues/last/search?text=here&stale", "", { url })).messages.length, 1);
  assert((await call("GET /queues?stale", "", { url })).queues.some((it) => it.queue === "last"));
});

test("these tests have used every operation and parameter of the document", () => {
  assert.deepEqual([...unused], []);
});

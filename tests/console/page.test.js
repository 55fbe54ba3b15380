// The console in Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { Cluster, PATIENCE, eventually } from "./cluster.js";
import { confirm, isTidy, lists, openPage, openRow, press, says, texts } from "./page.js";

const [cluster, browser] = await Promise.all([Cluster.start(), launch()]);
after(() => Promise.all([cluster.stop(), browser.close()]));

const open = openPage.bind(null, browser);
const describe = (queue) => cluster.call(`GET /queues/${queue}`);

/** Receives until the page names the holder: a busy machine may change the leader, which alone knows it. */
const holds = (page, cluster, queue, receive, words) => eventually(async () => {
  const { messages: [{ handle }] } = await cluster.call(`GET /queues/${queue}/messages`);
  if (handle) await cluster.call(`POST /queues/${queue}/nack?handle=${handle}`);
  await receive();
  if (await page.locator(".message [open]").count() === 0) await page.locator(".message summary").first().click();
  await page.getByText(words).waitFor({ timeout: PATIENCE / 4 });
});

test("the page works below a path that a proxy strips", async (t) => {
  const proxy = createServer(({ url, method, headers }, response) => {
    if (!url.startsWith("/mq/")) return response.writeHead(404).end();
    const pass = (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    request(cluster.url + url.slice("/mq".length), { method, headers }, pass).on("error", () => response.destroy()).end();
  }).listen(0, "127.0.0.1");
  await once(proxy, "listening");
  t.after(() => proxy.close().closeAllConnections());
  await cluster.send("below", "one pair of boots");
  const page = await open(t, `http://127.0.0.1:${proxy.address().port}/mq/#queue=below`);
  await says(page, "#messages", /one pair of boots/);
  await cluster.call("DELETE /queues/below");
});

test("markup and script in a body, a header, a sender and a queue's name stay text", async (t) => {
  const markup = `"'></pre><img src=x onerror=window.ran=1><script>window.ran=1</script>&amp;`;
  const messages = [
    { body: markup, from: markup, headers: [[markup, markup]] },
    { body: '{"n":12345678901234567890,"a":["<b>,",{}]}' },
    { body_base64: "/wBB" },
  ];
  await cluster.bury(encodeURIComponent(markup), "dead");
  await cluster.call(`POST /queues/${encodeURIComponent(markup)}/batch`, { messages });
  const page = await open(t, cluster.url);
  await page.locator("tbody").getByRole("link", { name: markup, exact: true }).click();
  for (const text of ["onerror", "1234", "binary"]) await openRow(page, text);
  const json = '{\n  "n": 12345678901234567890,\n  "a": [\n    "<b>,",\n    {}\n  ]\n}';
  await lists(page, "pre", [markup, json, `0000  ${"ff 00 41".padEnd(47)}  ..A`]);
  await press(page, "Purge");
  for (const place of ["#queue-name", ".headers dt", ".headers dd", ".preview", ".fields dd", "#findings", "#question"]) {
    await eventually(async () => assert((await texts(page, place)).some((it) => it.includes(markup)), place));
  }
  assert.deepEqual(await texts(page, ":is(main, dialog) :is(img, script, b)"), []);
  assert.equal(await page.evaluate(() => window.ran), undefined);
  assert.match((await fetch(cluster.url)).headers.get("content-security-policy"), /^default-src 'none'; script-src 'self';/);
});

test("redrive, give back, pause, limits and purge do what their confirmations say", async (t) => {
  await cluster.bury("jobs", "a", "b", "c");
  await cluster.call("PATCH /queues/jobs", { overflow: "drop-oldest" });
  const page = await open(t, `${cluster.url}/#queue=jobs.dead`);
  await confirm(page, "Redrive", /Move 3 messages out of “jobs.dead”/, "Move");
  await says(page, "#settings", /Redrive completed: 3 of 3/);
  await page.locator("tbody").getByRole("link", { name: "jobs", exact: true }).click();
  await lists(page, ".preview", ["a", "b", "c"]);

  await confirm(page, "Settings", /with 3 messages/, "Change", { max_messages: "2", max_age: "1.5 h", max_deliveries: "5" });
  await lists(page, ".preview", ["b", "c"]);
  assert.equal((await describe("jobs")).max_age_ms, 5_400_000);

  const receive = () => cluster.posthaste("receive", "jobs", "--lease", "1h");
  await holds(page, cluster, "jobs", receive, /by the client at 127.0.0.1:\d+ until /);
  await confirm(page, "Give back", /Give 1 message back/, "Give back");
  await confirm(page, "Pause", /with 2 messages/, "Pause");
  assert.deepEqual(await cluster.receive("jobs"), []);
  await confirm(page, "Resume", /with 2 messages/, "Resume");

  await confirm(page, "Purge", /Purge 2 messages and 1 dropped message from “jobs”/, "Cancel");
  assert.equal((await cluster.receive("jobs")).length, 2);
  await confirm(page, "Purge", /Purge 2 messages and 1 dropped message from “jobs”/, "Purge");
  await says(page, "#done", /Purged 2 messages/);
  assert.deepEqual((await cluster.call("GET /queues/jobs/messages")).messages, []);
});

test("queues are searched, sorted and paged, and focus and selection survive a refresh", async (t) => {
  const names = Array.from({ length: 27 }, (_, at) => `Many-${at + 10}`);
  await Promise.all(names.map((name, at) => cluster.send(name, ...Array(at + 1).fill("text"))));
  const page = await open(t, cluster.url);
  await says(page, "#list", /Many/);
  await page.keyboard.type("/mANY");
  await lists(page, "tbody th", names.slice(0, 25));
  await press(page, "Available");
  await press(page, "Next");
  await lists(page, "tbody th", ["Many-11", "Many-10"]);
  await press(page, "Previous");
  await page.getByRole("link", { name: "Many-20" }).press("Enter");
  await cluster.send("Many-20", ...Array(10).fill("text"));
  await press(page, "Newer");
  await lists(page, ".preview", ["text"]);
  await openRow(page, "text");
  await page.locator("pre").selectText();
  await cluster.send("Many-20", "more");
  await lists(page, ".preview", ["text", "more"]);
  assert.equal(await page.evaluate(() => String(getSelection())), "text");
  await page.keyboard.press("Escape");
  await lists(page, ":focus", ["Many-20"]);
  await cluster.send("Many-20", ...Array(99).fill("more"));
  await lists(page, "tbody tr:first-child :focus", ["Many-20"]);
  assert.equal(await page.locator("tbody tr:first-child .curve").count(), 2);
});

test("narrow and dark, or wide and light, nothing overflows or breaks a rule of accessibility", async (t) => {
  const name = "long".repeat(50);
  await cluster.bury(name, name);
  for (const [width, colorScheme, queue] of [[360, "dark", ""], [360, "dark", `${name}.dead`], [1920, "light", `${name}.dead`]]) {
    const page = await open(t, `${cluster.url}/#search=long&queue=${queue}`, { viewport: { width, height: 800 }, colorScheme });
    if (queue) await openRow(page, "long");
    await says(page, queue ? "pre" : "tbody", /longlong/);
    await isTidy(page);
  }
});

test("topics show their copies, misses, fullest queue and subscriptions, in both widths", async (t) => {
  const subscribe = (body) => cluster.call("POST /topics/orders/subscriptions", body, { status: 201 });
  await subscribe({ queue: "billing", match: "eu.#", where: ["kind=paid"] });
  await subscribe({ queue: "absent", outlives: true });
  await cluster.call("POST /topics/orders/messages?subject=eu.de&header=kind=paid", "boots");
  for (const width of [1920, 375]) {
    const page = await open(t, `${cluster.url}/#search=billing`, { viewport: { width, height: 800 } });
    await lists(page, ".topic dd", ["1", "1", "1", "0", "billing 1"]);
    await says(page, "#sentence", /Topic orders could not copy 1 message/);
    await press(page, "2 subscriptions");
    await says(page, ".topic ul", /billing takes eu\.#, kind=paid · 1 copied, 0 missed\s+absent takes everything · 0 copied, 1 missed/);
    await isTidy(page);
    await page.locator(".topic dd a").click();
    await openRow(page, "boots");
    await says(page, "#messages", /Published to\s+orders/);
  }
  await cluster.call("DELETE /topics/orders");
  await cluster.call("DELETE /queues/billing");
});

test("neither a link nor another site's form changes anything", async (t) => {
  await cluster.send("kept", "a");
  const purge = `${cluster.url}/queues/kept/purge`;
  const html = `<!doctype html><a href="${purge}">link</a><form method="post" action="${purge}"><button>form</button></form>`;
  const site = createServer((_, response) => response.end(html)).listen(0, "127.0.0.1");
  const [page] = await Promise.all([browser.newPage(), once(site, "listening")]);
  t.after(() => page.close().then(() => site.close()));
  for (const [control, refusal] of [["a", /only POST/], ["button", /cross-origin/]]) {
    await page.goto(`http://127.0.0.1:${site.address().port}`);
    await page.click(control);
    await says(page, "body", refusal);
  }
  assert.equal((await describe("kept")).available, 1);
});

test("a secured cluster asks for a pass, and shows what its holder may see", async (t) => {
  const secured = await Cluster.start("--secure");
  t.after(() => secured.stop());
  const shop = await secured.addUser("shop", "--browse", "orders", "--receive", "orders");
  const night = await secured.addUser("night", "--observe");
  await secured.addUser("keys", "--write-key", "config/*");
  await Promise.all([secured.send("orders", "boots"), secured.send("wages", "secret")]);
  const page = await open(t, `${secured.url}/#queue=orders`, { ignoreHTTPSErrors: true });
  const signIn = (token) => page.fill("#token", token).then(() => press(page, "Sign in"));
  const signOut = () => Promise.all([page.waitForEvent("load"), press(page, "Sign out")]);
  await signIn("0".repeat(64));
  await says(page, "#refusal", /invalid token/);

  await signIn(secured.token);
  await holds(page, secured, "orders", () => secured.call("POST /queues/orders/receive?lease=1h", "", shop), /by shop at/);
  await lists(page, "#settings button", ["Send", "Pause", "Settings", "Redrive", "Purge", "Delete queue"]);
  await says(page, "#receivers", /shop at 127.0.0.1:\d+\s+1 leased/);
  await lists(page, ".user :is(h3, .tag, dt, code)",
    ["keys", "Write keys", "config/*", "night", "observes", "shop", "Receive from", "orders", "Browse", "orders"]);
  await says(page, "#users", /posthaste user add NAME.*posthaste user remove NAME/);
  await isTidy(page);
  await signOut();

  await signIn(night.token);
  await lists(page, "tbody th", ["orders", "wages"]);
  await says(page, "#messages", /may not browse/);
  await says(page, "#receivers", /shop at/);
  await lists(page, ".user, #find, #create:visible", []);
  await signOut();

  await page.setInputFiles("#pass-file", shop.pass);
  await openRow(page, "boots");
  await says(page, ".message", /Leased\s+until.*boots/s);
  await lists(page, "tbody th, #settings button, .message button, .facts, #receivers, .user", ["orders", "Give back"]);
  // The counters may have been read before the lease.
  const { selected, queues } = await secured.call("GET /console/state?queue=wages", "", shop);
  assert.deepEqual([selected, queues.total, queues.sum.available + queues.sum.leased], [null, 1, 1]);
  await secured.posthaste("user", "remove", "shop");
  await says(page, "#refusal", /invalid token/);
  await lists(page, "pre, .preview", []);
});

test("the page tells of a hand-over, a killed leader, the next one, a lost quorum, and its own node's end", async (t) => {
  await cluster.send("last", "still here");
  await eventually(() => cluster.posthaste("transfer"));
  const pages = await Promise.all(cluster.nodes.map(({ url }) => open(t, `${url}/#queue=last`)));
  for (const it of pages) await says(it, "#sentence", /^Healthy: node \d is the leader/);
  const [leader, second, own] = await cluster.byRole();
  const [page, orphan] = [own, leader].map(({ node }) => pages[node - 1]);
  await says(page, "#cluster", /leads since \d.*transferred to node/s);
  await says(page, ".facts", /Lag\s+\d+\s+Disk.*free.*Clock.*±.*Build\s+\d/s);

  process.kill(leader.pid, "SIGKILL");
  const sentence = `^Node ${leader.node} does not answer .* since \\d.*posthasted start.* Node [^${leader.node}] is the leader.$`;
  await says(page, "#sentence", new RegExp(sentence));
  await says(page, ".events", new RegExp(`Node [^${leader.node}] is elected`));
  await says(orphan, "#sentence", /which serves this page, does not answer/);
  assert.equal(await orphan.getByRole("link", { name: `Open node ${own.node}` }).getAttribute("href"), page.url());

  process.kill(second.pid, "SIGKILL");
  await says(page, "#sentence", /^There is no leader.*only 1 of 3 voters.*recover-from-lost-quorum/i);
  await page.reload();
  await lists(page, ".preview, #settings button, #create:visible", ["still here"]);
  await page.getByLabel("Search messages").fill("here");
  await press(page, "Search");
  await says(page, ".progress", /1 match in all 1 message/);
  await lists(page, ".tag.unreachable", ["unreachable", "unreachable"]);
  await cluster.call("GET /console/state", "", own);
});

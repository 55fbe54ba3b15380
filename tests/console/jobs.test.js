// Jobs in the console, and the manual's producer and worker in TypeScript.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { launch } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";
import { PHONE, confirm, isTidy, lists, openPage, picture, says } from "./page.js";

const [cluster, browser] = await Promise.all([Cluster.start(), launch()]);
after(() => Promise.all([cluster.stop(), browser.close()]));
await eventually(() => cluster.call("GET /queues/none/jobs"));

const run = promisify(execFile);

/** Gives a queue a job in each state. Each has its state as its key. */
async function fill(queue) {
  const post = (rest, body) => cluster.call(`POST /queues/${queue}/${rest.replaceAll(" ", "%20")}`, body);
  const receive = async () => (await post("receive?lease=1h&worker=mail-7f9c:4121")).messages[0].handle;
  await cluster.create(queue, { keep_finished: "7d", max_deliveries: 2, dead_letter: `${queue}-dead` });
  for (const key of ["completed", "failed", "running", "cancelled", "waiting"]) await post(`messages?key=${key}`, `{"order": "${key}"}`);
  await post("messages?key=delayed&delay=1h", "later");
  await post(`nack?handle=${await receive()}&reason=TimeoutError: the mail server did not answer`);
  await post(`complete?handle=${await receive()}`, '{"sent": true}');
  await post(`reject?handle=${await receive()}&reason=no such address`);
  await post(`extend?handle=${await receive()}&lease=1h&progress=3 of 8`);
  await post("jobs/cancelled/cancel?by=key");
}

for (const [name, options] of Object.entries({ wide: {}, narrow: PHONE })) {
  test(`a ${name} window lists, finds and cancels jobs`, async (t) => {
    await fill(name);
    const page = await openPage(browser, t, `${cluster.url}/#queue=${name}`, options);
    await says(page, "#settings", /1 completed job, back to/);
    await page.getByText("Jobs", { exact: true }).click();
    await lists(page, "#jobs .tag", ["delayed", "waiting", "cancelled", "running", "failed", "completed"]);
    await lists(page, "#jobs .cause:visible", ["3 of 8", "no such address"]);
    await page.locator("#jobs .message summary", { hasText: "completed" }).click();
    await says(page, "#jobs .details", /Attempt 1\s+.* on mail-7f9c:4121, for .*did not answer\s+Attempt 2.*Completed.*"sent": true/s);
    await isTidy(page);
    await page.locator("#jobs").scrollIntoViewIfNeeded();
    await picture(page, `jobs-${name}`);

    await page.getByLabel("State").selectOption("failed");
    await lists(page, "#jobs .tag", ["failed"]);
    await page.getByLabel("Find a job").fill("unknown");
    await says(page, "#jobs .empty", /None matches/);
    await page.getByLabel("Find a job").fill(" waiting ");
    await lists(page, "#jobs .tag", ["waiting"]);
    await page.locator("#jobs .message summary").click();
    await confirm(page, "Cancel job", /^Cancel 1 job of/, "Cancel job");
    await lists(page, "#jobs .tag", ["cancelled"]);

    await confirm(page, "Purge", /^Purge 2 messages, 2 dropped messages and 1 job record from/, "Cancel");
    await page.getByText("2 dropped messages", { exact: true }).click();
    await confirm(page, "Restore all", /except for 2 dropped messages with the cause cancelled/, "Cancel");
  });
}

test("the manual's producer and worker type-check, and return a result or stop", async (t) => {
  const manual = readFileSync(new URL("../../docs/guide/http.md", import.meta.url), "utf8");
  const files = [...manual.matchAll(/^```ts (\S+)\n(.*?)^```/gms)];
  for (const [, name, text] of files) writeFileSync(`${cluster.home}/${name}`, text.replace("http://127.0.0.1:9324", cluster.url));
  const options = { cwd: cluster.home };
  const flags = ["--noEmit", "--strict", "--target", "esnext", "--module", "nodenext", "--allowImportingTsExtensions"];
  await run(`${import.meta.dirname}/node_modules/.bin/tsc`, [...flags, ...files.map((it) => it[1])], options);

  const worker = spawn(process.execPath, ["worker.mts"], { ...options, stdio: "inherit" });
  t.after(() => worker.kill());
  assert.equal((await run(process.execPath, ["producer.mts"], options)).stdout, "completed printed 3 pages\n");

  const read = (key, wait = "0s") => cluster.call(`GET /queues/print/jobs/${key}?by=key&wait=${wait}`);
  await cluster.call("POST /queues/print/messages?track&key=long", '{"pages": 1000000}');
  await eventually(async () => assert.match((await read("long")).progress, /^page \d+/));
  await cluster.call("POST /queues/print/jobs/long/cancel?by=key");
  const { state, history } = await read("long", "20s");
  assert.deepEqual([state, history.map((it) => it.outcome)], ["cancelled", ["nacked"]]);
});

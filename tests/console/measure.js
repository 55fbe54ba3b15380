// Measures the console with 100,000 queues, on Linux. On an idle machine, after tests/console/run:
//
//   cargo build --release -p posthaste && PROGRAMS=target/release node tests/console/measure.js

import { readFileSync, readdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";

const QUEUES = 100_000;
const MESSAGES = process.env.MESSAGES ?? "1500000";
const CPU_SECONDS = 50;
/** After this long without a request, the node works as if nobody had ever looked. */
const FORGOTTEN_MILLIS = 36_000;

const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];
const spread = (all) => `median ${Math.round(median(all))}, ${Math.round(Math.min(...all))} to ${Math.round(Math.max(...all))}`;

const cluster = await Cluster.start();
const bench = async (...words) => JSON.parse(await cluster.posthaste("bench", ...words, "--json"));

/** The share of one core that all nodes take together, in percent. */
async function cpu() {
  const threads = ({ pid }) => readdirSync(`/proc/${pid}/task`).map((thread) => `/proc/${pid}/task/${thread}/schedstat`);
  const nanos = () => cluster.nodes.flatMap(threads).reduce((sum, file) => sum + parseInt(readFileSync(file)), 0);
  const before = nanos();
  await sleep(CPU_SECONDS * 1000);
  return (nanos() - before) / CPU_SECONDS / 1e7;
}

async function throughputs() {
  const rates = [];
  while (rates.length < 3) {
    rates.push((await bench("send", "--messages", MESSAGES)).msgs_per_s);
    await cluster.posthaste("purge", "bench-0");
  }
  return rates;
}

/** Makes the page's requests meanwhile. A reader's browser does not share the cluster's cores, so none runs here. */
async function watched({ url }, measure) {
  const look = () => cluster.call("GET /console/state?sort=available", "", { url });
  await look();
  const timer = setInterval(look, 1000);
  return measure().finally(() => clearInterval(timer));
}

/** Runs in the page: the milliseconds from a changed search to the frame that shows its first row. */
async function search(text) {
  const [input, start] = [document.getElementById("search"), performance.now()];
  input.value = text;
  input.dispatchEvent(new Event("input"));
  while (!document.querySelector("tbody th")?.textContent.includes(text)) await new Promise(requestAnimationFrame);
  return performance.now() - start;
}

for (let part = 0; part < QUEUES / 4000; part++) {
  await bench("send", "--queues", "4000", "--messages", "4000", "--prefix", `customers.region${part}.orders`);
}
const [leader] = await cluster.byRole();
await sleep(15_000);
const [closed, open] = [await cpu(), await watched(leader, cpu)];
console.log(`CPU of all nodes, % of a core: closed ${closed.toFixed(2)}, open ${open.toFixed(2)}, cost ${(open - closed).toFixed(2)}`);

// Open, closed, closed, open: the growing state weighs on both alike.
const rates = { open: await watched(leader, throughputs) };
await sleep(FORGOTTEN_MILLIS);
rates.closed = [...await throughputs(), ...await throughputs()];
rates.open.push(...await watched(leader, throughputs));
console.log(`sends a second: closed ${spread(rates.closed)}; open ${spread(rates.open)}`);

const [browser, [victim, own]] = [await launch(), await cluster.byRole()];
const page = await browser.newPage();
await page.goto(`${own.url}/#sort=available`);
await eventually(() => page.getByText(/of 100,00\d/).waitFor());
const searches = [];
for (let part = 1; part < QUEUES / 4000; part++) searches.push(await page.evaluate(search, `region${part}.`));
console.log(`search, ms: ${spread(searches)}`);

// Just after a poll is the worst moment.
await page.waitForResponse(/state/);
process.kill(victim.pid, "SIGKILL");
const killed = Date.now();
for (const words of [`Node ${victim.node} does not answer`, `Node [^${victim.node}] leads`]) {
  await page.waitForFunction((it) => document.getElementById("health").textContent.match(it), words);
  console.log(`from kill -9 of the leader to "${words}", ms: ${Date.now() - killed}`);
}
await Promise.all([browser.close(), cluster.stop()]);

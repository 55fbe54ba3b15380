// A seed is the same run in WebAssembly, whose `usize` has 32 bits, as natively.

import assert from "node:assert/strict";
import { test } from "node:test";
import { build, open, sim } from "./site.js";

const CORRUPTION_SEEDS = 7_000_000_000;
const RANGES = [
  // Seed 33 installs a snapshot at a time that depends on the cost of freeing the old state.
  ["operations", 0, 66],
  ["operations", CORRUPTION_SEEDS, 10],
  // Seed 0 stays at feature level 10, where jobs and tenants do nothing.
  ...build.workloads.slice(1).map((workload) => [workload, 1, 2]),
];

test("102 seeds have equal trace hashes natively and in the browser", async (t) => {
  const page = await open(t);
  const inBrowser = (seeds, workload) => page.evaluate(async ([seeds, workload]) => {
    const simulator = await (await import("./simulator.js")).Simulator.load(), hashes = [];
    for (const seed of seeds) hashes.push((await simulator.run({ source: { seed: [seed, workload] }, add: [] }, 0)).hash);
    return hashes;
  }, [seeds, workload]);
  const natively = async (seeds, workload) => {
    const hashes = [];
    for (const seed of seeds) hashes.push((await sim("replay", seed, "--workload", workload, "--quiet"))[0].trace_hash);
    return hashes;
  };
  const all = [], differing = [];
  for (const [workload, first, count] of RANGES) {
    const seeds = Array.from({ length: count }, (_, at) => String(first + at));
    const [web, native] = await Promise.all([inBrowser(seeds, workload), natively(seeds, workload)]);
    differing.push(...seeds.filter((_, at) => web[at] !== native[at]).map((seed) => `${seed} of ${workload}`));
    all.push(...web);
  }
  assert.deepEqual(differing, []);
  assert.equal(new Set(all).size, 102);
});

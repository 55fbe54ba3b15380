#!/usr/bin/env node
// Checks each step of simulated runs against the specification. See docs/internals/specification.md.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";

/** @import { Call, Specification } from "./specification.js" */

const USAGE = `Usage: sim/spec/validate.js [OPTION]... SEED|FIRST..END|FILE...

  --sim PROGRAM     the simulator; target/release/sim by default
  --workload NAME   as for \`sim run\`
  --until-failure   stop at the first rejected trace

The last line is a summary in JSON. Exit code: 0 if all steps are accepted, 1 if one is rejected, 2 after an error.`;

/** Quint copies a set whenever it grows, so the network is emptied this often. */
const STEPS_PER_CLEARING = 16;
const STEPS_SHOWN = 8;

/**
 * @param {string} subject
 * @returns {Generator<string>}
 */
function* expand(subject) {
  const range = /^(\d+)\.\.(\d+)$/.exec(subject);
  if (!range) return yield subject;
  if (BigInt(range[1]) >= BigInt(range[2])) throw new Error(`${subject} is empty, as a range excludes its end`);
  for (let seed = BigInt(range[1]); seed < BigInt(range[2]); seed++) yield String(seed);
}

/** @param {Call} call */
function nodeOf([name, first]) {
  return name === "transmit" ? /** @type {{ src: number }} */ (first).src : Number(first);
}

/**
 * Runs the simulator, and takes its steps until one is rejected.
 * @param {Specification} specification
 * @param {string[]} command
 * @param {Record<string, number>} counts Of the accepted steps, by action.
 * @returns {Promise<{ calls: Call[], guard?: string }>} The steps, of which the last may have failed this guard.
 */
async function validate(specification, [program, ...args], counts) {
  const child = spawn(program, args, { stdio: ["ignore", "pipe", "inherit"] });
  await once(child, "spawn").catch((/** @type {Error} */ error) => {
    throw new Error(`${error.message}; run \`cargo build --release --bin sim\`, or give --sim PROGRAM`);
  });
  const exited = once(child, "exit");
  /** @type {Call[]} */
  const calls = [];
  try {
    for await (const line of createInterface({ input: child.stdout })) {
      /** @type {Call} */
      const call = JSON.parse(line);
      calls.push(call);
      const guard = specification.step(call) ?? (call[0] === "becomeLeader" ? specification.step(["checkInvariants"]) : undefined);
      if (guard) return { calls, guard };
      counts[call[0]] = (counts[call[0]] ?? 0) + 1;
      if (calls.length % STEPS_PER_CLEARING === 0) specification.step(["clearNetwork"]);
    }
    // With 1, a node has failed or the final state is wrong, and the simulator has said so.
    const [code, signal] = await exited;
    if (calls.length === 0 || (code !== 0 && code !== 1)) throw new Error(`${program} ended with ${code ?? signal}`);
    return { calls, guard: specification.step(["checkInvariants"]) };
  } finally {
    child.kill();
  }
}

async function main() {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      sim: { type: "string", default: fileURLToPath(new URL("../../target/release/sim", import.meta.url)) },
      workload: { type: "string" },
      "until-failure": { type: "boolean" },
      help: { type: "boolean", short: "h" },
    },
  });
  if (values.help) return console.log(USAGE);
  if (positionals.length === 0) throw new Error(`no seed or file is given\n\n${USAGE}`);
  const { Specification, showCall } = await import("./specification.js").catch((/** @type {Error} */ error) => {
    throw new Error(`${error.message}; run \`npm ci --prefix sim/spec\``);
  });
  const specification = new Specification();
  const options = values.workload ? ["--workload", values.workload] : [];
  const summary = { traces: 0, steps: 0, rejected: /** @type {string[]} */ ([]), actions: {} };
  all: for (const subjects of positionals) {
    for (const subject of expand(subjects)) {
      const { calls, guard } = await validate(specification, [values.sim, "raft-trace", subject, ...options], summary.actions);
      summary.traces++;
      summary.steps += calls.length;
      if (!guard) {
        console.log(`${subject}: ${calls.length} steps accepted`);
        continue;
      }
      const node = nodeOf(calls[calls.length - 1]);
      const latest = calls.filter((it) => nodeOf(it) === node).slice(-STEPS_SHOWN).map(showCall);
      console.log(`${subject}: step ${calls.length} is rejected by ${guard}`);
      console.log(["  The last steps of its node, ending with that one:", ...latest].join("\n    "));
      console.log([`  Node ${node} in the specification:`, ...specification.showNode(node)].join("\n    "));
      summary.rejected.push(subject);
      process.exitCode = 1;
      if (values["until-failure"]) break all;
    }
  }
  console.log(JSON.stringify(summary));
}

main().catch((/** @type {Error} */ error) => {
  console.error(`error: ${error.message}`);
  process.exitCode = 2;
});

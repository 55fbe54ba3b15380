// What a user can do to one node. Each action is a fault of `sim::scenario::Fault`.

import { areLinked } from "./diagram.js";

const SLOW_DISK_US = 150_000;
const CLOCK_JUMP_MS = 5_000;

/** @typedef {{ label: string, fault: Fault, isRepair?: boolean }} Action */

/**
 * The same five kinds of action for each node; where a fault is in effect, its repair takes its place.
 * @param {number} node
 * @param {NodeState[]} states
 * @param {TimedFault[]} earlier The faults that have begun, unless all have ended.
 * @returns {Action[]}
 */
export function nodeActions(node, states, earlier) {
  const state = states[node - 1];
  const isIsolated = states.length > 1 && states.every((_, at) => at + 1 === node || !areLinked(states, node, at + 1));
  const isSlow = earlier.findLast((it) => it.fault === "disk_slow" && it.node === node)?.by_us;
  /** @type {(label: string, fault: string, fields?: object) => Action} */
  const inject = (label, fault, fields = { node }) => ({ label, fault: { fault, ...fields } });
  /** @type {typeof inject} */
  const repair = (...parts) => ({ ...inject(...parts), isRepair: true });
  return [
    state.role === "down" ? repair("Restart", "restart") : inject("Crash", "crash"),
    isIsolated ? repair("Reconnect", "rejoin") : inject("Isolate", "partition", { group: [node] }),
    isSlow ? repair("Fast disk", "disk_slow", { node, by_us: 0 }) : inject("Slow disk", "disk_slow", { node, by_us: SLOW_DISK_US }),
    inject("Corrupt disk", "disk_corruption", { node, how: "entry_bit" }),
    Math.abs(state.clock_ms) >= CLOCK_JUMP_MS / 2
      ? repair("Fix clock", "clock_repair")
      : inject("Skew clock", "clock_jump", { node, by_ms: CLOCK_JUMP_MS }),
  ];
}

/**
 * @param {Fault} fault
 * @param {string[]} steps What the trace says at the fault's moment.
 */
export function describeResult({ fault, node }, steps) {
  const told = steps.join("; ");
  if (fault !== "disk_corruption" || told.includes("skipped")) return told;
  if (!told.includes("flips")) return `n${node} has no entry to corrupt yet, apart from its last write.`;
  return `${told}. A node notices that when it reads the entry: crash and restart it to see the repair.`;
}

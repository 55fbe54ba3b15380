// What the picture alone does not explain, in words. All of it follows from the current moment.

import { areLinked } from "./diagram.js";
import { seconds } from "./dom.js";

/**
 * Says why nothing can be committed, if no voter reaches a majority.
 * @param {RunResponse} response
 * @param {NodeState[]} states
 * @param {number} us
 */
export function describeOutage({ voters, page: { caption } }, states, us) {
  const running = states.map((_, at) => at + 1).slice(0, voters ?? undefined).filter((node) => !["down", "paused"].includes(states[node - 1].role));
  const reached = Math.max(0, ...running.map((one) => running.filter((other) => areLinked(states, one, other)).length));
  // After changes of the membership, any one node may be a majority.
  const needed = Math.floor((voters ?? 1) / 2) + 1;
  if (reached >= needed) return "";
  const cause = running.length < needed
    ? `${running.length === 1 ? "only 1 is" : `${running.length ? `only ${running.length}` : "none"} are`} running`
    : "too many links are cut";
  const need = voters ? `A commit needs ${needed} of ${voters} nodes, and ${cause}.` : "No node is running.";
  const end = us < caption.healed_us ? ` Restart or reconnect nodes, or wait until all faults end at ${seconds(caption.healed_us)}.` : "";
  return `There is no majority. ${need} Clients wait and retry, which violates no rule.${end}`;
}

/**
 * The end of the faults, and the latest news of a corruption.
 * @param {RunResponse} response
 * @param {Views} views
 * @param {number} us
 */
export function describeRepairs({ page: { caption } }, views, us) {
  const corruption = views.turns.findLast((it) => it.sign === "damage" && it.us <= us);
  return [
    corruption && `At ${seconds(corruption.us)}, ${corruption.who}: ${corruption.words}.`,
    us >= caption.healed_us && `All faults ended at ${seconds(caption.healed_us)}: the simulator restarted crashed nodes, and healed all links.`,
  ].filter(Boolean).join(" ");
}

/**
 * A file does not state its world, except in the comments that `sim shrink` and `sim explore` write.
 * @param {{ inputs: import("./player.js").Inputs, response: RunResponse }} run
 */
export function describeWorld({ inputs: { source, name }, response }) {
  const [, world] = ("file" in source && /^#.*?(?:--world|in the) (madsim|gateway|processes)\b/m.exec(source.file)) || [];
  const here = "This page runs it in the lockstep world, without TCP, HTTP or the client library";
  if (world) return `This file is of the ${world} world. ${here}, so its verdict may differ. Use \`sim replay --world ${world}\`.`;
  const isPassingFile = /\.toml\b/.test(name) && response.page.verdict.word === "ok";
  return isPassingFile ? `This file names no world. ${here}. If it fails in another, use \`sim replay --world\`.` : "";
}

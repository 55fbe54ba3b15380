// @ts-check
// The chart of a queue's depth: its number of messages over time.

import { h } from "./dom.js";
import * as format from "./format.js";

const MINUTE = 60_000;
/** The spans that the chart may cover, each with the distance of its ticks. A young node has less than an hour. */
const WINDOWS = [[MINUTE, MINUTE / 3], [5 * MINUTE, MINUTE], [15 * MINUTE, 5 * MINUTE], [60 * MINUTE, 15 * MINUTE]];
const INTERVALS_MAX = 4;

/**
 * Round whole numbers from 0 to at least `peak`.
 * @param {number} peak
 */
function countTicks(peak) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, peak / INTERVALS_MAX)));
  const step = [1, 2, 5].map((it) => it * power).find((it) => it * INTERVALS_MAX >= peak) ?? 10 * power;
  return Array.from({ length: Math.max(1, Math.ceil(peak / step)) + 1 }, (_, at) => at * step);
}

/**
 * The multiples of `step` between two times.
 * @param {number} from
 * @param {number} until
 * @param {number} step
 */
function timeTicks(from, until, step) {
  const first = Math.ceil(from / step) * step;
  return Array.from({ length: Math.floor((until - first) / step) + 1 }, (_, at) => first + at * step);
}

/** @param {[number, number][]} points Times and numbers of messages, oldest first; at least one. */
export function depthChart(points) {
  const [[since], [until, current]] = [points[0], points[points.length - 1]];
  const [length, step] = WINDOWS.find(([it]) => until - since <= it) ?? WINDOWS[WINDOWS.length - 1];
  const peak = Math.max(...points.map(([, messages]) => messages));
  const counts = countTicks(peak);
  const x = (/** @type {number} */ millis) => (100 - (100 * (until - millis)) / length).toFixed(2);
  const y = (/** @type {number} */ messages) => (100 - (100 * messages) / counts[counts.length - 1]).toFixed(2);
  const line = points.map(([millis, messages]) => `${x(millis)},${y(messages)}`).join(" ");
  const summary = `${format.count(current, "message")} now, peak ${format.number(peak)}`;
  return h("figure", { class: "depth" },
    h("figcaption", { class: "bar" }, h("h3", {}, "Depth"), h("small", { class: "quiet" }, summary)),
    h("svg", { role: "img", "aria-label": `Depth: ${summary} since ${format.time(since)}` },
      counts.map((it) => h("g", { key: `count ${it}`, class: "count" },
        h("line", { x1: 0, x2: "100%", y1: `${y(it)}%`, y2: `${y(it)}%` }),
        h("text", { x: -6, y: `${y(it)}%`, dy: 4 }, format.rate(it)))),
      timeTicks(until - length, until, step).map((it) => h("g", { key: `time ${it}`, class: "time" },
        h("line", { x1: `${x(it)}%`, x2: `${x(it)}%`, y1: "100%", y2: "104%" }),
        h("text", { x: `${x(it)}%`, y: "100%", dy: 17 }, format.clock(it, step < MINUTE)))),
      h("svg", { key: "plot", viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        h("polygon", { points: `${x(since)},100 ${line} 100,100` }),
        h("polyline", { points: line })),
      h("circle", { key: "now", cx: "100%", cy: `${y(current)}%`, r: 3 })));
}

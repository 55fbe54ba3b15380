// Small elements that several sections use.

import { h, render } from "./dom.js";
import * as format from "./format.js";
import { linkTo } from "./route.js";

export const tag = (kind, text) => h("span", { class: `tag ${kind}` }, text);

export const fact = (name, value, kind) => h("div", { class: kind }, h("dt", {}, name), h("dd", {}, value));

/** A sentence of the node, whose backticks mark commands and names. */
export const prose = (text) =>
  format.visible(text).split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

export const failure = (error) => h("p", { class: "bad" }, prose(`${format.capital(error.message)}.`));

/** Shows the outcome of an action in `place`: what it has done, its error, or nothing. */
export function report(place, outcome) {
  place.classList.toggle("bad", outcome instanceof Error);
  render(place, outcome && prose(`${format.capital(outcome.message ?? outcome)}.`));
}

export const queueLink = (queue) => h("a", { href: linkTo({ queue }) }, format.name(queue));

/** A button that keeps the focus while it has nothing to do. */
export const button = (label, onclick, isEnabled = true) =>
  h("button", { type: "button", "aria-disabled": !isEnabled, onclick: isEnabled ? onclick : null }, label);

/** Reads the last of the pages that begin after `starts`. The page remembers them, so its label is always its own. */
export const readPage = async (starts, read) => ({ ...await read(starts.at(-1)), starts });

/** The number of a page from `readPage`, and two buttons that call `turn` with the `starts` of its neighbours. */
export const pager = ({ starts, next }, turn, [earlier, later], note = "") =>
  (next !== null || starts.length > 0) && h("div", { key: "pager", class: "bar pager" },
    h("small", { class: "quiet" }, `Page ${starts.length + 1}${note}`),
    button(earlier, () => turn(starts.slice(0, -1)), starts.length > 0),
    button(later, () => turn([...starts, next]), next !== null));

/** The rate `in` or `out` with its curve. Both curves of a queue have the same scale. */
export function flow(figures, way) {
  const values = figures[`curve_${way}`];
  const top = Math.max(...figures.curve_in, ...figures.curve_out);
  const points = values.map((value, index) => `${index},${(20 - (19 * value) / top).toFixed(1)}`).join(" ");
  const last = values.length - 1;
  const curve = top > 0 &&
    h("svg", { class: `curve ${way}`, viewBox: `0 0 ${last} 20`, preserveAspectRatio: "none", role: "img" },
      h("title", {}, `Up to ${format.rate(Math.max(...values))} a second in the last five minutes`),
      h("polygon", { points: `0,20 ${points} ${last},20` }),
      h("polyline", { points }));
  return h("span", { class: "rate" }, h("span", {}, format.rate(figures[`rate_${way}`])), curve);
}

/** The figures of one queue, or of all. `other` follows the numbers of messages. */
export const figures = (it, other) =>
  h("dl", { class: "figures" },
    fact("Available", format.short(it.available)),
    fact("Leased", format.short(it.leased)),
    fact("Delayed", format.short(it.delayed)),
    other,
    fact("In per second", flow(it, "in"), "flow"),
    fact("Out per second", flow(it, "out"), "flow"));

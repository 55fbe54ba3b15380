// @ts-check
// A queue's settings as a list and as a form. Both follow the node's table, and the node parses what is typed.

import { call } from "./api.js";
import { field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { fact, prose, queueLink } from "./parts.js";

/** @type {Setting[]} */
const TABLE = await call("GET", "/console/settings.json");
/** @type {Described} */
const DEFAULTS = Object.fromEntries(TABLE.map((it) => [it.field, it.default]));

const span = (/** @type {number} */ millis) => (millis === 0 ? "0 s" : format.exact(millis, format.SPANS));
const label = (/** @type {Setting} */ it) => format.capital(it.name.replaceAll("_", " "));

/** @type {Record<string, (value: any) => string>} */
const TEXTS = {
  BOOLEAN: (it) => (it ? "on" : ""),
  DURATION: span,
  SIZE: (it) => format.exact(it, format.SIZES),
  "FIRST..LONGEST": (it) => `${span(it.first_ms)}..${span(it.max_ms)}`,
};

/** @type {(it: Setting, queue: Described) => string} */
const text = (it, queue) => (queue[it.field] === null ? "" : (TEXTS[it.kind] ?? String)(queue[it.field]));

/**
 * The settings that are in effect, apart from the defaults.
 * @param {Described} queue
 */
export function settingList(queue) {
  const hasSizeLimit = (queue.max_messages ?? queue.max_bytes) !== null;
  const set = TABLE.filter((it) => (it.kind === "POLICY" ? hasSizeLimit : text(it, queue) !== text(it, DEFAULTS)));
  const facts = set.map((it) => fact(label(it), it.kind === "QUEUE" ? queueLink(queue[it.field]) : text(it, queue)));
  if (queue.order === "sent_at") facts.push(fact("Order", `by the time of sending, within ${span(queue.order_window_ms)}`));
  return facts.length > 0 ? h("dl", { key: "list", class: "fields" }, facts) : h("p", { class: "quiet" }, "All settings have their defaults.");
}

/** @param {Described} queue */
export const settingFields = (queue = DEFAULTS) => TABLE.map((it) => {
  const [name, value, help] = [it.name, text(it, queue), h("small", { class: "quiet" }, prose(it.help))];
  if (it.kind === "BOOLEAN") {
    return h("label", {}, h("span", { class: "row" }, h("input", { name, type: "checkbox", checked: value !== "" && "" }), label(it)), help);
  }
  if (it.kind !== "POLICY") return field(name, [label(it), help], value);
  return h("label", {}, label(it), help,
    h("select", { name }, ["reject", "drop-oldest"].map((policy) => h("option", { selected: policy === value && "" }, policy))));
});

/**
 * The body of a request with the settings that were changed in `settingFields`. An empty field restores the default.
 * @param {Record<string, string>} values
 * @param {Described} queue
 */
export function changedSettings(values, queue = DEFAULTS) {
  const changed = TABLE.filter((it) => (values[it.name] ?? "") !== text(it, queue));
  return Object.fromEntries(changed.map(({ name, kind }) => {
    const typed = values[name]?.trim() || null;
    if (kind === "BOOLEAN") return [name, typed !== null];
    return [name, kind === "COUNT" && /^\d+$/.test(typed ?? "") ? Number(typed) : typed];
  }));
}

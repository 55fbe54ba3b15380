// @ts-check
// The receivers of the open queue: the connections that wait for its messages or hold leases on them.

import { h } from "./dom.js";
import * as format from "./format.js";
import { tag } from "./parts.js";

/** Rows beyond these are folded away, so that the messages stay within reach. */
const ROWS_UNFOLDED = 5;

/** @param {Receiver} it */
const row = (it) => h("li", { key: it.address, class: "row" },
  h("span", {}, it.user !== null && [h("strong", {}, it.user), " at "], it.address),
  it.waiting > 0 && tag("", "waiting"),
  it.leased > 0 && tag("leased", `${format.number(it.leased)} leased`),
  it.first_expiry_millis !== null && h("small", { class: "quiet" }, `until ${format.time(it.first_expiry_millis)}`));

/** @param {Receivers} found */
export function receiverList({ receivers, total, leased_by_unknown }) {
  const folded = receivers.slice(ROWS_UNFOLDED);
  return [
    h("ul", {}, receivers.slice(0, ROWS_UNFOLDED).map(row)),
    folded.length > 0 && h("details", {},
      h("summary", {}, `${format.number(total - ROWS_UNFOLDED)} more`),
      h("ul", {}, folded.map(row)),
      total > receivers.length && h("p", { class: "quiet" }, `Only the first ${receivers.length} are listed.`)),
    leased_by_unknown > 0 &&
      h("p", { class: "quiet" }, `The leader does not know who has ${format.count(leased_by_unknown, "leased message")}.`),
    total === 0 && leased_by_unknown === 0 && h("p", { class: "quiet" }, "No consumer is waiting or holds a lease."),
  ];
}

// @ts-check
// One message: a compact row that opens to its details, its body and what can be done with it.

import * as actions from "./actions.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { fact, queueLink, tag } from "./parts.js";

export const BODY_BYTES_SHOWN = 16_384;
const PREVIEW_CHARACTERS = 200;
/** @type {Record<string, string>} */
const CAUSES = {
  nacked: "It was nacked without a reason",
  rejected: "It was rejected without a reason",
  lease_expired: "Its lease expired",
  expired: "Its time to live or its queue’s maximum age ended",
  limit_lowered: "The limit of deliveries was lowered while it was delayed",
};

/**
 * @typedef {object} Row
 * @property {boolean} isOpen
 * @property {(isOpen: boolean) => void} onToggle
 * @property {() => Promise<void>} onChange Called after an action has changed or removed the message.
 */

/** @param {Pick<Failure, "cause" | "reason">} failure */
export const cause = ({ cause, reason }) => (reason ? format.visible(reason) : CAUSES[cause] ?? cause);

/**
 * The start of the body, on one line.
 * @param {Contents} it
 */
export function preview({ body, body_bytes }) {
  if (body === undefined || body_bytes === 0) return h("i", { class: "preview quiet" }, body_bytes > 0 ? "binary" : "empty");
  return h("span", { class: "preview" }, format.visible(body.slice(0, PREVIEW_CHARACTERS).replace(/\s+/g, " ")));
}

/**
 * @param {Message} it
 * @param {OpenQueue} queue
 * @param {Row} row
 */
export function messageRow(it, queue, row) {
  const ontoggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => row.onToggle(target.open);
  return h("li", { key: it.position, class: "message" },
    h("details", { ontoggle, open: row.isOpen && "" },
      h("summary", {},
        tag(it.state, it.state === "unavailable" ? "leased or delayed" : it.state),
        preview(it),
        h("small", { class: "quiet" }, format.timeOrDay(it.stored_at_millis)),
        it.failure && h("small", { class: "cause warn" }, cause(it.failure))),
      row.isOpen && details(it, queue, row)));
}

/**
 * @param {Message} it
 * @param {OpenQueue} queue
 * @param {Row} row
 */
function details(it, queue, row) {
  const holder = it.holder ? `by ${it.holder.user ?? "the client"} at ${it.holder.address} ` : "";
  return h("div", { class: "details" },
    h("dl", { class: "fields" },
      it.failure && failureFacts(it.failure),
      it.until_millis !== null &&
        fact(it.state === "unavailable" ? "Unavailable" : format.capital(it.state), `${holder}until ${format.time(it.until_millis)}`),
      fact("Id", it.id),
      fact("Stored", format.time(it.stored_at_millis)),
      it.from !== "" && fact("From", format.visible(it.from)),
      it.queue !== queue.name && it.queue !== it.failure?.queue && fact("Sent to", queueLink(it.queue)),
      it.topic && fact("Published to", format.visible(it.topic)),
      it.tenant !== undefined && fact("Tenant", format.name(it.tenant)),
      it.priority !== undefined && fact("Priority", format.number(it.priority)),
      it.key !== undefined && fact("Deduplication key", format.visible(it.key)),
      it.expires_at_millis !== undefined && fact("Expires", format.time(it.expires_at_millis)),
      it.attempts > 0 && fact("Delivered", format.count(it.attempts, "time")),
      sizeFact(it)),
    headersAndBody(it),
    !queue.isStale && buttons(it, queue, row));
}

/** @param {Contents} it */
export function sizeFact(it, label = "Size") {
  const cut = it.body_bytes > BODY_BYTES_SHOWN ? `, the first ${format.size(BODY_BYTES_SHOWN)} shown` : "";
  return fact(label, format.size(it.body_bytes) + cut);
}

/** @param {Contents} it */
export function headersAndBody(it) {
  const [kind, text] = format.body(it);
  return [
    it.headers.length > 0 && h("dl", { class: "fields headers" },
      it.headers.map(([name, value]) => fact(format.visible(name), format.visible(value)))),
    text !== "" && h("pre", { class: kind, tabindex: 0 }, text),
  ];
}

/** @param {Failure} it */
const failureFacts = (it) => [
  fact("Failed", ["in ", queueLink(it.queue), ` at ${format.time(it.at_millis)}, after `,
    it.deliveries === 1 ? "1 delivery" : `${format.number(it.deliveries)} deliveries`]),
  fact("Why", cause(it)),
];

/**
 * @param {Message} it
 * @param {OpenQueue} queue
 * @param {Row} row
 */
function buttons(it, queue, row) {
  /** @type {(label: string, act: (queue: object, it: Message) => Promise<unknown>) => unknown} */
  const action = (label, act) => queue.action(label, async (described) => {
    const done = await act(described, it);
    if (done) await row.onChange();
    return done;
  });
  return h("div", { class: "row" },
    it.handle && queue.may("receive") && action("Give back", actions.giveBack),
    it.state === "available" && queue.may("manage") && action("Redrive message", actions.redriveMessage),
    queue.may("manage") && action("Delete message", actions.deleteMessage));
}

// What changes a queue. Each action asks first, naming the number of messages, and resolves to what it has done, or
// to nothing if it was cancelled.

import { call, pathOf } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { prose } from "./parts.js";

export const LIMITS = [
  { name: "max_messages", label: "Messages", units: { "": 1 } },
  { name: "max_bytes", label: "Size", units: format.SIZES, example: "64 MiB" },
  { name: "max_age_ms", label: "Age", units: format.SPANS, example: "12 h" },
  { name: "max_deliveries", label: "Deliveries", units: { "": 1 } },
];

const BACKOFF = [
  { name: "first_ms", label: "First back-off", example: "1 s" },
  { name: "max_ms", label: "Longest back-off", example: "5 min" },
];

export const total = (queue) => queue.available + queue.leased + queue.delayed;

const messages = (count) => format.count(count, "message");
const named = ({ queue }) => `“${format.visible(queue)}”`;
const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
const field = (name, label, value, others) => h("label", {}, label, h("input", { name, value, ...VERBATIM, ...others }));
const like = (example) => ({ placeholder: example && `like ${example}` });
const lines = (name, label, rows) => h("label", {}, label, h("textarea", { name, rows, ...VERBATIM }));
const more = (title, ...fields) => h("details", {}, h("summary", {}, title), fields);

function confirm({ question, consequence, fields, verb, destroys, perform }) {
  const dialog = $("confirm");
  let pending;
  const onsubmit = (event) => {
    event.preventDefault();
    const [form, failure] = [event.target, $("failure")];
    pending ??= perform(Object.fromEntries(new FormData(form)));
    pending.then(() => form.isConnected && dialog.close(), (error) => {
      pending = undefined;
      render(failure, prose(`${format.capital(error.message)}.`));
      failure.scrollIntoView({ block: "nearest" });
    });
  };
  const onkeydown = (event) => {
    const submits = event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.target.matches("textarea");
    if (submits) event.currentTarget.requestSubmit();
  };
  dialog.replaceChildren();
  render(dialog, h("form", { onsubmit, onkeydown },
    h("h2", { id: "question" }, question),
    h("p", { id: "consequence" }, consequence),
    fields,
    h("p", { id: "failure", class: "bad", role: "alert" }),
    h("div", { class: "row" },
      h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
      h("button", { class: destroys ? "primary bad" : "primary" }, verb))));
  dialog.showModal();
  // A request that is under way when the dialog closes still reports its outcome.
  return new Promise((resolve) => (dialog.onclose = () => resolve(pending)));
}

export const purge = (queue) => confirm({
  question: `Purge ${messages(total(queue))} from ${named(queue)}?`,
  consequence: "Leased, delayed and dropped messages are removed too, and any that arrive before you confirm. This cannot be undone.",
  verb: "Purge",
  destroys: true,
  perform: async () => `purged ${messages((await call("POST", `${pathOf(queue.queue)}/purge`)).removed)}`,
});

export const pause = (queue, paused) => confirm({
  question: `${paused ? "Pause" : "Resume"} ${named(queue)} with ${messages(total(queue))}?`,
  consequence: paused ? "Deliveries stop until the queue is resumed. Sends are still accepted, and size limits still apply." : "Deliveries start again.",
  verb: paused ? "Pause" : "Resume",
  async perform() {
    await call("PATCH", pathOf(queue.queue), { body: { paused } });
    return paused ? "paused" : "resumed";
  },
});

export const redrive = (queue) => confirm({
  question: `Move ${messages(queue.available)} out of ${named(queue)}?`,
  consequence: "Without a destination, each dead letter goes back to the queue in which it failed. Leased and delayed messages stay.",
  fields: [field("to", "Destination (optional)"), field("per_second", "At most, per second (optional)")],
  verb: "Move",
  async perform(query) {
    const started = await call("POST", `${pathOf(queue.queue)}/redrives`, { query });
    return `started to move ${messages(started.total)}`;
  },
});

export const stopRedrive = ({ queue, redrives: [last] }) => confirm({
  question: `Stop the redrive with ${messages(last.total - last.moved)} left?`,
  consequence: "Messages that have moved stay where they are.",
  verb: "Stop",
  perform: async () => `stopped after ${messages((await call("DELETE", `${pathOf(queue)}/redrives/${last.id}`)).moved)}`,
});

export const giveBack = (queue, { handle, id }) => confirm({
  question: `Give 1 message back to ${named(queue)}?`,
  consequence: `The lease of ${id} ends now, though its holder may still be working on it. After its last allowed ` +
    "delivery a message goes to the dead-letter queue, or is dropped if there is none.",
  verb: "Give back",
  async perform() {
    await call("POST", `${pathOf(queue.queue)}/nack`, { query: { handle } });
    return "gave 1 message back";
  },
});

export const deleteMessage = (queue, { id, position, state }) => confirm({
  question: `Delete 1 message from ${named(queue)}?`,
  consequence: `${id} is removed${state === "leased" ? ", though its holder may still be working on it" : ""}. This cannot be undone.`,
  verb: "Delete",
  destroys: true,
  async perform() {
    await call("DELETE", `${pathOf(queue.queue)}/messages/${id}`, { query: { position } });
    return "deleted 1 message";
  },
});

export const redriveMessage = (queue, { id, position, failure }) => confirm({
  question: `Move 1 message out of ${named(queue)}?`,
  consequence: `${id} goes to the end of the destination, and is delivered again.`,
  fields: field("to", "Destination", failure?.queue, { required: "" }),
  verb: "Move",
  async perform({ to }) {
    await call("POST", `${pathOf(queue.queue)}/messages/${id}/redrive`, { query: { to: to !== failure?.queue && to, position } });
    return `moved 1 message to ${named({ queue: to })}`;
  },
});

/**
 * Repeats a restore or discard until it has ended or is blocked, and resolves to what it has done.
 * @param {string} path
 * @param {object} filter
 * @param {"restored" | "discarded"} done
 */
async function changeDropped(path, filter, done) {
  let [count, step] = [0, {}];
  do {
    step = await call("POST", path, { query: { ...filter, after: step.next } });
    count += step[done];
  } while (step.next && !step.blocked);
  return `${done} ${messages(count)}${step.blocked ? "; the queue or the cluster is full, so restore the others when it has room" : ""}`;
}

/** @type {(queue: string, which: string, filter: object) => Promise<string | undefined>} */
export const restoreDropped = (queue, which, filter) => confirm({
  question: `Restore ${which} to ${named({ queue })}?`,
  consequence: "A restored message goes to the end of the queue, and is delivered again.",
  verb: "Restore",
  perform: () => changeDropped(`${pathOf(queue)}/dropped/restore`, filter, "restored"),
});

/** @type {typeof restoreDropped} */
export const discardDropped = (queue, which, filter) => confirm({
  question: `Discard ${which} of ${named({ queue })}?`,
  consequence: `${filter.place ? "" : "That includes any that are dropped before you confirm. "}This cannot be undone.`,
  verb: "Discard",
  destroys: true,
  perform: () => changeDropped(`${pathOf(queue)}/dropped/discard`, filter, "discarded"),
});

const schedulePath = ({ queue, name }) => pathOf(queue) + pathOf(name, "schedules");

export const pauseSchedule = (it) => confirm({
  question: `${it.paused ? "Resume" : "Pause"} the schedule ${format.visible(it.name)}?`,
  consequence: "Ticks that fall into the pause are not sent later.",
  verb: it.paused ? "Resume" : "Pause",
  async perform() {
    await call("POST", `${schedulePath(it)}/${it.paused ? "resume" : "pause"}`);
    return `${it.paused ? "resumed" : "paused"} the schedule`;
  },
});

export const deleteSchedule = (it) => confirm({
  question: `Delete the schedule ${format.visible(it.name)}?`,
  consequence: "The messages that it has sent stay in the queue. This cannot be undone.",
  verb: "Delete",
  destroys: true,
  perform: () => call("DELETE", schedulePath(it)).then(() => "deleted the schedule"),
});

export const deleteQueue = (queue) => confirm({
  question: `Delete ${named(queue)} with ${messages(total(queue))}?`,
  consequence: "Its dropped messages, settings, schedules and subscriptions to topics are deleted too, and a later send recreates it without them. This cannot be undone.",
  verb: "Delete",
  destroys: true,
  perform: async () => `deleted ${named(queue)} with ${messages((await call("DELETE", pathOf(queue.queue))).removed)}`,
});

/** The fields for a queue's limits, filled in from its settings. */
const limitFields = (queue) => h("div", { class: "pairs" },
  LIMITS.map(({ name, label, units, example }) =>
    field(name, label, queue[name] && format.exact(queue[name], units), like(example))),
  BACKOFF.map(({ name, label, example }) =>
    field(name, label, queue.backoff && format.exact(queue.backoff[name], format.SPANS), like(example))),
  field("dead_letter", "Dead-letter queue, after the last delivery", queue.dead_letter),
  field("keep_dropped_ms", "Keep dropped messages", queue.keep_dropped_ms == null ? null : format.exact(queue.keep_dropped_ms, format.SPANS),
    { placeholder: "cluster default" }),
  h("label", { class: "row" },
    h("input", { name: "rejects", type: "checkbox", checked: queue.overflow === "reject" && "" }), "Reject sends at a size limit"));

/** The settings that `limitFields` were given. */
function limitsOf(values) {
  const read = ({ name, label, units = format.SPANS }) => {
    try {
      return values[name].trim() ? format.parse(values[name], units) : null;
    } catch (error) {
      throw new Error(`${label}: ${error.message}`);
    }
  };
  const [first_ms, max_ms] = BACKOFF.map(read);
  if ((first_ms === null) !== (max_ms === null)) throw new Error("give both the first and the longest back-off, or neither");
  return {
    ...Object.fromEntries(LIMITS.map((it) => [it.name, read(it)])),
    backoff: first_ms === null ? null : { first_ms, max_ms },
    dead_letter: values.dead_letter || null,
    keep_dropped_ms: read({ name: "keep_dropped_ms", label: "Keep dropped messages" }),
    overflow: values.rejects ? "reject" : "drop-oldest",
  };
}

export const limit = (queue) => confirm({
  question: `Change the limits of ${named(queue)} with ${messages(total(queue))}?`,
  consequence: "Messages beyond a limit are dropped at once, oldest first, except at a size limit that rejects sends. An empty limit is no limit.",
  fields: limitFields(queue),
  verb: "Change",
  destroys: true,
  async perform(values) {
    const changed = Object.entries(limitsOf(values)).filter(([name, it]) => JSON.stringify(it) !== JSON.stringify(queue[name]));
    await call("PATCH", pathOf(queue.queue), { body: Object.fromEntries(changed) });
    return "changed the limits";
  },
});

/** Resolves to the name of the new queue. */
export const createQueue = () => confirm({
  question: "Create a queue",
  consequence: "It keeps every message until that is acknowledged, unless you give it limits.",
  fields: [
    field("queue", "Name", null, { required: "", maxlength: 255 }),
    h("label", { class: "row" }, h("input", { name: "grouped", type: "checkbox" }), "Deliver in order within groups"),
    more("Limits and dead letters", limitFields({})),
  ],
  verb: "Create",
  async perform({ queue, grouped, ...limits }) {
    await call("PUT", pathOf(queue), { body: { ...limitsOf(limits), grouped: Boolean(grouped) } });
    return queue;
  },
});

function headersOf(text) {
  return text.split(/\r?\n/).filter((line) => line.trim()).map((line) => {
    const [, name, value] = line.match(/^([^=]+)=(.*)$/s) ?? [];
    if (!name) throw new Error(`“${line}” is not a header; write NAME=VALUE`);
    return [name, value];
  });
}

export function send(queue) {
  // If an answer is lost, pressing Send again stores the same message once.
  const headers = { "idempotency-key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  return confirm({
    question: `Send a message to ${named(queue)}`,
    consequence: "The body is sent as UTF-8 text.",
    fields: [
      lines("body", "Body", 6),
      queue.grouped && field("group", "Group"),
      more("Headers and options",
        lines("headers", "Headers, one NAME=VALUE a line", 2),
        h("div", { class: "pairs" },
          field("delay", "Delay", null, like("30 s")),
          field("ttl", "Time to live", null, like("1 h")),
          !queue.grouped && field("priority", "Priority, 0 to 255", null, { type: "number", min: 0, max: 255 }))),
    ],
    verb: "Send",
    async perform({ body, group, delay, ttl, priority, ...values }) {
      const span = (text) => (text.trim() ? text.replace(/\s/g, "").replace(/min$/, "m") : undefined);
      const message = {
        body, headers: headersOf(values.headers), group: group || undefined, delay: span(delay), ttl: span(ttl),
        priority: priority ? Number(priority) : undefined,
      };
      const { receipts: [{ id }] } = await call("POST", `${pathOf(queue.queue)}/batch`, { body: { messages: [message] }, headers });
      return `sent 1 message, with the id ${id}`;
    },
  });
}

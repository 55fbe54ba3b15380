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

export const total = (queue) => queue.available + queue.leased + queue.delayed;

const messages = (count) => format.count(count, "message");
const named = ({ queue }) => `“${format.visible(queue)}”`;
const field = (name, label, value) => h("label", {}, label, h("input", { name, value, autocomplete: "off" }));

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
    });
  };
  dialog.replaceChildren();
  render(dialog, h("form", { onsubmit },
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
  consequence: "Held and delayed messages are removed too, and any that arrive before you confirm. This cannot be undone.",
  verb: "Purge",
  destroys: true,
  perform: async () => `purged ${messages((await call("POST", `${pathOf(queue.queue)}/purge`)).removed)}`,
});

export const pause = (queue, paused) => confirm({
  question: `${paused ? "Pause" : "Resume"} ${named(queue)} with ${messages(total(queue))}?`,
  consequence: paused ? "Receivers get nothing until it is resumed. Sends and limits go on." : "Receivers get messages again.",
  verb: paused ? "Pause" : "Resume",
  async perform() {
    await call("PATCH", pathOf(queue.queue), { body: { paused } });
    return paused ? "paused" : "resumed";
  },
});

export const redrive = (queue) => confirm({
  question: `Move ${messages(queue.available)} out of ${named(queue)}?`,
  consequence: "Without a destination, each dead letter goes back to the queue that it was sent to. Held and delayed messages stay.",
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

export const limit = (queue) => confirm({
  question: `Change the limits of ${named(queue)} with ${messages(total(queue))}?`,
  consequence: "Messages beyond a limit are dropped at once, oldest first. An empty field means no limit.",
  fields: [
    LIMITS.map(({ name, label, units, example }) =>
      field(name, example ? `${label}, like ${example}` : label, queue[name] && format.exact(queue[name], units))),
    field("dead_letter", "Dead-letter queue, after the last delivery", queue.dead_letter),
  ],
  verb: "Change",
  destroys: true,
  async perform(values) {
    const wanted = LIMITS.map(({ name, units }) => [name, values[name].trim() ? format.parse(values[name], units) : null]);
    const changed = [...wanted, ["dead_letter", values.dead_letter || null]].filter(([name, it]) => it !== queue[name]);
    await call("PATCH", pathOf(queue.queue), { body: Object.fromEntries(changed) });
    return "changed the limits";
  },
});

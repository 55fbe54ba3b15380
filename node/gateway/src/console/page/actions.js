// What changes a queue. Each action asks first, naming the number of messages, and resolves to what it has done, or
// to nothing if it was cancelled.

import { call, pathOf } from "./api.js";
import { confirm, field, lines, more } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import * as losses from "./losses.js";
import { total } from "./losses.js";
import { changedSettings, settingFields } from "./settings.js";

const messages = (count) => format.count(count, "message");
const named = ({ queue }) => `“${format.name(queue)}”`;
const like = (example) => ({ placeholder: `like ${example}` });

export const purge = async (queue) => confirm({
  question: `Purge ${format.list(await losses.ofPurge(queue))} from ${named(queue)}?`,
  consequence: "That includes leased and delayed messages, and any that arrive before you confirm. This cannot be undone.",
  verb: "Purge",
  destroys: true,
  perform: async () => `purged ${messages((await call("POST", `${pathOf(queue.queue)}/purge`)).removed)}, and any dropped ones`,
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
  const full = "the queue or the cluster is full; receive messages, or raise the limit";
  if (count === 0) throw new Error(`nothing was ${done}: ${step.blocked ? full : "no such dropped message is kept any more"}`);
  return `${done} ${messages(count)}${step.blocked ? `, and left the others: ${full}` : ""}`;
}

const which = async (queue, filter) =>
  `${await losses.dropped(queue, filter) || "0 dropped messages"}${filter.cause ? ` with the cause ${filter.cause}` : ""}`;

/** @type {(queue: string, filter: object) => Promise<string | undefined>} */
export async function restoreDropped(queue, filter) {
  // A cluster that is too old for this cause has no such messages.
  const spared = !filter.cause && !filter.place && await losses.dropped(queue, { cause: "cancelled" }).catch(() => "");
  return confirm({
    question: `Restore ${await which(queue, filter)} to ${named({ queue })}${spared ? `, except for ${spared} with the cause cancelled` : ""}?`,
    consequence: "A restored message goes to the end of the queue, and is delivered again.",
    verb: "Restore",
    perform: () => changeDropped(`${pathOf(queue)}/dropped/restore`, filter, "restored"),
  });
}

/** @type {(queue: string, job: Job) => Promise<string | undefined>} */
export const cancelJob = (queue, { id }) => confirm({
  question: `Cancel 1 job of ${named({ queue })}?`,
  consequence: `${id} is not delivered again. If it runs, its worker stops it, unless it completes first. ` +
    "It can be restored for as long as the queue keeps dropped messages.",
  verb: "Cancel job",
  dismissal: "Keep job",
  destroys: true,
  async perform() {
    const { state } = await call("POST", `${pathOf(queue)}/jobs/${id}/cancel`);
    return { cancelled: "cancelled 1 job", running: "told the worker to stop the job" }[state] ?? `the job had ${state} already`;
  },
});

/** @type {typeof restoreDropped} */
export const discardDropped = async (queue, filter) => confirm({
  question: `Discard ${await which(queue, filter)} of ${named({ queue })}?`,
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

export const deleteQueue = async (queue) => confirm({
  question: `Delete ${named(queue)} with ${format.list(await losses.ofDeletion(queue))}?`,
  consequence: "Its settings and its subscriptions to topics are deleted too, and a later send recreates it without them. This cannot be undone.",
  verb: "Delete",
  destroys: true,
  perform: async () => `deleted ${named(queue)} with ${messages((await call("DELETE", pathOf(queue.queue))).removed)}`,
});

export const changeSettings = (queue) => confirm({
  question: `Change the settings of ${named(queue)} with ${messages(total(queue))}?`,
  consequence: "Messages beyond a limit are dropped at once, oldest first, except at a size limit that rejects sends. An empty field is the default.",
  fields: settingFields(queue),
  verb: "Change",
  destroys: true,
  foresee: (values) => losses.ofSettings(queue, changedSettings(values, queue)),
  async perform(values) {
    await call("PATCH", pathOf(queue.queue), { body: changedSettings(values, queue) });
    return "changed the settings";
  },
});

/** Resolves to the name of the new queue. */
export const createQueue = () => confirm({
  question: "Create a queue",
  consequence: "It keeps every message until that is acknowledged, unless you give it limits.",
  fields: [field("queue", "Name", null, { required: "", maxlength: 255 }), more("Settings", settingFields())],
  verb: "Create",
  async perform(values) {
    const queue = values.queue.trim();
    if (!queue) throw new Error("the name has only spaces");
    await call("PUT", pathOf(queue), { body: changedSettings(values) });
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
          !queue.grouped && field("tenant", "Tenant"),
          !queue.grouped && field("priority", "Priority, 0 to 255", null, { type: "number", min: 0, max: 255 }))),
    ],
    verb: "Send",
    async perform({ body, group, tenant, delay, ttl, priority, ...values }) {
      const span = (text) => text.trim() || undefined;
      const message = {
        body, headers: headersOf(values.headers), group: group || undefined, delay: span(delay), ttl: span(ttl),
        priority: priority ? Number(priority) : undefined, tenant: tenant?.trim() || undefined,
      };
      const { receipts: [{ id }] } = await call("POST", `${pathOf(queue.queue)}/batch`, { body: { messages: [message] }, headers });
      return `sent 1 message, with the id ${id}`;
    },
  });
}

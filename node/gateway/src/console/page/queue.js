// One queue: its figures, settings, depth, tenants, schedules and receivers. Next: `messages.js`.

import * as actions from "./actions.js";
import { call, pathOf, poll } from "./api.js";
import { depthChart } from "./depth.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { records, total } from "./losses.js";
import { refreshMessages, showMessages } from "./messages.js";
import { button, fact, failure, figures, queueLink, report, tag } from "./parts.js";
import { receiverList } from "./receivers.js";
import { go, linkTo, route } from "./route.js";
import { scheduleList } from "./schedules.js";
import { settingList } from "./settings.js";
import { queueHold, readTenants, tenantList } from "./tenants.js";

const PAUSE = 1000;
const REDRIVE_NOTES = {
  running: " It waits while a destination is at its size limit or quota.",
  failed: " The others have no destination, or are too large for it; choose another.",
};

/** The node's last state. */
let state;
/** The open queue: its name, and what was last read. */
let open = {};

const may = (right) => state.selected?.may.includes(right) ?? false;

const refresh = poll(load, (read, error) => {
  Object.assign(open, read, { error });
  if (open.name) draw();
  return PAUSE;
});

async function load() {
  if (!open.name || state.leader === null) return { description: null, receivers: null, schedules: null, tenants: null };
  // The node counts its queues once a second, so only the leader knows at once of a new or deleted one.
  const unlessAbsent = (error) => (error.status === 404 || (error.status === 403 && !state.selected) ? null : Promise.reject(error));
  const [description, receivers] = await Promise.all([
    call("GET", pathOf(open.name)).catch(unlessAbsent),
    state.may.includes("observe") ? call("GET", `${pathOf(open.name)}/receivers`).catch((error) => error) : null,
  ]);
  const mayLook = may("browse") || may("manage");
  const [schedules, tenants] = await Promise.all([
    description && (mayLook || state.may.includes("observe")) && call("GET", `${pathOf(open.name)}/schedules`),
    description && mayLook && readTenants(open.name),
  ]);
  return { description, receivers, schedules, tenants };
}

export function showQueue(next) {
  const name = route().queue;
  const [before, isNewLeader] = [open.name, state?.leader !== next.leader];
  state = next;
  $("queue").hidden = !name;
  $("board").classList.toggle("open", Boolean(name));
  if (name !== before) {
    open = { name };
    report($("done"));
    if (name) report($("notice"));
    render($("queue-name"), name && format.name(name));
    const origin = [...$("list").querySelectorAll("th a")].find((it) => it.hash === linkTo({ queue: before }));
    (name ? $("queue-name") : origin ?? $("search")).focus();
  }
  if (name !== before || isNewLeader) refresh();
  if (name) draw();
  else showMessages();
}

/** A button for one of `actions`, which gets the queue as it is at the click. */
const action = (label, perform, isEnabled) => button(label, async () => {
  const outcome = await call("GET", pathOf(open.name)).then(perform).catch((error) => error);
  if (outcome) report($("done"), outcome);
  await Promise.all([refresh(), refreshMessages()]);
  if (document.activeElement === document.body) $("queue-name").focus({ preventScroll: true });
}, isEnabled);

async function deleteAndClose(queue) {
  const done = await actions.deleteQueue(queue);
  if (!done) return;
  report($("notice"), done);
  go({ queue: null });
}

function draw() {
  const { description, receivers, schedules, tenants, error } = open;
  if (!state.selected) {
    const isAbsent = description === null || error;
    render($("settings"), h("p", { class: "empty" }, isAbsent ? "There is no such queue, or you may not see it." : "Counting…"));
    render($("activity"));
    return showMessages();
  }
  const it = { ...state.selected, ...description };
  render($("settings"),
    figures(it, deadLettersOrOldest(it)),
    error && failure(error),
    state.leader === null && h("p", { class: "warn" }, "There is no leader: this may be out of date, and cannot be changed."),
    description && settings(description));
  render($("activity"),
    state.depth.length > 0 && depthChart(state.depth),
    tenants && tenantList(tenants, { name: open.name, may, action }),
    schedules && scheduleList(schedules, { may, action }),
    receivers && h("div", { id: "receivers" },
      h("h3", {}, "Consumers"),
      receivers instanceof Error ? failure(receivers) : receiverList(receivers)));
  showMessages({ name: open.name, total: total(it), isStale: state.leader === null, may, action });
}

/** The count is of the messages that have left for another queue, so a 0 would mislead on a dead-letter queue. */
function deadLettersOrOldest({ dead_letter, dead_letters, oldest_millis }) {
  if (dead_letters > 0) return fact("Dead letters", format.short(dead_letters), "warn");
  if (dead_letter && state.dead_letter_sources.total === 0) return fact("Dead letters", "0");
  return fact("Oldest", oldest_millis ? format.age(state.now_millis - oldest_millis) : "–");
}

function sources({ queues, total: count }) {
  const more = count > queues.length && ` and ${format.number(count - queues.length)} more`;
  return count > 0 && h("p", { key: "sources" },
    "This is the dead-letter queue of ", queues.map((it, at) => [at > 0 && ", ", queueLink(it)]), more, ".");
}

function settings(it) {
  const [last] = it.redrives;
  return [
    sources(state.dead_letter_sources),
    h("p", { key: "settings", class: "quiet" },
      it.paused && [tag("warn", "paused"), " "],
      `${format.size(it.bytes)} available; ${format.number(it.sent_total)} came in, ${format.number(it.dropped_total)} dropped.`),
    records(it) !== "" && h("p", { key: "records", class: "quiet" },
      `${format.count(it.completed_jobs.kept, "completed job")}, back to ${format.time(it.completed_jobs.oldest_millis)}`,
      it.completed_jobs.evicted > 0 ? `; ${format.number(it.completed_jobs.evicted)} were discarded early for lack of room.` : "."),
    settingList(it),
    queueHold(it.held_back, { name: open.name, may, action }),
    last && h("p", { class: last.state === "failed" && "bad" },
      `Redrive ${last.state}: ${format.number(last.moved)} of ${format.count(last.total, "message")} moved.`,
      REDRIVE_NOTES[last.state]),
    h("div", { key: "actions", class: "row" },
      may("send") && action("Send", actions.send),
      may("manage") && [
        action(it.paused ? "Resume" : "Pause", (queue) => actions.pause(queue, !it.paused)),
        action("Settings", actions.changeSettings),
        last?.state === "running"
          ? action("Stop redrive", actions.stopRedrive)
          : (may("receive") || may("browse")) && action("Redrive", actions.redrive, it.available > 0),
        action("Purge", actions.purge, total(it) > 0 || records(it) !== ""),
        action("Delete queue", deleteAndClose),
      ]),
  ];
}

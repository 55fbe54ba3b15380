// One queue: its figures, its settings and its messages, which are read and never taken.

import * as actions from "./actions.js";
import { call, pathOf, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { button, figures, prose, tag } from "./parts.js";
import { linkTo, route } from "./route.js";

const PAGE = 10;
const BODY_BYTES_SHOWN = 16_384;
/** The cluster reads whole bodies, so a page of large messages is refreshed less often. */
const BYTES_PER_MILLISECOND = 100;
const STATES = { available: "waiting", leased: "held", delayed: "delayed", unavailable: "held or delayed" };

/** The node's last state. */
let state;
/** The open queue: its name, where each page up to the shown one begins, and what was last read. */
let open = {};

const may = (right) => state.selected?.may.includes(right) ?? false;

const refresh = poll(load, (read, error) => {
  Object.assign(open, read, { error });
  if (open.name) draw();
  const bytes = (open.page?.messages ?? []).reduce((sum, it) => sum + it.body_bytes, 0);
  return 1000 + bytes / BYTES_PER_MILLISECOND;
});

async function load() {
  if (!open.name || !state.selected) return { description: null, page: null };
  const stale = state.leader === null;
  const query = { after: open.starts.at(-1), max: PAGE, body_max: BODY_BYTES_SHOWN, stale };
  const [description, page] = await Promise.all([
    stale ? null : call("GET", pathOf(open.name)),
    may("browse") ? call("GET", `${pathOf(open.name)}/messages`, { query }) : null,
  ]);
  return { description, page };
}

export function showQueue(next) {
  const name = route().queue;
  const [before, isNewLeader] = [open.name, state?.leader !== next.leader];
  state = next;
  $("queue").hidden = !name;
  $("board").classList.toggle("open", Boolean(name));
  if (name !== before) {
    open = { name, starts: [] };
    render($("done"));
    render($("queue-name"), name && format.visible(name));
    const origin = [...$("list").querySelectorAll("th a")].find((it) => it.hash === linkTo({ queue: before }));
    (name ? $("queue-name") : origin ?? $("search")).focus();
  }
  if (name !== before || isNewLeader) refresh();
  if (name) draw();
}

/** A button for one of `actions`, which gets the queue as it is at the click. */
const action = (label, perform, isEnabled) => button(label, async () => {
  const done = await call("GET", pathOf(open.name)).then(perform).catch((error) => error.message);
  if (done) render($("done"), prose(`${format.capital(done)}.`));
  await refresh();
  if (document.activeElement === document.body) $("queue-name").focus();
}, isEnabled);

function draw() {
  const { description, page, error } = open;
  if (!state.selected) {
    render($("settings"), h("p", { class: "empty" }, "There is no such queue, or you may not see it."));
    return render($("messages"));
  }
  render($("settings"),
    figures({ ...state.selected, ...description }),
    error && h("p", { class: "bad" }, prose(`${format.capital(error.message)}.`)),
    state.leader === null && h("p", { class: "warn" }, "Nobody leads: this may be out of date, and cannot be changed."),
    description && settings(description));
  render($("messages"),
    h("h3", {}, "Messages"),
    may("browse") ? page && messages(page) : h("p", { class: "empty" }, "You may not browse this queue."));
}

function settings(it) {
  const limits = actions.LIMITS.filter(({ name }) => it[name] !== null)
    .map(({ name, label, units }) => `${label.toLowerCase()} ${format.exact(it[name], units)}`);
  const [last] = it.redrives;
  const dead = it.dead_letter && h("a", { href: linkTo({ queue: it.dead_letter }) }, format.visible(it.dead_letter));
  return [
    h("p", { class: "quiet" },
      it.paused && [tag("warn", "paused"), " "],
      `${format.size(it.bytes)} waiting; ${format.number(it.sent_total)} came in, ${format.number(it.dropped_total)} dropped. `,
      limits.length > 0 ? `Limits: ${limits.join(", ")}. ` : "No limits. ",
      h("span", { key: "dead" }, dead && ["Dead letters go to ", dead, "."])),
    last && h("p", { class: last.state === "failed" && "bad" },
      `Redrive ${last.state}: ${format.number(last.moved)} of ${format.count(last.total, "message")} moved.`,
      last.state === "failed" && " The next has no queue to go back to; name a destination."),
    may("manage") && h("div", { class: "row" },
      action(it.paused ? "Resume" : "Pause", (queue) => actions.pause(queue, !it.paused)),
      action("Limits", actions.limit),
      last?.state === "running"
        ? action("Stop redrive", actions.stopRedrive)
        : action("Redrive", actions.redrive, it.available > 0),
      action("Purge", actions.purge, actions.total(it) > 0)),
  ];
}

function messages({ messages, next }) {
  const turn = (starts) => () => {
    open.starts = starts;
    refresh();
  };
  return [
    messages.length > 0 ? h("ol", {}, messages.map(message)) : h("p", { class: "empty" }, "No messages."),
    (next !== null || open.starts.length > 0) && h("div", { class: "bar pager" },
      h("small", { class: "quiet" }, `Page ${open.starts.length + 1}, oldest first`),
      button("Older", turn(open.starts.slice(0, -1)), open.starts.length > 0),
      button("Newer", turn([...open.starts, next]), next !== null)),
  ];
}

function message(it) {
  const [kind, text] = (it.shown ??= format.body(it));
  const notes = [
    format.time(it.stored_at_millis),
    it.from && `from ${it.from}`,
    it.queue !== open.name && `sent to ${it.queue}`,
    it.topic && `published to ${it.topic}`,
    it.attempts > 0 && `delivered ${format.count(it.attempts, "time")}`,
    format.size(it.body_bytes),
    it.body_bytes > BODY_BYTES_SHOWN && `the first ${format.size(BODY_BYTES_SHOWN)} shown`,
  ];
  const holder = it.holder ? `by ${it.holder.user ?? "the client"} at ${it.holder.address} ` : "";
  const header = ([name, value]) => [h("dt", {}, format.visible(name)), h("dd", {}, format.visible(value))];
  return h("li", { key: it.position, class: "message" },
    h("div", { class: "row" },
      tag(it.state, STATES[it.state]),
      it.until_millis !== null && h("small", {}, `${holder}until ${format.time(it.until_millis)}`),
      it.handle && may("receive") && action("Give back", (queue) => actions.giveBack(queue, it))),
    h("small", { class: "quiet" }, format.visible(notes.filter(Boolean).join(" · "))),
    h("dl", { class: "headers" }, [["id", it.id], ...it.headers].map(header)),
    text !== "" && h("pre", { class: kind, tabindex: 0 }, text));
}

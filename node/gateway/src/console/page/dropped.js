// @ts-check
// The queues that keep dropped messages, and those messages in the open queue, which an idle timeout may have deleted.

import { discardDropped, restoreDropped } from "./actions.js";
import { call, pathOf, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { BODY_BYTES_SHOWN, cause, headersAndBody, preview, sizeFact } from "./message.js";
import { button, fact, failure, pager, queueLink, readPage, report, tag } from "./parts.js";
import { route } from "./route.js";

const PAGE = 20;
const PAUSE = 2000;
/** The cluster reads whole bodies, so a page of large messages is refreshed less often. */
const BYTES_PER_MILLISECOND = 100;
const CAUSES = ["max_deliveries", "rejected", "size_limit", "max_age", "ttl", "idle_queue", "missed", "cancelled"];

/** @typedef {{ leader: number | null, may: string[], selected?: { may: Right[] } | null }} State */

/**
 * @typedef {object} View
 * @property {string} name The open queue; empty if there is none.
 * @property {string[]} starts Where each page up to the shown one begins.
 * @property {Set<string>} opened The places of the rows that are open.
 * @property {boolean} [isOpen]
 * @property {boolean} [isDenied] Whether the cluster has denied the listing, which is then not repeated.
 * @property {string} [cause]
 * @property {DroppedPage} [page]
 * @property {Error} [error]
 */

/** @type {State} */
let state = { leader: null, may: [] };
/** @type {View} */
let view = { name: "", starts: [], opened: new Set() };

/** The permissions on a deleted queue are not known here. The cluster checks them anyway. */
const may = (/** @type {Right} */ right) => state.selected?.may.includes(right) ?? !view.isDenied;

const refreshQueues = poll(
  async () => (state.leader !== null && state.may.includes("observe") ? call("GET", "/dropped") : undefined),
  (/** @type {DroppedStatus=} */ status) => {
    const unlisted = status?.queues.reduce((rest, it) => rest - it.kept, status.kept) ?? 0;
    render($("dropped-queues"), status && status.kept > 0 && h("details", {},
      h("summary", {}, `${format.count(status.kept, "dropped message")} can be restored`),
      h("ul", {}, status.queues.map((it) => h("li", { key: it.queue }, queueLink(it.queue), `: ${format.number(it.kept)}`)),
        unlisted > 0 && h("li", { key: "" }, `and ${format.number(unlisted)} more in other queues`))));
    return PAUSE;
  });

const refresh = poll(load, (/** @type {DroppedPage=} */ page, /** @type {(Error & { code?: string })=} */ error) => {
  view.isDenied ||= error?.code === "permission_denied";
  Object.assign(view, { page: error ? view.page : page, error });
  if (!view.page?.kept) Object.assign(view, { isOpen: false, starts: [], cause: undefined });
  draw();
  return PAUSE + (page?.messages ?? []).reduce((sum, it) => sum + it.body_bytes, 0) / BYTES_PER_MILLISECOND;
});

async function load() {
  if (!view.name || state.leader === null || !may("browse")) return undefined;
  const query = { max: view.isOpen ? PAGE : 1, body_max: BODY_BYTES_SHOWN, cause: view.cause };
  return readPage(view.starts, (/** @type {string=} */ after) => call("GET", `${pathOf(view.name)}/dropped`, { query: { ...query, after } }));
}

/** @param {State} next */
export function showDropped(next) {
  const [name, isNewLeader] = [route().queue ?? "", state.leader !== next.leader];
  const isNewQueue = name !== view.name;
  state = next;
  if (isNewQueue) view = { name, starts: [], opened: new Set() };
  if (isNewLeader) refreshQueues();
  if (isNewLeader || isNewQueue) refresh();
  draw();
}

/** @param {Partial<View>} changes */
function change(changes) {
  Object.assign(view, changes);
  draw();
  refresh();
}

function draw() {
  const { page, error, isOpen } = view;
  const ontoggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => change({ isOpen: target.open });
  render($("dropped"), page && page.kept > 0 && h("details", { ontoggle },
    h("summary", {}, format.count(page.kept, "dropped message")),
    error && failure(error),
    isOpen && list(page)));
}

/** @param {DroppedPage} page */
function list(page) {
  const [{ messages }, { cause }] = [page, view];
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) => change({ cause: target.value, starts: [] });
  return [
    h("div", { class: "row" },
      h("select", { "aria-label": "Cause", onchange },
        ["", ...CAUSES].map((value) => h("option", { value, selected: value === cause && "" }, value || "any cause"))),
      buttons("all", { cause })),
    messages.length > 0 ? h("ol", {}, messages.map(row)) : h("p", { class: "empty" }, "None matches."),
    pager(page, (/** @type {string[]} */ starts) => change({ starts }), ["Earlier drops", "Later drops"], ", oldest first"),
  ];
}

/** @param {Dropped} it */
function row(it) {
  const isOpen = view.opened.has(it.place);
  const ontoggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => {
    view.opened[target.open ? "add" : "delete"](it.place);
    draw();
  };
  return h("li", { key: it.place, class: "message" },
    h("details", { ontoggle, open: isOpen && "" },
      h("summary", {},
        tag("warn", it.cause),
        preview(it),
        h("small", { class: "quiet" }, format.timeOrDay(it.dropped_at_millis)),
        it.last_error && h("small", { class: "cause warn" }, cause(it.last_error))),
      isOpen && h("div", { class: "details" },
        h("dl", { class: "fields" },
          fact("Id", it.id),
          fact("Dropped", format.time(it.dropped_at_millis)),
          it.last_error && fact("Last error", cause(it.last_error)),
          it.from !== "" && fact("From", format.visible(it.from)),
          fact("Delivered", format.count(it.attempts, "time")),
          sizeFact(it)),
        headersAndBody(it),
        h("div", { class: "row" }, buttons("message", { place: it.place, cause: it.cause === "cancelled" && it.cause })))));
}

/**
 * @param {string} object What follows the verb in the labels.
 * @param {object} filter
 */
const buttons = (object, filter) => may("manage") &&
  Object.entries({ Restore: restoreDropped, Discard: discardDropped }).map(([verb, act]) => button(`${verb} ${object}`, async () => {
    const outcome = await act(view.name, filter).catch((error) => error);
    if (outcome) report($("done"), outcome);
    await Promise.all([refresh(), refreshQueues()]);
    if (document.activeElement === document.body) $("queue-name")?.focus({ preventScroll: true });
  }));

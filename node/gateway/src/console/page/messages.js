// @ts-check
// The messages of the open queue: a page of them, or the matches of a search. They are read and never taken.

import { call, pathOf, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { BODY_BYTES_SHOWN, messageRow } from "./message.js";
import { button, failure, pager, readPage } from "./parts.js";
import { Search } from "./search.js";

const PAGE = { max: 20, body_max: BODY_BYTES_SHOWN };
const PAUSE = 1000;
/** The cluster reads whole bodies, so a page of large messages is refreshed less often. */
const BYTES_PER_MILLISECOND = 100;

/**
 * @typedef {object} View
 * @property {string[]} starts Where each page up to the shown one begins.
 * @property {Set<string>} opened The positions of the rows that are open.
 * @property {MessagePage} [page]
 * @property {Error} [error]
 * @property {Search} [search]
 */

/** @type {OpenQueue | undefined} */
let queue;
/** @type {View} */
let view = { starts: [], opened: new Set() };

export const refreshMessages = poll(load, (/** @type {MessagePage=} */ page, /** @type {Error=} */ error) => {
  Object.assign(view, { page: page ?? view.page, error });
  draw();
  return PAUSE + (page?.messages ?? []).reduce((sum, it) => sum + it.body_bytes, 0) / BYTES_PER_MILLISECOND;
});

async function load() {
  if (!queue?.may("browse") || view.search) return undefined;
  const [path, query] = [`${pathOf(queue.name)}/messages`, { ...PAGE, stale: queue.isStale }];
  return readPage(view.starts, (/** @type {string=} */ after) => call("GET", path, { query: { ...query, after } }));
}

/** @param {OpenQueue} [next] The open queue, if there is one. */
export function showMessages(next) {
  const before = queue;
  queue = next;
  if (next?.name !== before?.name) {
    view.search?.stop();
    view = { starts: [], opened: new Set() };
    render($("messages"));
  }
  if (next?.name !== before?.name || next?.isStale !== before?.isStale) refreshMessages();
  draw();
}

/** @param {string} text What to search for; if it is empty, the pages return. */
function find(text) {
  view.search?.stop();
  view.search = text === "" ? undefined : new Search(text, PAGE, draw);
  view.opened.clear();
  if (queue) view.search?.resume(queue);
  refreshMessages();
}

function draw() {
  if (!queue) return render($("messages"));
  const { page, search, error } = view;
  const mayBrowse = queue.may("browse");
  render($("messages"),
    h("div", { class: "bar" }, h("h3", {}, "Messages"), mayBrowse && searchForm()),
    error && failure(error),
    !mayBrowse ? h("p", { class: "empty" }, "You may not browse this queue.")
      : search ? matches(search, queue) : page && pages(page, queue));
}

function searchForm() {
  const onsubmit = (/** @type {SubmitEvent & { target: HTMLFormElement }} */ event) => {
    event.preventDefault();
    find(String(new FormData(event.target).get("text")));
  };
  const oninput = (/** @type {{ target: HTMLInputElement }} */ { target }) => target.value === "" && find("");
  return h("form", { id: "find", role: "search", onsubmit },
    h("input", {
      name: "text", type: "search", "aria-label": "Search messages", placeholder: "Text or id", maxlength: 256,
      autocomplete: "off", autocapitalize: "off", spellcheck: "false", oninput,
    }),
    h("button", {}, "Search"));
}

/**
 * @param {Message[]} messages
 * @param {OpenQueue} queue
 */
const rows = (messages, queue) => h("ol", { key: "rows" }, messages.map((it) => messageRow(it, queue, {
  isOpen: view.opened.has(it.position),
  onToggle(isOpen) {
    view.opened[isOpen ? "add" : "delete"](it.position);
    draw();
  },
  onChange: async () => view.search?.reread(queue, it),
})));

/**
 * @param {MessagePage} page
 * @param {OpenQueue} queue
 */
function pages(page, queue) {
  const turn = (/** @type {string[]} */ starts) => {
    view.starts = starts;
    refreshMessages();
  };
  return [
    page.messages.length > 0 ? rows(page.messages, queue) : h("p", { class: "empty" }, "No messages."),
    pager(page, turn, ["Older", "Newer"], ", oldest first"),
  ];
}

/**
 * @param {Search} search
 * @param {OpenQueue} queue
 */
function matches(search, queue) {
  const { scanned, isRunning, isComplete, error } = search;
  const [found, total] = [search.skipped + search.matches.length, Math.max(scanned, queue.total)];
  const among = isComplete ? `all ${format.count(scanned, "message")}` : `${format.number(scanned)} of ${format.count(total, "message")}`;
  const shown = search.skipped > 0 && search.matches.length > 0 && `; the last ${search.matches.length} shown`;
  return [
    h("div", { key: "progress", class: "bar progress" },
      h("small", { role: "status", "aria-busy": String(isRunning) },
        `${found === 1 ? "1 match" : `${format.number(found)} matches`} in ${among}`, shown),
      !isComplete && h("progress", { value: scanned, max: total, "aria-label": "Messages searched" }),
      isRunning
        ? button("Stop", () => search.stop())
        : button(search.isFull ? "Next matches" : "Search on", () => search.resume(queue), !isComplete)),
    error && failure(error),
    rows(search.matches, queue),
  ];
}

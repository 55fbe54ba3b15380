// @ts-check
// The jobs of the open queue: a list by state, a search by id or key, and each job's attempts and result.

import { cancelJob } from "./actions.js";
import { call, pathOf, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { BODY_BYTES_SHOWN, cause, headersAndBody, preview, sizeFact } from "./message.js";
import { button, fact, failure, pager, queueLink, readPage, report, tag } from "./parts.js";
import { route } from "./route.js";

const PAGE = 20;
const PAUSE = 2000;
/** The cluster reads whole bodies, so a page of large jobs is refreshed less often. */
const BYTES_PER_MILLISECOND = 100;
/** @type {Record<string, string>} */
const TAG_OF_STATE = { waiting: "", delayed: "delayed", running: "leased", completed: "", failed: "now", cancelled: "warn" };
const ID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/** @typedef {{ leader: number | null, selected?: { may: Right[] } | null }} State */

/**
 * @typedef {object} View
 * @property {string} name The open queue; empty if there is none.
 * @property {string[]} starts Where each page up to the shown one begins.
 * @property {Set<string>} opened The positions of the rows that are open.
 * @property {boolean} [isOpen]
 * @property {boolean} [hasJobs] Whether any job has been seen.
 * @property {string} [state]
 * @property {string} [search]
 * @property {JobPage} [page]
 * @property {Error} [error]
 */

/** @type {State} */
let state = { leader: null };
/** @type {View} */
let view = { name: "", starts: [], opened: new Set() };

const may = (/** @type {Right} */ right) => state.selected?.may.includes(right) ?? false;

const refresh = poll(load, (/** @type {JobPage=} */ page, /** @type {Error=} */ error) => {
  Object.assign(view, { page: error ? view.page : page, error });
  view.hasJobs = Boolean(view.page?.jobs.length) || (view.hasJobs && view.isOpen);
  draw();
  return PAUSE + (page?.jobs ?? []).reduce((sum, it) => sum + it.body_bytes + (it.result_bytes ?? 0), 0) / BYTES_PER_MILLISECOND;
});

async function load() {
  if (!view.name || state.leader === null || !may("browse")) return undefined;
  const path = `${pathOf(view.name)}/jobs`;
  if (!view.isOpen) return readPage([], () => call("GET", path, { query: { max: 1, body_max: "0" } }));
  if (view.search) return { jobs: await find(view.search), starts: [], next: null };
  const query = { max: PAGE, body_max: BODY_BYTES_SHOWN, state: view.state };
  return readPage(view.starts, (/** @type {string=} */ after) => call("GET", path, { query: { ...query, after } }));
}

/**
 * The job with this id, and the one with this key.
 * @param {string} text
 */
async function find(text) {
  const read = (/** @type {string} */ by) => call("GET", pathOf(view.name) + pathOf(text, "jobs"), { query: { by, body_max: BODY_BYTES_SHOWN } })
    .catch((error) => (error.status === 404 ? [] : Promise.reject(error)));
  /** @type {Job[]} */
  const found = (await Promise.all((ID.test(text) ? ["id", "key"] : ["key"]).map(read))).flat();
  return found.filter((it, at) => at === 0 || it.position !== found[0].position);
}

/** @param {State} next */
export function showJobs(next) {
  const name = route().queue ?? "";
  const isOutdated = name !== view.name || state.leader !== next.leader || !state.selected !== !next.selected;
  state = next;
  if (name !== view.name) view = { name, starts: [], opened: new Set() };
  if (isOutdated) refresh();
  draw();
}

/** @param {Partial<View>} changes */
function change(changes) {
  Object.assign(view, changes);
  refresh();
}

function draw() {
  const { page, error, isOpen, hasJobs } = view;
  const ontoggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => {
    change({ isOpen: target.open, page: undefined, state: undefined, search: undefined, starts: [] });
    draw();
  };
  render($("jobs"), hasJobs && h("details", { key: view.name, ontoggle },
    h("summary", {}, "Jobs"),
    isOpen && [filters(), error && failure(error), page && list(page)]));
}

function filters() {
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) => change({ state: target.value, starts: [] });
  const oninput = (/** @type {{ target: HTMLInputElement }} */ { target }) => change({ search: target.value.trim(), starts: [] });
  return h("div", { key: "filters", class: "row" },
    h("select", { "aria-label": "State", disabled: Boolean(view.search) && "", onchange },
      ["", ...Object.keys(TAG_OF_STATE)].map((value) => h("option", { value }, value || "any state"))),
    h("input", { type: "search", "aria-label": "Find a job", placeholder: "Id or key", autocapitalize: "off", spellcheck: "false", oninput }));
}

/** @param {JobPage} page */
const list = (page) => [
  page.jobs.length > 0 ? h("ol", {}, page.jobs.map(row)) : h("p", { class: "empty" }, "None matches. A record lasts for a limited time."),
  pager(page, (/** @type {string[]} */ starts) => change({ starts }), ["Newer jobs", "Older jobs"], ", newest first"),
];

/** @param {Job} it */
function row(it) {
  const isOpen = view.opened.has(it.position);
  const ontoggle = (/** @type {{ target: HTMLDetailsElement }} */ { target }) => {
    view.opened[target.open ? "add" : "delete"](it.position);
    draw();
  };
  const progress = it.state === "running" && it.progress;
  return h("li", { key: it.position, class: "message" },
    h("details", { ontoggle, open: isOpen && "" },
      h("summary", {},
        tag(TAG_OF_STATE[it.state], it.cancelling ? "cancelling" : it.state),
        it.key || it.task ? h("span", { class: "preview" }, format.visible([it.task, it.key].filter(Boolean).join(": "))) : preview(it),
        h("small", { class: "quiet" }, format.timeOrDay(it.stored_at_millis)),
        progress ? h("small", { class: "cause" }, format.visible(progress))
          : it.state !== "cancelled" && Boolean(it.error ?? it.cause) && h("small", { class: "cause warn" }, format.visible(it.error ?? it.cause ?? ""))),
      isOpen && details(it)));
}

/** @param {Job} it */
function details(it) {
  const canCancel = it.finished_at_millis === null && !it.cancelling && (may("manage") || may("send"));
  return h("div", { class: "details" },
    h("dl", { class: "fields" },
      fact("Id", it.id),
      fact("Stored", format.time(it.stored_at_millis)),
      it.history.map((attempt) => fact(`Attempt ${attempt.attempt}`, describe(attempt))),
      it.progress ? fact("Progress", format.visible(it.progress)) : false,
      it.finished_at_millis !== null && fact(format.capital(it.state), format.time(it.finished_at_millis)),
      it.cause !== null && fact("Cause", it.cause),
      it.held_by !== null && fact("Now in", queueLink(it.held_by)),
      it.result_omitted !== null && fact("No result", format.visible(it.result_omitted)),
      sizeFact(it)),
    headersAndBody(it),
    it.result_bytes !== null && result({ ...it, headers: [], body: it.result, body_base64: it.result_base64, body_bytes: it.result_bytes }),
    canCancel && h("div", { class: "row" }, button("Cancel job", () => cancel(it))));
}

/** @param {Contents} it */
const result = (it) => h("div", { class: "result" }, h("dl", { class: "fields" }, sizeFact(it, "Result")), headersAndBody(it));

/** @param {Attempt} it */
function describe(it) {
  const start = `${format.time(it.started_at_millis)}${it.worker ? ` on ${format.visible(it.worker)}` : ""}`;
  if (it.ended_at_millis === null || it.outcome === null) return `${start}, running`;
  const end = it.outcome === "completed" ? "Completed" : cause({ cause: it.outcome, reason: it.error });
  return `${start}, for ${format.span(it.ended_at_millis - it.started_at_millis)}. ${end}`;
}

/** @param {Job} it */
async function cancel(it) {
  const outcome = await cancelJob(view.name, it).catch((error) => error);
  if (outcome) report($("done"), outcome);
  await refresh();
  if (document.activeElement === document.body) $("queue-name")?.focus({ preventScroll: true });
}

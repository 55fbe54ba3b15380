// @ts-check
// The tenants of the open queue: their backlogs, their own limits, and what holds them back.

import { call, pathOf } from "./api.js";
import { confirm, field } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { prose, tag } from "./parts.js";

/** The most that are listed. */
const TENANTS_MAX = 100;
/** Rows beyond these are folded away, so that the messages stay within reach. */
const ROWS_UNFOLDED = 5;

/** @type {Record<string, string>} */
const HOLDS = {
  snooze: "queue snoozed",
  concurrency: "queue’s concurrency",
  rate: "queue’s rate",
  tenant_snooze: "snoozed",
  tenant_concurrency: "tenant’s concurrency",
  tenant_rate: "tenant’s rate",
  tenant_pause: "paused",
};

/**
 * Resolves to nothing if the cluster is too old for tenants.
 * @param {string} queue
 * @returns {Promise<Tenants | undefined>}
 */
export const readTenants = (queue) => call("GET", `${pathOf(queue)}/tenants`, { query: { max: TENANTS_MAX } })
  .catch((error) => (error.code === "unsupported" || error.status === 404 ? undefined : Promise.reject(error)));

/** @param {HeldBack} it */
function holdTag({ by, until_millis }) {
  const end = until_millis === null ? "" : `${by.endsWith("rate") ? ", done by" : " until"} ${format.time(until_millis)}`;
  return tag("warn", HOLDS[by] + end);
}

/** @type {(queue: string, it: Tenant) => Promise<string | undefined>} */
const changeLimits = (queue, it) => confirm({
  question: `Change the limits of the tenant “${format.name(it.tenant)}”?`,
  consequence: "They replace the queue’s limits for tenants, which apply where a field is empty. A concurrency of 0 pauses the tenant.",
  fields: [
    field("concurrency", "Concurrency", it.concurrency?.toString(), { inputmode: "numeric", pattern: "\\s*\\d*\\s*" }),
    field("rate", "Rate", it.rate, { placeholder: "like 10/s" }),
  ],
  verb: "Change",
  async perform({ concurrency, rate }) {
    const typed = { concurrency: concurrency.trim() ? Number(concurrency) : null, rate: rate.trim() || null };
    const changed = Object.entries(typed).filter(([name, value]) => value !== it[/** @type {keyof Tenant} */ (name)]);
    await call("PATCH", pathOf(queue) + pathOf(it.tenant, "tenants"), { body: Object.fromEntries(changed) });
    return "changed the tenant’s limits";
  },
});

/** @type {(queue: string, tenant?: string) => Promise<string | undefined>} */
const wake = (queue, tenant) => confirm({
  question: `End the snooze of “${format.name(tenant ?? queue)}”?`,
  consequence: "Deliveries start again. The messages that were snoozed themselves keep their delays.",
  verb: "Wake",
  perform: () => call("POST", `${pathOf(queue)}/wake`, { query: { tenant } }).then(() => "ended the snooze"),
});

/** @typedef {Pick<OpenQueue, "name" | "may" | "action">} Context */

/**
 * What holds back the whole queue.
 * @param {HeldBack | null} held
 * @param {Context} queue
 */
export const queueHold = (held, { name, may, action }) => held !== null && !held.by.startsWith("tenant_") &&
  h("div", { key: "hold", id: "hold", class: "row" },
    h("span", { class: "quiet" }, `${format.count(held.messages, "message")} held back:`),
    holdTag(held),
    held.by === "snooze" && may("manage") && action("Wake queue", () => wake(name)));

/** @type {(it: Tenant, queue: Context) => unknown} */
function row(it, { name, may, action }) {
  const counts = `${format.number(it.available)} available, ${format.number(it.leased)} leased, ${format.number(it.delayed)} delayed`;
  const limits = [it.concurrency ? `${format.number(it.concurrency)} at once` : "", it.rate].filter(Boolean).join(", ");
  return h("li", { key: it.tenant, class: "row" },
    h("strong", {}, format.name(it.tenant)),
    h("small", { class: "quiet" }, counts, limits !== "" && `; at most ${limits}`),
    it.held_back && holdTag(it.held_back),
    may("manage") && [
      action("Limits", () => changeLimits(name, it)),
      it.held_back?.by === "tenant_snooze" && action("Wake", () => wake(name, it.tenant)),
    ]);
}

/**
 * @param {Tenants} page
 * @param {Context} queue
 */
export function tenantList({ tenants, next }, queue) {
  const rows = tenants.map((it) => row(it, queue));
  return rows.length > 0 && h("div", { id: "tenants", key: "tenants" },
    h("h3", {}, "Tenants"),
    h("ul", {}, rows.slice(0, ROWS_UNFOLDED)),
    rows.length > ROWS_UNFOLDED && h("details", {},
      h("summary", {}, `${rows.length - ROWS_UNFOLDED}${next === null ? "" : "+"} more`),
      h("ul", {}, rows.slice(ROWS_UNFOLDED)),
      next !== null && h("p", { class: "quiet" }, prose(`These are the first ${rows.length}; \`posthaste tenant list\` shows all.`))));
}

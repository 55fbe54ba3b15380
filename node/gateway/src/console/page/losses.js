// @ts-check
// What a change would destroy, in words for its dialog.

import { call, pathOf } from "./api.js";
import * as format from "./format.js";

/** Counting reads each match, so it ends after this many requests. */
const REQUESTS_MAX = 8;
const PAGE = 256;
const DROPPING_LIMITS = ["max_age", "max_bytes", "max_messages", "overflow"];

/** @param {Described} queue */
export const total = (queue) => queue.available + queue.leased + queue.delayed;

/** @param {Error & { status?: number }} error */
const unlessDenied = (error) => (error.status === 403 ? undefined : Promise.reject(error));

/**
 * The dropped messages of a queue that match a filter, such as "3 dropped messages". Empty if there are none.
 * @param {string} queue
 * @param {object} filter
 */
export async function dropped(queue, filter = {}) {
  const isAll = !Object.values(filter).some(Boolean);
  let [count, after] = [0, ""];
  for (let left = REQUESTS_MAX; ; left--) {
    const query = { ...filter, after, max: isAll ? 1 : PAGE, body_max: "0" };
    /** @type {DroppedPage | undefined} */
    const page = await call("GET", `${pathOf(queue)}/dropped`, { query }).catch(unlessDenied);
    if (!page) return "any dropped messages";
    count = isAll ? page.kept : count + page.messages.length;
    if (isAll || page.next === null) return count > 0 ? format.count(count, "dropped message") : "";
    if (left === 1) return `between ${format.number(count)} and ${format.count(page.kept, "dropped message")}`;
    after = page.next;
  }
}

/**
 * What a purge destroys.
 * @param {Described} queue
 */
export const ofPurge = async (queue) => [format.count(total(queue), "message"), await dropped(queue.queue), records(queue)].filter(Boolean);

/** @param {Described} queue */
export const records = ({ completed_jobs: it }) => (it?.kept > 0 ? format.count(it.kept, "job record") : "");

/**
 * What a deletion destroys, apart from settings and subscriptions.
 * @param {Described} queue
 */
export async function ofDeletion(queue) {
  /** @type {[string[], Schedules]} */
  const [messages, { schedules, next }] = await Promise.all([ofPurge(queue), call("GET", `${pathOf(queue.queue)}/schedules`)]);
  return schedules.length > 0 ? [...messages, `${next ? "more than " : ""}${format.count(schedules.length, "schedule")}`] : messages;
}

/**
 * What these settings would destroy for good, as a sentence.
 * @param {Described} queue
 * @param {Record<string, unknown>} changes
 */
export async function ofSettings(queue, changes) {
  const [changesRetention, changesLimits] = ["keep_dropped" in changes, DROPPING_LIMITS.some((it) => it in changes)];
  // Without a retention of their own, records are kept no longer than dropped messages.
  const mayLoseRecords = records(queue) && ("keep_finished" in changes || (changesRetention && queue.keep_finished_ms === null));
  if (!changesRetention && !changesLimits && !mayLoseRecords) return undefined;
  const own = changesRetention ? changes.keep_dropped : queue.keep_dropped_ms !== null && `${queue.keep_dropped_ms}ms`;
  // If the cluster's default is not known, it may be zero.
  const keep = String(own || `${(await call("GET", "/dropped").catch(unlessDenied))?.keep_dropped_ms ?? 0}ms`);
  const mayKeepNone = !/[1-9]/.test(keep);
  const losses = [
    changesLimits && mayKeepNone && total(queue) > 0 && `up to ${format.count(total(queue), "message")}`,
    changesRetention && await dropped(queue.queue, { until: !mayKeepNone && keep }).catch((error) => {
      // The change itself names the setting whose value is wrong.
      if (error.status !== 400) throw error;
    }),
    mayLoseRecords && `whichever of ${records(queue)} are older than the new retention`,
  ].filter(Boolean);
  return losses.length > 0 ? `this destroys ${format.list(losses)}, which cannot be undone` : undefined;
}

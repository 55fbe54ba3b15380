// @ts-check
// The schedules of the open queue.

import * as actions from "./actions.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { prose, tag } from "./parts.js";

/** @param {Schedule} it */
const progress = (it) => [
  it.next_tick_millis !== null && `next at ${format.timeWithZone(it.next_tick_millis)}; `,
  `${format.number(it.sent_total)} sent`,
  it.skipped_total > 0 && `, at least ${format.number(it.skipped_total)} skipped`,
];

/**
 * @param {Schedules} page
 * @param {Pick<OpenQueue, "may" | "action">} queue
 */
export const scheduleList = ({ schedules, next }, { may, action }) => schedules.length > 0 &&
  h("div", { id: "schedules", key: "schedules" },
    h("h3", {}, "Schedules"),
    h("ul", {}, schedules.map((it) => h("li", { key: it.name },
      h("div", { class: "row" },
        h("strong", {}, format.visible(it.name)),
        h("code", {}, it.cron),
        h("span", {}, it.tz),
        it.paused && tag("warn", "paused"),
        h("small", { class: "quiet" }, progress(it))),
      it.blocked_by && h("p", { class: "bad" }, prose(`Blocked: ${it.blocked_by}.`)),
      may("manage") && h("div", { class: "row" },
        action(it.paused ? "Resume schedule" : "Pause schedule", () => actions.pauseSchedule(it)),
        action("Delete schedule", () => actions.deleteSchedule(it)))))),
    next && h("p", { class: "quiet" }, prose(`These are the first ${schedules.length}; \`posthaste schedule list\` shows all.`)));

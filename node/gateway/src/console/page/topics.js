// The topics, below the queues: their counters, and the subscriptions of the one that is open.

import { call, pathOf, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { fact, failure, pager, prose, queueLink, readPage, tag } from "./parts.js";

const PAGE = 10;
const SUBSCRIPTIONS_SHOWN = 50;
const PAUSE = 2000;

/** How many topics there are, where each page up to the shown one begins, and the name of the open topic. */
const view = { count: 0, starts: [], open: null };

const refresh = poll(load, (page, error) => {
  $("topics").hidden = view.count === 0;
  render($("topics"),
    h("h2", {}, "Topics"),
    error && failure(error),
    page && h("ol", {}, page.topics.map(topic)),
    page && pager(page, (starts) => change({ starts }), ["Previous topics", "Next topics"], ` of ${format.count(view.count, "topic")}`));
  return PAUSE;
});

export function showTopics({ topic_count, leader }) {
  const count = leader === null ? 0 : topic_count;
  if (count !== view.count) change({ count });
}

function change(changes) {
  Object.assign(view, changes);
  refresh();
}

async function load() {
  if (view.count === 0) return null;
  const { topics, ...page } = await readPage(view.starts, (after) => call("GET", "/topics", { query: { after, max: PAGE } }));
  const described = await Promise.allSettled(topics.map(async (it) => {
    const path = pathOf(it.topic, "topics");
    const query = { max: SUBSCRIPTIONS_SHOWN };
    const listed = it.topic === view.open && await call("GET", `${path}/subscriptions`, { query });
    return { ...await call("GET", path), listed: listed.subscriptions };
  }));
  return { ...page, topics: described.map(({ value }, at) => value ?? topics[at]) };
}

function topic(it) {
  const isOpen = it.topic === view.open;
  const onclick = () => change({ open: isOpen ? null : it.topic });
  const fullest = it.fullest_queue?.messages > 0 && it.fullest_queue;
  return h("li", { key: it.topic, class: "topic" },
    h("div", { class: "bar" },
      h("h3", {}, format.name(it.topic)),
      h("button", { type: "button", "aria-expanded": String(isOpen), onclick }, format.count(it.subscriptions, "subscription"))),
    h("dl", { class: "figures" },
      fact("Published", format.short(it.published_total)),
      fact("Copies", format.short(it.copies_total)),
      fact("Missed", format.short(it.missed_total), it.missed_total > 0 && "warn"),
      fact("Retained", format.short(it.retained)),
      fact("Fullest queue", fullest ? [queueLink(fullest.queue), ` ${format.short(fullest.messages)}`] : "–", "fullest")),
    it.listed && h("ul", {}, it.listed.map(subscription), it.subscriptions > it.listed.length &&
      h("li", { class: "quiet" }, prose("`posthaste topic show` lists the others."))));
}

function subscription(it) {
  const takes = [it.match, it.where.join(it.any ? " or " : " and "), it.filter].filter(Boolean);
  return h("li", { key: it.id },
    it.queue ? queueLink(it.queue) : `topic ${format.visible(it.to_topic)}`,
    " takes ",
    takes.length > 0 ? h("code", {}, format.visible(takes.join(", "))) : "everything",
    h("small", { class: "quiet" }, ` · ${format.number(it.copies_total)} copied, ${format.number(it.missed_total)} missed `),
    it.replayed_to !== null && tag("", "replaying"));
}

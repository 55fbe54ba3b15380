// The table of queues. The node searches, sorts and pages it.

import { createQueue } from "./actions.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { button, fact, figures, flow, prose, report, tag } from "./parts.js";
import { go, linkTo, route } from "./route.js";

export const PAGE = 25;
const COLUMNS = {
  name: "Queue", available: "Available", leased: "Leased", delayed: "Delayed",
  oldest: "Oldest", dead_letters: "Dead", in: "In/s", out: "Out/s",
};

export async function createAndOpen() {
  const queue = await createQueue().catch((error) => report($("notice"), error));
  if (queue) location.hash = linkTo({ queue });
}

export function showQueues({ queues, now_millis, may, leader }) {
  $("create").hidden = !may.includes("create") || leader === null;
  const { rows, offset, matching, total, sampled_millis } = queues;
  if (sampled_millis === null) return render($("list"), h("p", { class: "empty" }, "Counting…"));
  const range = `${format.number(offset + 1)}–${format.number(offset + rows.length)} of ${format.number(matching)}`;
  const none = total > 0
    ? `None of ${format.count(total, "queue")} has this in its name.`
    : prose("No queues yet. `posthaste send orders 'one pair of boots'` creates one.");
  const dead = fact("Dead letters", format.short(queues.sum.dead_letters), queues.sum.dead_letters > 0 && "warn");
  render($("list"), figures(queues.sum, dead), rows.length === 0 ? h("p", { class: "empty" }, none) : [
    h("table", { "aria-label": "Queues" },
      h("thead", {}, h("tr", {}, Object.entries(COLUMNS).map(heading))),
      h("tbody", {}, rows.map((it) => row(it, now_millis)))),
    h("div", { class: "bar pager" },
      h("small", { class: "quiet" }, range, `, counted at ${format.time(sampled_millis)}`),
      matching > PAGE && [
        button("Previous", () => go({ offset: Math.max(0, offset - PAGE) }), offset > 0),
        button("Next", () => go({ offset: offset + PAGE }), offset + PAGE < matching),
      ]),
  ]);
}

function heading([column, title]) {
  const { sort = "name", reverse } = route();
  const direction = (column === "name") === !reverse ? "ascending" : "descending";
  return h("th", { scope: "col", class: column, "aria-sort": sort === column && direction },
    button(title, () => go({ sort: column, reverse: sort === column && !reverse, offset: 0 })));
}

function row(it, now) {
  const cell = (value, text = format.short(value)) => h("td", { class: !value && "quiet" }, text);
  const dead = it.dead_letters > 0 &&
    h("a", { class: "warn", href: linkTo({ queue: it.dead_letter }) }, format.short(it.dead_letters));
  return h("tr", { key: it.queue },
    h("th", { scope: "row" },
      h("a", { href: linkTo({ queue: it.queue }), "aria-current": it.queue === route().queue }, format.name(it.queue)),
      it.paused && [" ", tag("warn", "paused")],
      it.grouped && [" ", tag("", "grouped")]),
    cell(it.available),
    cell(it.leased),
    cell(it.delayed),
    cell(it.oldest_millis, it.oldest_millis ? format.age(now - it.oldest_millis) : "–"),
    cell(it.dead_letters, dead || (it.dead_letter === null ? "–" : "0")),
    ["in", "out"].map((way) => cell(it[`rate_${way}`], flow(it, way))));
}

// @ts-check
// The users and their rights, below the queues. Only administrators may list them.

import { call, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { button, fact, failure, prose, tag } from "./parts.js";

const PAGE = 10;
const PAUSE = 3000;
/** @type {[PatternRight | "certificates", string][]} */
const LISTS = [
  ["send", "Send to"], ["receive", "Receive from"], ["browse", "Browse"], ["manage", "Manage"],
  ["publish", "Publish to"], ["subscribe", "Subscribe to"], ["browse_topic", "Browse topics"],
  ["manage_topic", "Manage topics"], ["certificates", "Certificates"],
];

/** Whether the section is shown, and where each page up to the shown one begins. */
const view = { isShown: false, starts: /** @type {string[]} */ ([]) };

const load = async () => view.isShown ? call("GET", "/users", { query: { after: view.starts.at(-1), max: PAGE } }) : undefined;

const refresh = poll(load, (/** @type {UserPage=} */ page, /** @type {Error=} */ error) => {
  $("users")?.toggleAttribute("hidden", !view.isShown);
  render($("users"), h("h2", {}, "Users"), error && failure(error), page && list(page));
  return PAUSE;
});

/** @param {{ user: string | null, may: string[], leader: number | null }} state */
export function showUsers({ user, may, leader }) {
  const isShown = user !== null && may.includes("administer") && leader !== null;
  if (isShown !== view.isShown) change({ isShown });
}

/** @param {Partial<typeof view>} changes */
function change(changes) {
  Object.assign(view, changes);
  refresh();
}

/** @param {UserPage} page */
const list = ({ users, next }) => [
  users.length > 0 ? h("ol", {}, users.map(user))
    : h("p", { class: "quiet" }, prose("There are no users but the administrator. `posthaste user add NAME` makes one.")),
  (next !== null || view.starts.length > 0) && h("div", { class: "bar pager" },
    h("small", { class: "quiet" }, `Page ${view.starts.length + 1}`),
    button("Previous users", () => change({ starts: view.starts.slice(0, -1) }), view.starts.length > 0),
    button("Next users", () => change({ starts: [...view.starts, next ?? ""] }), next !== null)),
];

/** @param {User} it */
function user(it) {
  const lists = LISTS.filter(([name]) => it[name].length > 0);
  const patterns = (/** @type {string[]} */ all) => all.map((one) => [h("code", {}, format.visible(one)), " "]);
  return h("li", { key: it.user, class: "user" },
    h("div", { class: "row" },
      h("h3", {}, it.user),
      it.administer ? tag("warn", "administers") : it.observe ? tag("", "observes") : lists.length === 0 && tag("", "no permissions")),
    lists.length > 0 && h("dl", { class: "fields" }, lists.map(([name, label]) => fact(label, patterns(it[name])))));
}

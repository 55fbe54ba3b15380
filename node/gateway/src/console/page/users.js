// @ts-check
// The users and their rights, below the queues. Only administrators may list them.

import { call, poll } from "./api.js";
import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { fact, failure, pager, prose, readPage, tag } from "./parts.js";

const PAGE = 10;
const PAUSE = 3000;
/** @type {[PatternRight | "certificates", string][]} */
const LISTS = [
  ["send", "Send to"], ["receive", "Receive from"], ["browse", "Browse"], ["manage", "Manage"],
  ["publish", "Publish to"], ["subscribe", "Subscribe to"], ["browse_topic", "Browse topics"],
  ["manage_topic", "Manage topics"], ["read_key", "Read keys"], ["write_key", "Write keys"], ["certificates", "Certificates"],
];

/** Whether the section is shown, and where each page up to the shown one begins. */
const view = { isShown: false, starts: /** @type {string[]} */ ([]) };

const read = (/** @type {string=} */ after) => call("GET", "/users", { query: { after, max: PAGE } });
const load = async () => (view.isShown ? readPage(view.starts, read) : undefined);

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
const list = (page) => [
  page.users.length > 0 ? h("ol", {}, page.users.map(user)) : h("p", { class: "quiet" }, "There are no users but the administrator."),
  pager(page, (/** @type {string[]} */ starts) => change({ starts }), ["Previous users", "Next users"]),
  h("p", { key: "commands", class: "quiet" }, prose("`posthaste user add NAME` adds a user, and `posthaste user remove NAME` revokes one.")),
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

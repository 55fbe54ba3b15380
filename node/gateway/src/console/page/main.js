// The console: polls the node's state, hands it to the sections, and asks for a pass when the node does.

import { call, poll, token, updates } from "./api.js";
import { showFailure, showHealth, showNodes } from "./cluster.js";
import { $, render } from "./dom.js";
import { showDropped } from "./dropped.js";
import { showJobs } from "./jobs.js";
import { showQueue } from "./queue.js";
import { PAGE, createAndOpen, showQueues } from "./queues.js";
import { go, route } from "./route.js";
import { showTopics } from "./topics.js";
import { showUsers } from "./users.js";

const PAUSE = 1000;
const PAUSE_SIGNED_OUT = 60_000;
const PATIENCE = 4000;

let last;

const load = () => call("GET", "/console/state", { query: { ...route(), max: PAGE }, patience: PATIENCE });

const refresh = poll(load, (state, error) => {
  const needsPass = error?.status === 401;
  // A reload leaves nothing of what a withdrawn pass could see.
  if (needsPass && last) location.reload();
  last = state ?? last;
  $("sign-in").hidden = !needsPass;
  $("health").hidden = needsPass;
  $("board").hidden = needsPass || !last;
  $("board").classList.toggle("stale", !state);
  if (needsPass) {
    render($("refusal"), token.read() && "Authentication failed: invalid token. It may have been renewed or removed.");
    return PAUSE_SIGNED_OUT;
  }
  if (state) show(state);
  else showFailure(error, last);
  return PAUSE;
});

function show(state) {
  render($("source"), `cluster ${state.cluster.slice(0, 8)} · seen from node ${state.node}`, state.user && ` · ${state.user}`);
  $("sign-out").hidden = !token.read();
  showHealth(state);
  showNodes(state);
  showQueues(state);
  showTopics(state);
  showUsers(state);
  showQueue(state);
  showJobs(state);
  showDropped(state);
}

/** Takes a token, or the text of a pass. */
function signIn(text) {
  const [, digits] = text.match(/(?:^\s*|token\s*=\s*["'])([0-9a-f]{64})\b/i) ?? [];
  $("sign-in").reset();
  if (!digits) return render($("refusal"), "No token was found. A token has 64 hexadecimal digits.");
  token.keep(digits);
  refresh();
}

function follow() {
  const { search = "" } = route();
  if ($("search").value !== search) $("search").value = search;
  refresh();
}

$("sign-in").onsubmit = (event) => {
  event.preventDefault();
  signIn($("token").value);
};
$("pass-file").onchange = async ({ target }) => signIn(await target.files[0].text());
$("sign-out").onclick = () => {
  token.forget();
  location.reload();
};
$("freeze").onclick = ({ target }) => {
  updates.areFrozen = !updates.areFrozen;
  target.setAttribute("aria-pressed", updates.areFrozen);
};
$("search").oninput = ({ target }) => go({ search: target.value, offset: 0 });
$("create").onclick = createAndOpen;
$("close").onclick = () => go({ queue: null });

addEventListener("keydown", (event) => {
  if ($("confirm").open || event.target.matches("input")) return;
  if (event.key === "Escape") go({ queue: null });
  if (event.key === "/") {
    event.preventDefault();
    // In a narrow window an open queue hides the list of queues.
    ($("search").offsetParent ? $("search") : $("find")?.elements.text)?.focus();
  }
});
addEventListener("hashchange", follow);
follow();

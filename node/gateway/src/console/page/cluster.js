// The sentence at the top, the nodes, and their last hour.

import { $, h, render } from "./dom.js";
import * as format from "./format.js";
import { fact, prose, queueLink, tag } from "./parts.js";

const MINUTE = 60_000;
const EVENTS_SHOWN = 8;
const PHASES = { leads: "leads", follows: "follows", leaderless: "no leader", unreachable: "unreachable" };
const MARKS = { election: "◆", handover: "►" };

const since = (millis, isExact) => `since ${isExact ? "" : "at least "}${format.time(millis)}`;

const remedy = (it) => [
  it.urgency !== "later" && `, ${since(it.since_millis, it.is_since_exact)}`,
  prose(`. ${format.capital(it.remedy)}.`),
  it.queue !== null && [" Open ", queueLink(it.queue), "."],
];

const finding = (it) => h("li", {}, tag(it.urgency, `mend ${it.urgency}`), " ", prose(format.capital(it.finding)), remedy(it));

/** Folds findings that differ only in their queue. The node reports a bounded number of each kind. */
function fold(findings) {
  const [{ urgency, group }] = findings;
  const count = new Set(findings.map((it) => it.queue)).size;
  return count === 1 ? findings.map(finding) : h("li", { key: group }, h("details", {},
    h("summary", {}, tag(urgency, `mend ${urgency}`), ` At least ${count} queues ${group}.`),
    h("ul", {}, findings.map(finding))));
}

function say(urgency, headline, rest, findings = []) {
  $("health").className = urgency;
  document.title = urgency === "well" ? "Posthaste" : `⚠ ${headline} · Posthaste`;
  render($("sentence"), h("strong", {}, prose(headline)), rest);
  render($("findings"), [...Map.groupBy(findings, (it) => it.group ?? it).values()].map(fold));
}

export function showHealth({ findings, sentence, leader }) {
  const [first, ...others] = findings;
  if (!first || first.urgency === "later") return say("well", `${sentence}.`, null, findings);
  say(first.urgency, sentence, [remedy(first), leader !== null && ` Node ${leader} is the leader.`], others);
}

/** Says that the page's own node has failed. `state` is its last answer, if there was one. */
export function showFailure(error, state) {
  if (error.status || !state) return say("now", `${format.capital(error.message)}.`);
  const others = state.nodes.filter((it) => it.node !== state.node && /^https?:\/\//.test(it.console));
  say("now", `Node ${state.node}, which serves this page, does not answer.`, [
    ` This is its last known state, from ${format.time(state.now_millis)}. `,
    prose("`posthaste doctor` asks the others."),
    others.map((it) => [" ", h("a", { href: `${it.console}/${location.hash}` }, `Open node ${it.node}`), "."]),
  ]);
}

export function showNodes(state) {
  // A young node has less than an hour to show.
  const known = state.now_millis - state.history_since_millis;
  const length = MINUTE * ([1, 5, 15].find((minutes) => known <= minutes * MINUTE) ?? 60);
  render($("cluster"),
    h("div", { class: "bar" }, h("h2", {}, "Nodes"), h("small", { class: "quiet" }, `term ${state.term}`)),
    h("ul", {}, state.nodes.map((it) => node(it, state, length))),
    h("div", { "aria-hidden": true },
      h("small", { class: "bar quiet" }, h("span", {}, `${format.span(length)} ago`), "now"),
      h("p", { class: "row legend" },
        Object.entries(PHASES).map(([phase, name]) => h("span", { class: phase }, name)),
        h("span", {}, `${MARKS.election} election`),
        h("span", {}, `${MARKS.handover} hand-over`))),
    h("h3", {}, `The last hour, as node ${state.node} saw it`),
    events(state.events.toReversed()));
}

function node(it, state, length) {
  const leads = it.node === state.leader;
  return h("li", { key: it.node, class: "node" },
    h("div", { class: "row" },
      h("h3", {}, `Node ${it.node}`),
      tag(it.role, leads ? `leads ${since(state.leader_since_millis, state.is_leader_since_exact)}` : it.role),
      h("small", { class: "quiet" }, it.address)),
    it.status && facts(it),
    strip(it, state, length));
}

function facts({ status, clock }) {
  const micros = (value) => format.span(Math.abs(value) / 1000);
  const offset = clock && `${clock.ahead_micros <= -50 ? "−" : "+"}${micros(clock.ahead_micros)}`;
  const free = status.free_bytes === null ? "" : `, ${format.size(status.free_bytes)} free`;
  return h("dl", { class: "facts" },
    fact("Lag", status.lag === null ? "–" : format.short(status.lag)),
    fact(`Disk${free}`, format.size(status.log_bytes), status.is_short && "bad"),
    fact("Clock", clock ? `${offset} ± ${micros(clock.within_micros)}` : "–", clock?.is_wrong && "bad"),
    fact("Build", status.version));
}

function strip({ node, phases }, { now_millis, events }, length) {
  const percent = (millis) => Math.max(0, 100 - (100 * (now_millis - millis)) / length);
  const isBad = ({ phase }) => phase === "leaderless" || phase === "unreachable";
  const bar = (it) => {
    // An outage of a few milliseconds must not vanish.
    const width = Math.max(percent(it.until_millis) - percent(it.from_millis), isBad(it) ? 0.6 : 0);
    const x = Math.min(percent(it.from_millis), 100 - width);
    const height = isBad(it) ? 16 : it.phase === "leads" ? 10 : 4;
    return h("rect", { class: it.phase, x: `${x}%`, width: `${width}%`, y: 8 - height / 2, height },
      h("title", {}, `${PHASES[it.phase]}, ${format.time(it.from_millis)} to ${format.time(it.until_millis)}`));
  };
  const mark = (it) => h("text", { x: `${percent(it.at_millis)}%`, y: 13 }, MARKS[it.kind], h("title", {}, it.text));
  // The list of events says the same in words.
  return h("svg", { class: "strip", "aria-hidden": true },
    h("rect", { class: "unknown", width: "100%", height: 16, rx: 3 }),
    phases.toSorted((a, b) => isBad(a) - isBad(b)).map(bar),
    events.filter((it) => it.node === node && it.kind in MARKS).map(mark));
}

function events(all) {
  if (all.length === 0) return h("p", { class: "quiet" }, "No election and no outage.");
  const item = (it) => h("li", { key: `${it.at_millis} ${it.text}` },
    h("span", { class: "quiet" }, format.time(it.at_millis)), it.text);
  const list = (some) => h("ol", { class: "events" }, some.map(item));
  const earlier = all.slice(EVENTS_SHOWN);
  return [
    list(all.slice(0, EVENTS_SHOWN)),
    earlier.length > 0 && h("details", {}, h("summary", {}, `${earlier.length} earlier`), list(earlier)),
  ];
}

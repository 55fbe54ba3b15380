// The ends of the nodes' logs side by side, with the term of each entry, as in the figures of the Raft paper.

import { create } from "./dom.js";

const ENTRIES_MAX = 14;
const TERM_COLOURS = ["leader", "election", "snapshot", "read"];

/**
 * The term of an entry, or `undefined` if the node's log does not have it.
 * @param {NodeState} state
 * @param {number} index
 * @param {RunResponse["term_starts"]} termStarts
 */
function termAt({ log: [base, last], log_term: term }, index, termStarts) {
  if (index <= base || index > last) return undefined;
  while (termStarts[term] && index <= termStarts[term][0]) term = termStarts[term][1];
  return term;
}

/**
 * @param {HTMLElement} table
 * @param {NodeState[]} states
 * @param {RunResponse["term_starts"]} termStarts
 */
export function drawLogs(table, states, termStarts) {
  const first = Math.max(1, ...states.map((it) => it.log[1] - ENTRIES_MAX + 1));
  const indices = Array.from({ length: ENTRIES_MAX }, (_, at) => first + at);
  const rows = states.map((state) => indices.map((index) => ({ term: termAt(state, index, termStarts), isCommitted: index <= state.commit })));
  const drawn = JSON.stringify([first, rows]);
  if (table.dataset.drawn === drawn) return;
  table.dataset.drawn = drawn;

  const head = create("tr");
  // Longer numbers do not fit a column.
  head.append(create("td"), ...indices.map((index) => create("th", { textContent: index < 100 ? String(index) : `'${String(index).slice(-2)}`, title: `entry ${index}` })));
  table.replaceChildren(head, ...rows.map((entries, at) => {
    const row = create("tr");
    row.append(create("th", { textContent: `n${at + 1}`, scope: "row" }), ...entries.map(({ term, isCommitted }) => {
      if (!term) return create("td");
      const cell = create("td", { textContent: String(term), className: isCommitted ? "entry committed" : "entry" });
      cell.style.setProperty("--term", `var(--${TERM_COLOURS[(term - 1) % TERM_COLOURS.length]})`);
      return cell;
    }));
    return row;
  }));
}

// The picture of the cluster at one moment: nodes on a ring, clients in the middle, and messages between them.

const CENTRE = { x: 230, y: 172 };
const RING = { x: 178, y: 104 };
/** A lost message has no time of arrival. It is shown for this long, and gets half of the way. */
const LOST_US = 20_000;
const DOTS_MAX = 200;

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {...(Element | string)} children
 */
function shape(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/**
 * Whether messages from `sender` are dropped on their way to a node.
 * @param {NodeState} state
 * @param {number} sender
 */
const isCutFrom = (state, sender) => Math.floor(state.deaf_to / 2 ** (sender - 1)) % 2 === 1;

/**
 * Whether messages pass in both directions.
 * @param {NodeState[]} states
 * @param {number} one
 * @param {number} other
 */
export const areLinked = (states, one, other) => !isCutFrom(states[one - 1], other) && !isCutFrom(states[other - 1], one);

/** @param {number} count The number of nodes. */
export function nodePairs(count) {
  const nodes = Array.from({ length: count }, (_, at) => at + 1);
  return nodes.flatMap((one) => nodes.slice(one).map((other) => ({ one, other })));
}

/**
 * Draws the cluster, and returns the number of messages in flight.
 * @param {Element} svg
 * @param {NodeState[]} states
 * @param {Views["messages"]} messages
 * @param {number} us
 */
export function drawDiagram(svg, states, messages, us) {
  const count = states.length, hasRoom = count <= 5, radius = count <= 8 ? 27 : 20;
  const places = states.map((_, at) => {
    // Three nodes fill the height only on a taller ring.
    const angle = (2 * Math.PI * at) / count, down = -Math.cos(angle), height = count === 3 && down > 0 ? 1.6 : 1;
    return { x: CENTRE.x + RING.x * Math.sin(angle), y: CENTRE.y + RING.y * down * height };
  });
  /** @param {string} who */
  const placeOf = (who) => places[Number(/^n(\d+)$/.exec(who)?.[1]) - 1] ?? { x: CENTRE.x, y: CENTRE.y + 18 };

  const links = nodePairs(count).map(({ one, other }) => {
    const [from, to] = [places[one - 1], places[other - 1]];
    return shape("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, class: areLinked(states, one, other) ? "" : "cut" });
  });
  const travelling = messages.filter((it) => it.us <= us && us < (it.until ?? it.us + LOST_US));
  const dots = travelling.slice(0, DOTS_MAX).map((it) => {
    const [from, to] = [placeOf(it.from), placeOf(it.to)];
    const part = (us - it.us) / (it.until === null ? 2 * LOST_US : it.until - it.us);
    const fill = `var(--${it.until === null ? "bad" : it.topic})`;
    return shape("circle", { cx: from.x + (to.x - from.x) * part, cy: from.y + (to.y - from.y) * part, r: 5, fill });
  });
  const { x, y } = placeOf("clients");
  const clients = [shape("rect", { x: x - 30, y: y - 12, width: 60, height: 24, rx: 12 }), shape("text", { x, y: y + 4 }, "clients")];
  const nodes = states.map((state, at) => {
    const { x, y } = places[at], top = y < CENTRE.y ? -radius - 24 : radius + 16;
    const skew = Math.abs(state.clock_ms) >= 100 ? `, clock ${state.clock_ms > 0 ? "+" : ""}${(state.clock_ms / 1000).toFixed(1)} s` : "";
    const captions = hasRoom ? [state.role.replace("_", "-") + skew, `log ${state.log[1]}, commit ${state.commit}`] : [];
    return shape(
      "g",
      { class: `node ${state.role}`, transform: `translate(${x} ${y})` },
      shape("circle", { r: radius }),
      shape("text", { y: -2, class: "name" }, `n${at + 1}`),
      shape("text", { y: 13 }, radius > 20 ? `term ${state.term}` : `t${state.term}`),
      ...captions.map((text, line) => shape("text", { y: top + 15 * line, class: "caption" }, text)),
    );
  });
  svg.replaceChildren(...links, ...dots, ...clients, ...nodes);
  return travelling.filter((it) => it.until !== null).length;
}

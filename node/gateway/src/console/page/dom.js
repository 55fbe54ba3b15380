// Describes elements, and brings the document in line with such a description.
//
// Strings become text nodes and are never parsed. Nodes that stay are changed in place, so focus, selection and a
// screen reader's position survive a refresh.

const SVG = "http://www.w3.org/2000/svg";
const described = new WeakMap();

export const $ = (id) => document.getElementById(id);

/** An element. `key` identifies it among its siblings; `false` and `null` are left out, as children and as values. */
export const h = (tag, attributes, ...children) => ({ tag, attributes, children });

/** Makes `children` the content of `parent`. */
export function render(parent, ...children) {
  const focused = document.activeElement;
  updateChildren(parent, children);
  // Moving an element takes its focus away.
  if (document.activeElement !== focused) focused?.focus({ preventScroll: true });
}

const isAbsent = (value) => value === false || value == null;

function updateChildren(parent, children) {
  const wanted = new Map();
  children.flat(Infinity).forEach((child, index) => {
    if (!isAbsent(child)) wanted.set(`${child.tag} ${child.attributes?.key ?? index}`, child);
  });
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const key = described.get(node)?.key;
    if (wanted.has(key)) kept.set(key, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [key, child] of wanted) {
    const node = kept.get(key) ?? create(parent, child.tag);
    if (child.tag) updateElement(node, child);
    else if (node.textContent !== String(child)) node.textContent = child;
    described.set(node, { key, attributes: child.attributes });
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function create(parent, tag) {
  if (!tag) return document.createTextNode("");
  return document.createElementNS(tag === "svg" ? SVG : parent.namespaceURI, tag);
}

function updateElement(element, { attributes, children }) {
  const before = described.get(element)?.attributes ?? {};
  for (const name of Object.keys({ ...before, ...attributes })) {
    const value = attributes[name];
    if (name === "key" || value === before[name]) continue;
    if (name.startsWith("on")) element[name] = value;
    else if (isAbsent(value)) element.removeAttribute(name);
    else element.setAttribute(name, value);
  }
  updateChildren(element, children);
}

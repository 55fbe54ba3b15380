// Requests to the node that served the page. The token travels in a header and never in a cookie, so no other site
// can have it sent.

export const token = {
  read: () => sessionStorage.getItem("token"),
  keep: (value) => sessionStorage.setItem("token", value),
  forget: () => sessionStorage.removeItem("token"),
};

/** The path of a queue or topic. Browsers resolve `.` and `..` however they are escaped, so the node takes `=.` and `=..`. */
export const pathOf = (name, kind = "queues") => `/${kind}/${/^\.\.?$/.test(name) ? "=" : ""}${encodeURIComponent(name)}`;

/** A query string of the values that are set. */
export const queryOf = (values) => new URLSearchParams(Object.entries(values).filter(([, value]) => value));

/**
 * The answer as JSON. Throws an error whose `status` is undefined if the node did not answer. A proxy may serve the
 * node below a path, so `path` is resolved from this file's own address.
 * @param {string} method
 * @param {string} path
 * @param {{ query?: object, body?: unknown, headers?: object, patience?: number }} [options]
 */
export async function call(method, path, { query = {}, body, headers = {}, patience = 60_000 } = {}) {
  const response = await fetch(new URL(`..${path}?${queryOf(query)}`, import.meta.url), {
    method,
    headers: token.read() ? { ...headers, authorization: `Bearer ${token.read()}` } : headers,
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(patience),
  }).catch(() => {
    throw new Error(`the node does not answer${method === "GET" ? "" : ", so the outcome is unknown; try again, or open another node"}`);
  });
  if (response.ok) return response.json();
  const { error, code } = await response.json().catch(() => ({ error: response.statusText }));
  throw Object.assign(new Error(error), { status: response.status, code });
}

/** Whether the reader has frozen the view. */
export const updates = { areFrozen: false };

/**
 * Repeats `load` while the page is visible, and hands its value or error to `show`, which returns the pause in
 * milliseconds. The returned function loads at once, and discards an answer that is still under way.
 */
export function poll(load, show) {
  let round = 0;
  let timer;
  const wait = (pause) => {
    timer = setTimeout(() => (document.hidden || updates.areFrozen ? wait(250) : refresh()), pause);
  };
  async function refresh() {
    clearTimeout(timer);
    const own = ++round;
    const [{ value, reason }] = await Promise.allSettled([load()]);
    if (own === round) wait(show(value, reason));
  }
  return refresh;
}

// What the reader has chosen to see. It lives in the address's fragment, so links and the back button work.

import { queryOf } from "./api.js";

export function route() {
  const { search, sort, reverse, offset, queue } = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  return { search, sort, reverse, offset, queue };
}

export const linkTo = (changes) => `#${queryOf({ ...route(), ...changes })}`;

/** Changes the view without a new entry in the browser's history. */
export function go(changes) {
  history.replaceState(null, "", linkTo(changes));
  dispatchEvent(new Event("hashchange"));
}

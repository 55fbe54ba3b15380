// @ts-check
// A search through a queue's messages. The node looks at a bounded number for each request, so this asks repeatedly.

import { call, pathOf } from "./api.js";

/** A search pauses after this many requests, so that a forgotten tab does not read a growing queue for ever. */
const REQUESTS_PER_RUN = 100;

export class Search {
  /** @type {Message[]} */
  matches = [];
  /** How many matches were found before those in `matches`. */
  skipped = 0;
  scanned = 0;
  isRunning = false;
  isComplete = false;
  /** @type {Error | undefined} */
  error;
  /** @type {string | null} */
  #after = null;
  /** Counts runs and stops, so that the late answer of a stopped run is discarded. */
  #run = 0;

  /**
   * @param {string} text
   * @param {{ max: number, body_max: number }} page How many matches are kept at a time, and how much of each.
   * @param {() => void} onProgress
   */
  constructor(text, page, onProgress) {
    this.text = text;
    this.page = page;
    this.onProgress = onProgress;
  }

  get isFull() {
    return this.matches.length >= this.page.max;
  }

  /**
   * Searches on, until a page of matches is full or the queue ends. A page that is full already is replaced.
   * @param {OpenQueue} queue
   */
  async resume(queue) {
    const run = ++this.#run;
    if (this.isFull) this.skipped += this.matches.splice(0).length;
    [this.isRunning, this.error] = [true, undefined];
    for (let left = REQUESTS_PER_RUN; left > 0 && !this.isFull && !this.isComplete && !this.error; left--) {
      this.onProgress();
      const max = this.page.max - this.matches.length;
      const query = { ...this.page, text: this.text, after: this.#after, max, stale: queue.isStale };
      /** @type {MessagePage & { scanned: number } | Error} */
      const found = await call("GET", `${pathOf(queue.name)}/search`, { query }).catch((error) => error);
      if (run !== this.#run) return;
      if (found instanceof Error) this.error = found;
      else this.#add(found);
    }
    this.stop();
  }

  stop() {
    this.#run++;
    this.isRunning = false;
    this.onProgress();
  }

  /**
   * Reads a match again, and drops it if it has left the queue.
   * @param {OpenQueue} queue
   * @param {Message} match
   */
  async reread(queue, match) {
    const now = await call("GET", `${pathOf(queue.name)}/messages/${match.id}`, { query: { body_max: this.page.body_max } })
      .catch((error) => (error.status === 404 ? [] : match));
    this.matches = this.matches.flatMap((it) => (it === match ? now : it));
    this.onProgress();
  }

  /** @param {MessagePage & { scanned: number }} found */
  #add({ messages, scanned, next }) {
    this.matches.push(...messages);
    this.scanned += scanned;
    this.#after = next;
    this.isComplete = next === null;
  }
}

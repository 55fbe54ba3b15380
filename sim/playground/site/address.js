// Keeps the run and its moment in the browser's history, so that Reload and Back return to them. Next: `link`.

/** @import { Inputs, Player } from "./player.js" */

/** Browsers limit how often a page may write its history. */
const SAVE_EVERY_MS = 400;

/**
 * The state of a history entry. Unlike a link, it keeps the actions apart from the scenario, for Undo.
 * @typedef {{ build: string, inputs: Inputs, atUs: number, isPlaying: boolean }} Saved
 */

/**
 * @typedef {object} Page
 * @property {string} build
 * @property {() => Promise<string>} encode Gives the fragment of a link to the current run.
 * @property {(inputs: Inputs) => boolean} isHome Whether this is the run of the address without a fragment.
 * @property {(saved: Saved | undefined) => Promise<void>} open Shows the run of the current history entry.
 */

/** Each opened run gets a history entry of its own, which its actions replace. */
export class Address {
  #player;
  #page;
  /** @type {{ inputs: Inputs, fragment: string } | undefined} */
  #entry;
  /** While there are any, the current history entry is not that of the run on the page. */
  #navigations = 0;
  /** @type {number | undefined} */
  #timer;

  /**
   * @param {Player} player
   * @param {Page} page
   */
  constructor(player, page) {
    this.#player = player;
    this.#page = page;
    player.addEventListener("run", () => this.#onRun());
    player.addEventListener("change", () => {
      this.#timer ??= setTimeout(() => this.#save(), SAVE_EVERY_MS);
    });
    addEventListener("popstate", () => this.follow());
  }

  /** Opens the current history entry. */
  async follow() {
    this.#navigations++;
    try {
      await this.#page.open(history.state?.build === this.#page.build ? history.state : undefined);
    } finally {
      this.#navigations--;
      this.#save();
    }
  }

  /** Puts a link to this moment into the address, and returns it. */
  async link() {
    const entry = this.#entry, fragment = await this.#page.encode();
    if (entry) entry.fragment = fragment;
    this.#save();
    return this.#url(fragment);
  }

  #onRun() {
    const inputs = this.#player.run?.inputs;
    if (!inputs) return;
    if (this.#entry && !this.#navigations && inputs.source !== this.#entry.inputs.source) {
      // The player is still at the moment of the previous run.
      this.#save();
      history.pushState(null, "");
    }
    this.#entry = { inputs, fragment: "" };
    // A run that is too large for a link is kept only in the state.
    if (this.#page.isHome(inputs)) queueMicrotask(() => this.#save());
    else this.link().catch(() => this.#save());
  }

  #save() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (!this.#entry || this.#navigations) return;
    const { inputs, fragment } = this.#entry, { nowUs: atUs, isPlaying } = this.#player;
    history.replaceState({ build: this.#page.build, inputs, atUs, isPlaying }, "", this.#url(fragment));
  }

  /** @param {string} fragment */
  #url(fragment) {
    const url = new URL(location.href);
    url.hash = fragment && `${fragment}&at=${(this.#player.nowUs / 1e6).toFixed(6)}`;
    return url.href;
  }
}

// A run, and a moment in it. The simulator always computes the whole run; playing only moves that moment.

/** @import { Simulator } from "./simulator.js" */

/** The width of the timeline while a run plays. */
const SPAN_US = 2_500_000;
/** A tab gets no frames while it is hidden, and must not skip that time. */
const FRAME_MS_MAX = 100;
const EDITED = ", edited";

/**
 * What determines a run.
 * @typedef {object} Inputs
 * @property {RunRequest["source"]} source
 * @property {TimedFault[]} add The user's actions, in the order in which they were taken.
 * @property {number} mutant
 * @property {string} name What the source is, for the user.
 */

/** Emits `run` for a new run, `change` for a new moment or state, and `error` if the simulator fails by itself. */
export class Player extends EventTarget {
  /** @type {{ inputs: Inputs, response: RunResponse, views: Views } | undefined} */
  run;
  /** The inputs that are being simulated. Time stands still meanwhile. @type {Inputs | undefined} */
  pending;
  nowUs = 0;
  isPlaying = false;
  speed = 0.25;
  #simulator;
  #frameMs = 0;
  /** The moment that was last asked for, which is not asked for twice in a row. */
  #focusUs = -1;

  /** @param {Simulator} simulator */
  constructor(simulator) {
    super();
    this.#simulator = simulator;
    requestAnimationFrame(this.#onFrame);
  }

  get endUs() {
    return this.run?.response.page.run.end_us ?? 0;
  }

  /** The time of the run's first violation, if it has one. */
  get violationUs() {
    const verdict = this.run?.response.page.verdict;
    return !verdict || verdict.word === "ok" ? undefined : Math.min(verdict.at_us || Infinity, this.endUs);
  }

  /** Whether the states of the nodes are recorded for this moment. */
  get isRecorded() {
    const [from, until] = this.run?.views.known ?? [1, 0];
    return from <= this.nowUs && this.nowUs <= until;
  }

  /**
   * Simulates a run, and goes to `atUs`. On an error the previous run stays. Returns false if it was superseded.
   * @param {Inputs} inputs
   * @param {number} [atUs] By default the first violation, or else the start.
   */
  async load(inputs, atUs) {
    const { source, add, mutant } = (this.pending = inputs);
    this.#emit("change");
    let response;
    try {
      response = await this.#simulator.run({ source, add, focus_us: atUs }, mutant);
    } finally {
      if (response !== null) this.pending = undefined;
      this.#emit("change");
    }
    if (!response) return false;
    response.page.caption.name = inputs.name + (add.length && !inputs.name.endsWith(EDITED) ? EDITED : "");
    const isNew = inputs !== this.run?.inputs;
    const span = source === this.run?.inputs.source ? this.run.views.span() : SPAN_US;
    const views = showRun(response.page, (us) => {
      this.isPlaying = false;
      this.#moveTo(us);
    });
    this.run = { inputs, response, views };
    this.#focusUs = atUs ?? -1;
    if (isNew) this.#emit("run");
    // The user may have moved on while another window of the same run was being recorded.
    this.seek(isNew ? atUs ?? this.violationUs ?? 0 : this.nowUs, span);
    return true;
  }

  /**
   * @param {number} us
   * @param {number} [span]
   */
  seek(us, span) {
    const within = Math.max(0, Math.min(this.endUs, Math.round(us)));
    this.run?.views.seek(within, span);
    this.#moveTo(within);
  }

  /** @param {boolean} isPlaying */
  setPlaying(isPlaying) {
    this.isPlaying = isPlaying;
    if (isPlaying && this.nowUs >= (this.violationUs ?? this.endUs)) this.seek(0);
    this.#emit("change");
  }

  /** @param {number} us */
  #moveTo(us) {
    this.nowUs = us;
    if (this.run && !this.isRecorded && !this.pending && us !== this.#focusUs) {
      this.#focusUs = us;
      this.load(this.run.inputs, us).catch((error) => this.dispatchEvent(new ErrorEvent("error", { error })));
    }
    this.#emit("change");
  }

  /** @param {number} ms */
  #onFrame = (ms) => {
    const elapsedMs = Math.min(FRAME_MS_MAX, ms - this.#frameMs);
    this.#frameMs = ms;
    if (this.isPlaying && !this.pending) {
      const stopUs = this.violationUs ?? this.endUs, nextUs = this.nowUs + elapsedMs * 1000 * this.speed;
      this.isPlaying = nextUs < stopUs;
      this.seek(Math.min(nextUs, stopUs));
    }
    requestAnimationFrame(this.#onFrame);
  };

  /** @param {"run" | "change"} name */
  #emit(name) {
    this.dispatchEvent(new Event(name));
  }
}

// The top of the page: the picture, the counts, and the controls of time and of faults.

import { describeResult, nodeActions } from "./actions.js";
import { drawDiagram, nodePairs } from "./diagram.js";
import { byId, create, seconds, setText, showBanner, showError } from "./dom.js";
import { drawLogs } from "./logs.js";
import { describeOutage, describeRepairs } from "./situation.js";

/** @import { Player } from "./player.js" */

const ACTIONS_PER_NODE = 5;
const NO_STATUS = { text: "", isTrue: () => false };

/**
 * Ignores the second click of a double click, which would repeat a fault or repair it at once.
 * @param {() => void} action
 */
const oncePerClick = (action) => (/** @type {MouseEvent} */ event) => event.detail > 1 || action();

export class Stage {
  #player;
  /** @type {NodeState[]} */
  #states = [];
  /** The buttons of each node. @type {HTMLButtonElement[][]} */
  #buttons = [];
  /** The result of the last action, which is shown while it is true. @type {{ text: string, isTrue: () => boolean }} */
  #status = NO_STATUS;

  /** @param {Player} player */
  constructor(player) {
    this.#player = player;
    player.addEventListener("run", () => this.#onRun());
    player.addEventListener("change", () => this.#draw());

    const togglePlaying = () => player.setPlaying(!player.isPlaying);
    byId("play").onclick = togglePlaying;
    addEventListener("keydown", (event) => {
      const isTyping = event.target instanceof Element && event.target.matches("select, input[type=text]");
      if (event.key === "p" && !isTyping && !event.ctrlKey && !event.metaKey && !event.altKey) togglePlaying();
    });
    byId("rewind").onclick = () => player.seek(player.nowUs - 1e6);
    byId("to-start").onclick = () => player.seek(0);
    byId("scrubber").oninput = () => player.seek(byId("scrubber").valueAsNumber * 1e6);
    byId("speed").onchange = () => (player.speed = Number(byId("speed").value));

    byId("send").onclick = () => {
      if (player.run?.response.can_send) this.#act({ fault: "send" });
      else this.#report("This scenario has no client that could send. Start a new cluster for that.");
    };
    byId("crash-leader").onclick = oncePerClick(() => {
      const [leader] = this.#states.filter((it) => it.role === "leader").sort((a, b) => b.term - a.term);
      if (leader) this.#act({ fault: "crash", node: this.#states.indexOf(leader) + 1 });
      else this.#report("There is no leader at this moment.", () => this.#states.every((it) => it.role !== "leader"));
    });
    byId("cut").onclick = oncePerClick(() => {
      const pair = nodePairs(this.#states.length)[Number(byId("link").value)];
      if (pair) this.#act({ fault: "cut_pair", ...pair });
      else this.#report("A single node has no links.");
    });
    byId("heal").onclick = oncePerClick(() => this.#act({ fault: "heal" }));
    byId("undo").onclick = () => this.#undo().catch(showError);
  }

  #onRun() {
    const count = this.#player.run?.response.page.run.before.length ?? 0;
    this.#status = NO_STATUS;
    byId("scrubber").max = String(this.#player.endUs / 1e6);
    // Buttons that stay keep the keyboard's focus.
    if (count === this.#buttons.length) return;
    this.#buttons = Array.from({ length: count }, () => Array.from({ length: ACTIONS_PER_NODE }, () => create("button")));
    byId("node-actions").replaceChildren(...this.#buttons.map((buttons, at) => {
      const row = create("div");
      row.append(create("b", { textContent: `n${at + 1}` }), ...buttons);
      return row;
    }));
    byId("link").replaceChildren(...nodePairs(count).map(({ one, other }, at) => new Option(`n${one}–n${other}`, String(at))));
  }

  #draw() {
    const { run, nowUs, isPlaying, isRecorded, pending, violationUs = Infinity } = this.#player;
    if (!run) return;
    const { views, response } = run, { faults, page } = response, hasFailed = nowUs >= violationUs;
    setText(byId("play"), isPlaying ? "Pause" : "Play");
    setText(byId("clock"), seconds(nowUs));
    byId("scrubber").value = String(nowUs / 1e6);
    document.body.toggleAttribute("data-busy", Boolean(pending));
    if (isRecorded) this.#states = this.#buttons.map((_, at) => views.stateAt(at + 1, nowUs));

    if (!this.#status.isTrue()) this.#status = NO_STATUS;
    const failure = hasFailed ? `The checker ${page.verdict.rule} has stopped this run.` : "";
    setText(byId("status"), pending ? "Simulating…" : `${failure} ${this.#status.text}`.trim());
    byId("status").classList.toggle("bad", hasFailed && !pending);
    setText(byId("outage"), isRecorded && !hasFailed ? describeOutage(response, this.#states, nowUs) : "");
    setText(byId("repairs"), describeRepairs(response, views, nowUs));
    const earlier = faults.filter((it) => it.at_ms * 1000 <= nowUs);
    this.#drawCounts(response.messages, hasFailed, earlier.some((it) => it.at_ms > 0));
    if (!isRecorded) return;

    setText(byId("in-flight"), drawDiagram(byId("diagram"), this.#states, views.messages, nowUs));
    drawLogs(byId("logs"), this.#states, response.term_starts);
    for (const [at, buttons] of this.#buttons.entries()) {
      const actions = nodeActions(at + 1, this.#states, nowUs < page.caption.healed_us ? earlier : []);
      for (const [column, { label, fault, isRepair }] of actions.entries()) {
        const button = buttons[column];
        setText(button, label);
        button.ariaLabel = `${label}: n${at + 1}`;
        button.classList.toggle("repair", Boolean(isRepair));
        button.onclick = oncePerClick(() => this.#act(fault));
      }
    }
  }

  /**
   * @param {RunResponse["messages"]} messages
   * @param {boolean} hasFailed
   * @param {boolean} hasHadFault
   */
  #drawCounts(messages, hasFailed, hasHadFault) {
    /** @param {number[] | undefined} times */
    const countSoFar = (times) => times && times.findLastIndex((us) => us <= this.#player.nowUs) + 1;
    const [acknowledged, delivered] = [messages?.acknowledged_us, messages?.delivered_us].map(countSoFar);
    // Losses are counted when a checker stops the run. They may have happened at any time since the first fault.
    const lost = !messages ? "–" : hasFailed ? messages.lost ?? "unknown" : hasHadFault && messages.lost !== 0 ? "unknown" : 0;
    setText(byId("acknowledged"), acknowledged ?? "–");
    setText(byId("delivered"), delivered ?? "–");
    setText(byId("lost"), lost);
    byId("lost").className = typeof lost === "string" ? "" : lost ? "bad" : "good";
    byId("queued").classList.toggle("idle", lost !== 0 || (acknowledged ?? 0) <= (delivered ?? 0));
  }

  /**
   * Adds a fault at the next millisecond.
   * @param {Fault} fault
   */
  #act(fault) {
    const player = this.#player, { run, pending, violationUs = Infinity } = player;
    if (!run || (pending && pending.source !== run.inputs.source)) return;
    const nextMs = () => Math.floor(player.nowUs / 1000) + 1;
    const isTooLate = () => nextMs() * 1000 >= Math.min(violationUs, run.response.page.caption.healed_us);
    if (isTooLate()) return this.#report("No fault can begin this late in the run. Go back in time first.", isTooLate);
    const inputs = pending ?? run.inputs, at_ms = nextMs(), atUs = at_ms * 1000;
    showBanner("error", "");
    player.load({ ...inputs, add: [...inputs.add, { ...fault, at_ms }] }, atUs).then((isLoaded) => {
      const steps = player.run?.views.stops.filter((it) => it.us === atUs && ["fault", "words"].includes(it.kind)) ?? [];
      if (isLoaded) this.#report(`At ${seconds(atUs)}: ${describeResult(fault, steps.map((it) => String(it.body)))}`, () => player.nowUs >= atUs);
    }, showError);
  }

  async #undo() {
    const player = this.#player, inputs = player.pending ?? player.run?.inputs, last = inputs?.add.at(-1);
    if (!inputs || !last) return this.#report("There is no action to undo.");
    const atUs = Math.min(player.nowUs, last.at_ms * 1000 - 1);
    if (await player.load({ ...inputs, add: inputs.add.slice(0, -1) }, atUs)) this.#report("The last action is undone.");
  }

  /**
   * @param {string} text
   * @param {() => boolean} isTrue By default it is so for the rest of this run.
   */
  #report(text, isTrue = () => true) {
    this.#status = { text, isTrue };
    this.#draw();
  }
}

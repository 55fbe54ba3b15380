// The top of the page: the picture, the counts, and the controls of time and of faults.

import { nodeActions } from "./actions.js";
import { drawDiagram, nodePairs } from "./diagram.js";
import { byId, create, setText, showBanner, showError } from "./dom.js";

/** @import { Player } from "./player.js" */

const ACTIONS_PER_NODE = 5;

export class Stage {
  #player;
  /** @type {NodeState[]} */
  #states = [];
  /** The buttons of each node. @type {HTMLButtonElement[][]} */
  #buttons = [];
  /** The result of the last action. */
  #status = "";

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
    byId("crash-leader").onclick = () => {
      const [leader] = this.#states.filter((it) => it.role === "leader").sort((a, b) => b.term - a.term);
      if (leader) this.#act({ fault: "crash", node: this.#states.indexOf(leader) + 1 });
      else this.#report("There is no leader at this moment.");
    };
    byId("cut").onclick = () => {
      const pair = nodePairs(this.#states.length)[Number(byId("link").value)];
      if (pair) this.#act({ fault: "cut_pair", ...pair });
      else this.#report("A single node has no links.");
    };
    byId("heal").onclick = () => this.#act({ fault: "heal" });
    byId("undo").onclick = () => this.#undo().catch(showError);
  }

  #onRun() {
    const count = this.#player.run?.response.page.run.before.length ?? 0;
    this.#status = "";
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
    const { views, response: { faults, messages, page } } = run, hasFailed = nowUs >= violationUs;
    setText(byId("play"), isPlaying ? "Pause" : "Play");
    setText(byId("clock"), `${(nowUs / 1e6).toFixed(3)} s`);
    setText(byId("status"), pending ? "Simulating…" : hasFailed ? `The checker ${page.verdict.rule} has stopped this run.` : this.#status);
    byId("status").classList.toggle("bad", hasFailed && !pending);
    byId("scrubber").value = String(nowUs / 1e6);
    document.body.toggleAttribute("data-busy", Boolean(pending));

    /** @param {number[] | undefined} times */
    const countSoFar = (times) => (times ? times.findLastIndex((us) => us <= nowUs) + 1 : "–");
    setText(byId("acknowledged"), countSoFar(messages?.acknowledged_us));
    setText(byId("delivered"), countSoFar(messages?.delivered_us));
    setText(byId("lost"), messages ? (hasFailed ? messages.lost : 0) : "–");
    byId("lost").className = !messages ? "" : hasFailed && messages.lost ? "bad" : "good";
    if (!isRecorded) return;

    this.#states = this.#buttons.map((_, at) => views.stateAt(at + 1, nowUs));
    setText(byId("in-flight"), drawDiagram(byId("diagram"), this.#states, views.messages, nowUs));
    const earlier = faults.filter((it) => it.at_ms * 1000 <= nowUs);
    for (const [at, state] of this.#states.entries()) {
      for (const [column, { label, fault, isRepair }] of nodeActions(at + 1, state, earlier).entries()) {
        const button = this.#buttons[at][column];
        setText(button, label);
        button.ariaLabel = `${label}: n${at + 1}`;
        button.classList.toggle("repair", Boolean(isRepair));
        button.onclick = () => this.#act(fault);
      }
    }
  }

  /**
   * Adds a fault at the next millisecond.
   * @param {Fault} fault
   */
  #act(fault) {
    const player = this.#player, { run, pending, violationUs = Infinity } = player;
    if (!run || (pending && pending.source !== run.inputs.source)) return;
    const inputs = pending ?? run.inputs, at_ms = Math.floor(player.nowUs / 1000) + 1, atUs = at_ms * 1000;
    if (atUs >= Math.min(violationUs, run.response.page.caption.healed_us)) {
      this.#report("No fault can begin this late in the run. Go back in time first.");
      return;
    }
    showBanner("error", "");
    player.load({ ...inputs, add: [...inputs.add, { ...fault, at_ms }] }, atUs).then((isLoaded) => {
      const steps = player.run?.views.stops.filter((it) => it.us === atUs && ["fault", "words"].includes(it.kind)) ?? [];
      if (isLoaded) this.#report(`At ${(at_ms / 1000).toFixed(3)} s: ${steps.map((it) => it.body).join("; ")}`);
    }, showError);
  }

  async #undo() {
    const player = this.#player, inputs = player.pending ?? player.run?.inputs, last = inputs?.add.at(-1);
    if (!inputs || !last) return this.#report("There is no action to undo.");
    const atUs = Math.min(player.nowUs, last.at_ms * 1000 - 1);
    if (await player.load({ ...inputs, add: inputs.add.slice(0, -1) }, atUs)) this.#report("The last action is undone.");
  }

  /** @param {string} status */
  #report(status) {
    this.#status = status;
    this.#draw();
  }
}

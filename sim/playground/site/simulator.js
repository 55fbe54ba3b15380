// Runs the simulator in a worker, so that the page stays responsive, and a long run can be abandoned.

const RUN_SECONDS_MAX = 60;
const WAY_OUT = "Shorten `faults_ms`, or run it natively with `sim report`.";

export class Simulator {
  /** @type {Worker | undefined} */
  #worker;
  /** @type {(() => void) | undefined} */
  #abandon;
  #module;

  /** @param {WebAssembly.Module} module */
  constructor(module) {
    this.#module = module;
  }

  static async load() {
    const response = await fetch(new URL("playground.wasm", import.meta.url));
    if (!response.ok) throw new Error(`The simulator cannot be loaded: HTTP status ${response.status}.`);
    // Not every static host sends the media type that `compileStreaming` requires.
    return new Simulator(await WebAssembly.compile(await response.arrayBuffer()));
  }

  /**
   * Resolves to `null` if a later call supersedes this one.
   * @param {RunRequest} request
   * @param {number} mutant The bug to switch on, counted from 1; 0 for the real code.
   * @returns {Promise<RunResponse | null>}
   */
  run(request, mutant) {
    this.#abandon?.();
    const worker = (this.#worker ??= new Worker(new URL("worker.js", import.meta.url)));
    return new Promise((resolve, reject) => {
      const finish = () => {
        clearTimeout(timer);
        this.#abandon = undefined;
      };
      const terminate = () => {
        finish();
        worker.onmessage = worker.onerror = null;
        worker.terminate();
        this.#worker = undefined;
      };
      /** @param {string} reason */
      const fail = (reason) => {
        terminate();
        reject(new Error(`${reason} ${WAY_OUT}`));
      };
      const timer = setTimeout(fail, RUN_SECONDS_MAX * 1000, `This run takes more than ${RUN_SECONDS_MAX} s to simulate.`);
      this.#abandon = () => {
        terminate();
        resolve(null);
      };
      worker.onerror = (event) => {
        event.preventDefault();
        fail(`The simulator has stopped, probably for lack of memory (${event.message}).`);
      };
      worker.onmessage = ({ data }) => {
        finish();
        const response = JSON.parse(new TextDecoder().decode(data));
        if (response.error) reject(new Error(`This run cannot be opened: ${response.error}`));
        else resolve(response);
      };
      worker.postMessage({ module: this.#module, request: new TextEncoder().encode(JSON.stringify(request)), mutant });
    });
  }
}

// Runs one request in a new instance of the simulator, so that no state passes from one run to the next.

/**
 * @typedef {object} Exports
 * @property {WebAssembly.Memory} memory
 * @property {(len: number) => number} buffer
 * @property {() => number} buffer_len
 * @property {(number: number) => void} select_mutant
 * @property {() => void} run
 */

/** @param {MessageEvent<{ module: WebAssembly.Module, request: Uint8Array, mutant: number }>} event */
self.onmessage = ({ data: { module, request, mutant } }) => {
  const simulator = /** @type {Exports} */ (new WebAssembly.Instance(module).exports);
  /** @param {number} len */
  const buffer = (len) => {
    const address = simulator.buffer(len) >>> 0;
    return new Uint8Array(simulator.memory.buffer, address, len);
  };
  buffer(request.length).set(request);
  simulator.select_mutant(mutant);
  try {
    simulator.run();
  } catch (error) {
    // A panic leaves its response before it traps.
    if (simulator.buffer_len() === 0) throw error;
  }
  const response = buffer(simulator.buffer_len()).slice();
  self.postMessage(response, { transfer: [response.buffer] });
};

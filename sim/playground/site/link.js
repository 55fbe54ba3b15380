// A run as the fragment of a URL, which a browser sends to no server. The fields are in docs/guide/playground.md.

const LINK_CHARACTERS_MAX = 100_000;
const NAME_CHARACTERS_MAX = 80;
const SCENARIO_BYTES_MAX = 1 << 20;

/**
 * @typedef {object} Link
 * @property {RunRequest["source"]} source
 * @property {string} name
 * @property {string} bug
 * @property {string | null} build
 * @property {string | null} hash
 * @property {number | undefined} atUs
 */

/**
 * Reads a scenario, and stops as soon as it is too large.
 * @param {ReadableStream<Uint8Array<ArrayBuffer>>} stream
 */
export async function readScenario(stream) {
  const reader = stream.getReader(), chunks = [];
  for (let size = 0; ; ) {
    const { done, value } = await reader.read();
    if (done) return new Blob(chunks).text();
    size += value.length;
    if (size > SCENARIO_BYTES_MAX) {
      await reader.cancel();
      throw new RangeError(`This scenario has more than ${SCENARIO_BYTES_MAX} bytes. Open it with \`sim report\` instead.`);
    }
    chunks.push(value);
  }
}

/**
 * @param {string} scenario
 * @param {Record<string, string>} fields Empty ones are omitted.
 */
export async function encodeLink(scenario, fields) {
  const compressed = new Blob([scenario]).stream().pipeThrough(new CompressionStream("deflate"));
  const bytes = new Uint8Array(await new Response(compressed).arrayBuffer());
  const base64 = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  const run = base64.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  const fragment = new URLSearchParams(Object.entries({ ...fields, run }).filter(([, value]) => value)).toString();
  if (fragment.length > LINK_CHARACTERS_MAX) throw new RangeError("This run is too large for a link. Download it instead.");
  return fragment;
}

/**
 * @param {string} fragment Without its `#`.
 * @returns {Promise<Link>}
 */
export async function decodeLink(fragment) {
  if (fragment.length > LINK_CHARACTERS_MAX) {
    throw new RangeError(`This link has ${fragment.length} characters, and the limit is ${LINK_CHARACTERS_MAX}. Ask for the run as a file.`);
  }
  const fields = new URLSearchParams(fragment);
  const [run, seed, at] = ["run", "seed", "at"].map((name) => fields.get(name));
  if (at !== null && !/^\d{1,6}(\.\d+)?$/.test(at)) throw new Error("The field `at` of this link must be a number of seconds.");
  const rest = {
    bug: fields.get("bug") ?? "",
    build: fields.get("build"),
    hash: fields.get("hash"),
    atUs: at === null ? undefined : Math.round(Number(at) * 1e6),
  };
  const name = fields.get("name")?.slice(0, NAME_CHARACTERS_MAX) || "shared run";
  if (run !== null) return { source: { file: await decompress(run) }, name, ...rest };
  if (seed !== null) return { ...seedRun(seed, fields.get("workload") ?? "operations"), ...rest };
  throw new Error("This link has neither `run` nor `seed`. It may have been cut short.");
}

/**
 * @param {string} seed
 * @param {string} workload
 * @returns {Pick<Link, "source" | "name">}
 */
export const seedRun = (seed, workload) => ({ source: { seed: [seed, workload] }, name: `seed ${seed.trim()}${workload === "operations" ? "" : ` of ${workload}`}` });

/** @param {string} run */
async function decompress(run) {
  try {
    const bytes = Uint8Array.from(atob(run.replaceAll("-", "+").replaceAll("_", "/")), (letter) => letter.charCodeAt(0));
    return await readScenario(new Blob([bytes]).stream().pipeThrough(new DecompressionStream("deflate")));
  } catch (cause) {
    if (cause instanceof RangeError) throw cause;
    throw new Error("This link is incomplete or corrupt. Copy it again, or ask for the run as a file.", { cause });
  }
}

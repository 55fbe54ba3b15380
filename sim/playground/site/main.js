// Starts the page, and opens and shares runs. Next: `player` for time, and `stage` for the user's actions.

import { byId, copyText, create, setText, showBanner, showError } from "./dom.js";
import { decodeLink, encodeLink, readScenario } from "./link.js";
import { Player } from "./player.js";
import { Simulator } from "./simulator.js";
import { Stage } from "./stage.js";

const FILE_NAME = "run.toml";
/** A new cluster has its first leader by then. */
const NEW_CLUSTER_US = 2_000_000;

/** @type {[Build, Simulator]} */
const [build, simulator] = await Promise.all([fetch("build.json").then((it) => it.json()), Simulator.load()]).catch((error) => {
  showError(error);
  throw error;
});
const player = new Player(simulator);
new Stage(player);

/** @returns {Bug | undefined} */
const currentBug = () => build.bugs[(player.run?.inputs.mutant ?? 0) - 1];

/** @param {string} name */
function mutantNumber(name) {
  const number = build.bugs.findIndex((bug) => bug.name === name) + 1;
  if (name && !number) throw new Error(`This page has no bug \`${name}\`. It has: ${build.bugs.map((bug) => bug.name).join(", ")}.`);
  return number;
}

/**
 * Opens a run at `atUs`, or else at its first violation, or else at its start.
 * @param {RunRequest["source"]} source
 * @param {string} bug
 * @param {number} [atUs]
 */
async function openRun(source, bug, atUs) {
  showBanner("error", "");
  showBanner("notice", "");
  player.setPlaying(false);
  scrollTo(0, 0);
  return player.load({ source, add: [], mutant: mutantNumber(bug) }, atUs);
}

async function openNewCluster() {
  const isLoaded = await openRun({ file: build.scenarios.default }, "", NEW_CLUSTER_US);
  if (isLoaded) player.setPlaying(!matchMedia("(prefers-reduced-motion: reduce)").matches);
}

async function openAddress() {
  if (!location.hash) return openNewCluster();
  const link = await decodeLink(location.hash.slice(1));
  if (!(await openRun(link.source, link.bug, link.atUs))) return;
  const isOtherRun = link.hash !== null && link.hash !== player.run?.response.hash;
  if (link.build !== null && link.build !== build.id) {
    const result = link.hash === null ? "may differ" : isOtherRun ? "differs" : "is the same";
    showBanner("notice", `This link was made by another build, ${link.build}; this is ${build.id}. The run ${result} here.`);
  } else if (isOtherRun) {
    showBanner("notice", "This run does not have the trace hash that its link states. The link may have been edited.");
  }
}

/** @param {string} bug */
async function switchBug(bug) {
  const inputs = player.pending ?? player.run?.inputs;
  if (inputs) await player.load({ ...inputs, mutant: mutantNumber(bug) }, player.nowUs);
}

/** @param {Record<string, string>} [fields] */
async function linkToRun(fields) {
  const { scenario = "", hash } = player.run?.response ?? {};
  return `#${await encodeLink(scenario, { build: build.id, hash: hash ?? "", bug: currentBug()?.name ?? "", ...fields })}`;
}

function replayCommand() {
  const bug = currentBug();
  return `${bug ? `$(sim mutants --build ${bug.name})` : "sim"} replay ${FILE_NAME} --compact`;
}

/** Keeps the run in the address, unless it is the new cluster, which a reload should start again. */
async function updateAddress() {
  const { run } = player;
  if (!run) return;
  const { source, add, mutant } = run.inputs;
  const isNewCluster = "file" in source && source.file === build.scenarios.default && !add.length && !mutant;
  const fragment = isNewCluster ? "" : await linkToRun().catch(() => "");
  if (run.inputs === player.run?.inputs) history.replaceState(null, "", location.pathname + location.search + fragment);
}

player.addEventListener("run", () => {
  const bug = currentBug();
  document.body.classList.add("has-run");
  document.title = "Posthaste playground";
  byId("bug").value = bug?.name ?? "";
  byId("lesson").hidden = !bug;
  for (const part of /** @type {const} */ (["title", "story", "remedy", "file", "real", "mutated"])) {
    setText(byId(`lesson-${part}`), bug?.[part] ?? "");
  }
  setText(byId("hash"), player.run?.response.hash ?? "of the same panic");
  setText(byId("replay"), replayCommand());
  setText(byId("share-status"), "");
  updateAddress().catch(showError);
});
player.addEventListener("error", (event) => showError(/** @type {ErrorEvent} */ (event).error));

byId("copy").onclick = async () => {
  const link = linkToRun({ at: (player.nowUs / 1e6).toFixed(6) }).then((fragment) => new URL(fragment, location.href).href);
  const isCopied = copyText(link);
  try {
    history.replaceState(null, "", await link);
  } catch (error) {
    return showError(error);
  }
  setText(byId("share-status"), (await isCopied) ? "The link to this moment is copied." : "Copy the link from the address bar.");
};
byId("download").onclick = () => {
  const { scenario, hash } = player.run?.response ?? {};
  const text = `# Replay: ${replayCommand()}\n${hash ? `# Trace hash: ${hash}\n` : ""}${scenario}`;
  const href = URL.createObjectURL(new Blob([text], { type: "application/toml" }));
  create("a", { href, download: FILE_NAME }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
};

for (const { name, title } of build.bugs) {
  byId("bug").append(new Option(`bug: ${title.toLowerCase()}`, name));
  const onclick = () => openRun({ file: build.scenarios[name] }, name).then(() => byId("play").focus(), showError);
  byId("bugs").append(create("button", { textContent: title, onclick }));
}
byId("bug").onchange = () => switchBug(byId("bug").value).catch(showError);
byId("use-real-code").onclick = () => switchBug("").then(() => byId("play").focus(), showError);
byId("workload").append(...build.workloads.map((name) => new Option(name)));
byId("open-seed").onsubmit = (event) => {
  event.preventDefault();
  openRun({ seed: [byId("seed").value, byId("workload").value] }, byId("bug").value).catch(showError);
};
byId("file").onchange = () => {
  const stream = byId("file").files?.[0]?.stream();
  // So that the same file can be chosen again after an edit.
  byId("file").value = "";
  if (stream) readScenario(stream).then((file) => openRun({ file }, byId("bug").value)).catch(showError);
};
byId("reset").onclick = () => openNewCluster().catch(showError);
addEventListener("hashchange", () => openAddress().catch(showError));

await openAddress().catch(async (error) => {
  await openNewCluster().finally(() => showError(error));
});

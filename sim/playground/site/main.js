// Starts the page, and opens and shares runs. Next: `player` for time, and `stage` for the user's actions.

import { Address } from "./address.js";
import { byId, copyText, create, seconds, setText, showBanner, showError } from "./dom.js";
import { decodeLink, encodeLink, readScenario, seedRun } from "./link.js";
import { Player } from "./player.js";
import { Simulator } from "./simulator.js";
import { describeWorld } from "./situation.js";
import { Stage } from "./stage.js";

/** @import { Saved } from "./address.js" */
/** @import { Inputs } from "./player.js" */

const FILE_NAME = "run.toml";
/** A new cluster has its first leader by then. */
const NEW_CLUSTER_US = 2_000_000;

/** @type {[Build, Simulator]} */
const [build, simulator] = await Promise.all([fetch("build.json").then((it) => it.json()), Simulator.load()]).catch((error) => {
  showError(error);
  throw error;
});
const player = new Player(simulator);
const address = new Address(player, { build: build.id, encode: linkToRun, isHome, open: openEntry });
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
 * @param {Inputs} inputs
 * @param {number} [atUs]
 */
function show(inputs, atUs) {
  showBanner("error", "");
  player.setPlaying(false);
  scrollTo(0, 0);
  return player.load(inputs, atUs);
}

/**
 * @param {Pick<Inputs, "source" | "name">} run
 * @param {string} bug
 * @param {number} [atUs]
 */
const openRun = async ({ source, name }, bug, atUs) => show({ source, name, add: [], mutant: mutantNumber(bug) }, atUs);

async function openNewCluster() {
  const isLoaded = await openRun({ source: { file: build.scenarios.default }, name: "new cluster" }, "", NEW_CLUSTER_US);
  if (isLoaded) player.setPlaying(!matchMedia("(prefers-reduced-motion: reduce)").matches);
}

/** @param {Inputs} inputs */
function isHome({ source, add, mutant }) {
  return "file" in source && source.file === build.scenarios.default && !add.length && !mutant;
}

/** The button that was pressed may be gone, and the explanation has to stay in view. */
const focusPlay = () => byId("play").focus({ preventScroll: true });

/** @param {Bug} bug */
const openLesson = ({ name, title }) => openRun({ source: { file: build.scenarios[name] }, name: title }, name).then(focusPlay, showError);

/** @param {File} file */
async function openFile(file) {
  const text = await readScenario(file.stream());
  // A downloaded run names its bug in its replay command.
  const bug = build.bugs.find(({ name }) => text.startsWith(`# Replay: $(sim mutants --build ${name})`));
  await openRun({ source: { file: text }, name: file.name }, bug?.name ?? byId("bug").value);
}

/** @param {Saved | undefined} saved */
async function openEntry(saved) {
  try {
    if (!saved) await (location.hash ? openLink(location.hash.slice(1)) : openNewCluster());
    else if (await show(saved.inputs, saved.atUs)) player.setPlaying(saved.isPlaying);
  } catch (error) {
    if (!player.run) await openNewCluster().catch(() => {});
    showError(error);
  }
}

/** @param {string} fragment */
async function openLink(fragment) {
  const link = await decodeLink(fragment);
  if (!(await openRun(link, link.bug, link.atUs))) return;
  /** @param {string} text */
  const addNotice = (text) => showBanner("notice", `${byId("notice").textContent} ${text}`.trim());
  const isOtherRun = link.hash !== null && link.hash !== player.run?.response.hash;
  if (link.build !== null && link.build !== build.id) {
    const result = link.hash === null ? "may differ" : isOtherRun ? "differs" : "is the same";
    addNotice(`This link was made by another build, ${link.build}; this is ${build.id}. The run ${result} here.`);
  } else if (isOtherRun) {
    addNotice("This run does not have the trace hash that its link states. The link may have been edited.");
  }
}

/** @param {string} bug */
async function switchBug(bug) {
  const inputs = player.pending ?? player.run?.inputs;
  if (inputs) await player.load({ ...inputs, mutant: mutantNumber(bug) }, player.nowUs);
}

function linkToRun() {
  const { scenario = "", hash, page } = player.run?.response ?? {};
  return encodeLink(scenario, { build: build.id, hash: hash ?? "", bug: currentBug()?.name ?? "", name: page?.caption.name ?? "" });
}

function replayCommand() {
  const bug = currentBug();
  return `${bug ? `$(sim mutants --build ${bug.name})` : "sim"} replay ${FILE_NAME} --compact`;
}

/** A bug's story is told only beside the run in which it happens. */
function drawLesson() {
  const bug = currentBug(), { caption, verdict } = player.run?.response.page ?? {}, hasFailed = verdict?.word !== "ok";
  byId("lesson").hidden = !bug;
  if (!bug) return;
  const isLesson = hasFailed && caption?.name === bug.title;
  const elsewhere = hasFailed ? `This bug is switched on, and the checker ${verdict?.rule} stops this run.` : "This bug is switched on, but no checker catches it in this run.";
  for (const part of /** @type {const} */ (["title", "remedy", "file", "real", "mutated"])) setText(byId(`lesson-${part}`), bug[part]);
  setText(byId("lesson-story"), isLesson ? bug.story : elsewhere);
  byId("lesson").classList.toggle("failed", hasFailed);
  byId("open-lesson").hidden = isLesson;
  byId("open-lesson").onclick = () => openLesson(bug);
}

player.addEventListener("run", () => {
  const { run } = player;
  if (!run) return;
  document.body.classList.add("has-run");
  document.title = isHome(run.inputs) ? "Posthaste playground" : `${run.response.page.caption.name}: Posthaste playground`;
  byId("bug").value = currentBug()?.name ?? "";
  drawLesson();
  showBanner("error", "");
  showBanner("notice", describeWorld(run));
  setText(byId("hash"), run.response.hash ?? "of the same panic");
  setText(byId("replay"), replayCommand());
  setText(byId("share-status"), "");
});
player.addEventListener("error", (event) => showError(/** @type {ErrorEvent} */ (event).error));

byId("copy").onclick = async () => {
  const moment = seconds(player.nowUs), link = address.link(), isCopied = copyText(link);
  try {
    await link;
  } catch (error) {
    return showError(error);
  }
  setText(byId("share-status"), (await isCopied) ? `The link to this run at ${moment} is copied.` : "Copy the link from the address bar.");
};
byId("download").onclick = () => {
  const { scenario, hash } = player.run?.response ?? {};
  const text = `# Replay: ${replayCommand()}\n${hash ? `# Trace hash: ${hash}\n` : ""}${scenario}`;
  const href = URL.createObjectURL(new Blob([text], { type: "application/toml" }));
  create("a", { href, download: FILE_NAME }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
};

for (const bug of build.bugs) {
  byId("bug").append(new Option(`bug: ${bug.title.toLowerCase()}`, bug.name));
  byId("bugs").append(create("button", { textContent: bug.title, onclick: () => openLesson(bug) }));
}
byId("bug").onchange = () => switchBug(byId("bug").value).catch(showError);
byId("use-real-code").onclick = () => switchBug("").then(focusPlay, showError);
byId("workload").append(...build.workloads.map((name) => new Option(name)));
byId("open-seed").onsubmit = (event) => {
  event.preventDefault();
  openRun(seedRun(byId("seed").value, byId("workload").value), byId("bug").value).catch(showError);
};
byId("file").onchange = () => {
  const file = byId("file").files?.[0];
  // So that the same file can be chosen again after an edit.
  byId("file").value = "";
  if (file) openFile(file).catch(showError);
};
byId("reset").onclick = () => openNewCluster().catch(showError);

await address.follow();

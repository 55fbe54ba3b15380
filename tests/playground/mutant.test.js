// The page's branches are the patches of sim/mutants. This builds a native simulator with one, which takes minutes.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { dirname } from "node:path";
import { test } from "node:test";
import { build, download, goTo, open, press, sim, text } from "./site.js";

test("a downloaded run with a bug switched on replays natively with that mutant, by the page's command", async (t) => {
  const page = await open(t);
  await press(page, build.bugs.find((it) => it.name === "vote-not-persisted").title);
  await goTo(page, 0.1);
  await press(page, "Skew clock: n3");
  const [, rule] = /^(\S+) is violated/.exec(await text(page, "title"));
  const [file, hash, command] = [await download(page), await text(page, "hash"), await text(page, "replay")];
  assert.equal((await sim("replay", file, "--quiet"))[0].verdict, "ok", "the real code passes");

  const env = { ...process.env, PATH: `${dirname(process.env.SIM)}:${process.env.PATH}`, FILE: file };
  const { stdout, stderr } = spawnSync("bash", ["-c", command.replace("run.toml", '"$FILE"')], { env, encoding: "utf8" });
  const verdict = stdout.split("\n").find((line) => line.startsWith("{"));
  assert.ok(verdict, stderr);
  const { oracle, trace_hash } = JSON.parse(verdict);
  assert.deepEqual([oracle, trace_hash], [rule, hash]);
});

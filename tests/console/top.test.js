// `posthaste top` in a real terminal, which Python's pty module provides.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after, test } from "node:test";
import { Cluster, PATIENCE, PROGRAMS, eventually } from "./cluster.js";

const cluster = await Cluster.start("--secure");
after(() => cluster.stop());

test("without a terminal, top prints JSON or says how to", async () => {
  assert.equal(JSON.parse(await cluster.posthaste("top", "--json")).nodes.length, 3);
  await assert.rejects(cluster.posthaste("top"), { code: 2, stderr: /--json/ });
});

test("top finds the console, outlives its node, and gives the terminal back", { timeout: 3 * PATIENCE }, async (t) => {
  await cluster.send("orders%1B%5D0;title%07", "BOOTS");
  const pty = "import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) != 0)";
  const command = ["sh", "-c", 'stty rows 30 cols 120; exec "$0" top', `${PROGRAMS}/posthaste`];
  const top = spawn("python3", ["-c", pty, ...command], { env: cluster.env });
  t.after(() => top.kill());
  let written = "";
  top.stdout.on("data", (bytes) => (written += bytes));
  const shows = (text) => eventually(() => assert(written.includes(text), JSON.stringify(written)));
  await shows("orders\\u{1b}]0;title\\u{7}");
  process.kill(cluster.nodes[0].pid, "SIGKILL");
  await shows("unreachable");
  top.stdin.write("\r");
  await shows("BOOTS");
  top.stdin.write("q");
  assert.deepEqual(await once(top, "close"), [0, null]);
  assert(written.includes("\x1b[?1049l") && !written.includes("\x1b]0;"));
});

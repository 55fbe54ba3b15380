// Real clusters of three nodes on free ports, and requests to them.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { check } from "./contract.js";

export const PROGRAMS = process.env.PROGRAMS ?? `${process.env.CARGO_TARGET_DIR ?? "target"}/debug`;
/** Nothing takes this long unless it hangs. */
export const PATIENCE = 60_000;

const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^POSTHASTE|^RUST_LOG/.test(name)));

/** Repeats `attempt` until it throws no more. */
export async function eventually(attempt) {
  for (const start = Date.now(); ; await sleep(50)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() - start > PATIENCE) throw error;
    }
  }
}

export class Cluster {
  home = mkdtempSync(`${tmpdir()}/posthaste-`);
  env = { ...env };
  /** Each has `node`, `pid` and `url`. */
  nodes = [];

  /** Runs `posthasted cluster`, and follows what it prints. */
  static async start(...flags) {
    const it = new Cluster();
    const options = { env, stdio: ["ignore", "pipe", "pipe"] };
    it.process = spawn(`${PROGRAMS}/posthasted`, ["cluster", "--data", `${it.home}/data`, ...flags], options);
    process.on("exit", () => it.process.kill());
    const complaint = text(it.process.stderr);
    for await (const line of createInterface(it.process.stdout)) {
      const [, node, pid, data] = line.match(/node (\d) .* process (\d+) +(.+)/) ?? [];
      if (node) it.nodes.push({ node: Number(node), pid: Number(pid), data });
      const [, variable, value] = line.match(/export (POSTHASTE_\w+)=(.+)/) ?? [];
      if (variable) it.env[variable] = value;
      it.url ??= line.match(/Console: (\S+)\//)?.[1];
      if (line.startsWith("Ctrl-C")) break;
    }
    if (!it.url) throw new Error(await complaint);
    for (const node of it.nodes) {
      const logged = () => readFileSync(`${node.data}.log`, "utf8").match(/HTTP at ([\d.:]+)/)[1];
      node.url = `${new URL(it.url).protocol}//${await eventually(logged)}`;
    }
    if (it.env.POSTHASTE_PASS) {
      it.token = await it.posthaste("pass", "token");
      it.ca = await it.posthaste("pass", "authority");
    }
    return it;
  }

  async stop() {
    if (this.process.kill()) await once(this.process, "exit");
    rmSync(this.home, { recursive: true });
  }

  async posthaste(...words) {
    return (await promisify(execFile)(`${PROGRAMS}/posthaste`, words, { env: this.env })).stdout.trim();
  }

  async addUser(name, ...rights) {
    const pass = `${this.home}/${name}.pass`;
    await eventually(() => this.posthaste("user", "add", name, ...rights, "--out", pass));
    return { pass, token: await this.posthaste("--pass", pass, "pass", "token") };
  }

  /** The nodes, the leader first. */
  byRole() {
    return eventually(async () => {
      const lines = (await this.posthaste("nodes", "--json")).split("\n").map((line) => JSON.parse(line));
      const { node } = lines.find((it) => it.role === "leader");
      return this.nodes.toSorted((a, b) => (b.node === node) - (a.node === node));
    });
  }

  /** Sends a request like `POST /path`. Checks its status, and both bodies against the OpenAPI document. */
  async call(line, body, { status = 200, token = this.token, url = this.url, headers = {} } = {}) {
    const [method, path] = line.split(" ");
    const isJson = body?.constructor === Object;
    if (token) headers.authorization = `Bearer ${token}`;
    const options = { method, path, headers, ca: this.ca, signal: AbortSignal.timeout(PATIENCE) };
    const request = (this.ca ? https : http).request(url, options).end(isJson ? JSON.stringify(body) : body);
    const [response] = await once(request, "response");
    const answer = await text(response);
    if (response.statusCode !== status) throw new Error(`${line}: ${response.statusCode}, not ${status}: ${answer}`);
    check(method, path, isJson && body, status, JSON.parse(answer), headers);
    return JSON.parse(answer);
  }

  create(queue, settings) {
    return this.call(`PUT /queues/${queue}`, settings, { status: 201 });
  }

  send(queue, ...bodies) {
    return this.call(`POST /queues/${queue}/batch`, { messages: bodies.map((body) => ({ body })) });
  }

  async receive(queue, query = "max=100") {
    return (await this.call(`POST /queues/${queue}/receive?${query}`)).messages;
  }

  /** Creates a queue, and lets these messages fail into `QUEUE.dead`. */
  async bury(queue, ...bodies) {
    await this.create(queue, { max_deliveries: 1, dead_letter: `${queue}.dead` });
    await this.send(queue, ...bodies);
    await this.call(`POST /queues/${queue}/nack`, { handles: (await this.receive(queue)).map((it) => it.handle) });
  }
}

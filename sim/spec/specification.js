// Evaluates the actions of trace.qnt one call at a time, with Quint's own interpreter.
//
// Quint's command line cannot read a trace, and takes minutes to compile one into a test. So this uses its internal
// modules, and package.json pins the exact version.

import { readFileSync } from "node:fs";
import { basename, dirname } from "node:path";
import { fileURLToPath } from "node:url";
import quint from "@informalsystems/quint";
import { newRng } from "@informalsystems/quint/dist/src/rng.js";
import { Context } from "@informalsystems/quint/dist/src/runtime/impl/Context.js";
import { Builder, buildDef, buildExpr } from "@informalsystems/quint/dist/src/runtime/impl/builder.js";
import { rv } from "@informalsystems/quint/dist/src/runtime/impl/runtimeValue.js";
import { newTraceRecorder } from "@informalsystems/quint/dist/src/runtime/trace.js";

/** @import { RuntimeValue } from "@informalsystems/quint/dist/src/runtime/impl/runtimeValue.js" */
/** @import { EvalFunction } from "@informalsystems/quint/dist/src/runtime/impl/builder.js" */
/** @import { QuintEx } from "@informalsystems/quint" */

/** An action's name and its arguments. @typedef {[string, ...unknown[]]} Call */

const MAIN = fileURLToPath(new URL("trace.qnt", import.meta.url));

/**
 * @param {any} json A value in Quint's JSON format (ITF), with plain numbers.
 * @returns {RuntimeValue}
 */
function toValue(json) {
  if (typeof json === "number") return rv.mkInt(json);
  if (typeof json === "boolean") return rv.mkBool(json);
  if (Array.isArray(json)) return rv.mkList(json.map(toValue));
  if ("#set" in json) return rv.mkSet(json["#set"].map(toValue));
  if ("#tup" in json) return rv.mkTuple(json["#tup"].map(toValue));
  if ("tag" in json) return rv.mkVariant(json.tag, toValue(json.value));
  return rv.mkRecord(Object.entries(json).map(([field, value]) => [field, toValue(value)]));
}

/**
 * As Quint source, but with only the ends of long lists.
 * @param {QuintEx} it
 * @returns {string}
 */
function show(it) {
  if (it.kind !== "app") return quint.expressionToString(it);
  const parts = it.args.map(show);
  const pairs = (/** @type {string} */ between) =>
    parts.flatMap((part, at) => (at % 2 ? [parts[at - 1].replaceAll('"', "") + between + part] : []));
  switch (it.opcode) {
    case "Rec":
      return `{ ${pairs(": ").join(", ")} }`;
    case "variant":
      return pairs("(")[0].replace(/$/, ")").replace("(())", "");
    case "List":
      return `[${parts.length > 2 ? `…${parts.length - 1} more, ${parts.at(-1)}` : parts.join(", ")}]`;
    default:
      return `${it.opcode === "Tup" ? "" : it.opcode}(${parts.join(", ")})`;
  }
}

/** @param {Call} call */
export function showCall([name, ...args]) {
  return `${name}(${args.map((it) => show(rv.toQuintEx(toValue(it)))).join(", ")})`;
}

export class Specification {
  /** @type {Map<string, string>} */
  #sources = new Map();
  #parsed;
  #builder;
  #context;
  /** @type {Map<string, EvalFunction>} */
  #actions = new Map();
  /** The first guard that was false in this call. @type {bigint | undefined} */
  #failedGuard;

  constructor() {
    const path = quint.fileSourceResolver(this.#sources).lookupPath(dirname(MAIN), basename(MAIN));
    this.#parsed = quint.parse(quint.newIdGenerator(), MAIN, path, readFileSync(MAIN, "utf8"), this.#sources);
    if (this.#parsed.errors.length > 0) throw new Error(`cannot parse ${MAIN}: ${this.#parsed.errors[0].message}`);
    this.#builder = new Builder(this.#parsed.table, false);
    const rng = newRng(0n);
    this.#context = new Context(newTraceRecorder(0, rng), rng.next, this.#builder.varStorage);
    for (const module of this.#parsed.modules) {
      quint.walkModule({ enterApp: (app) => app.opcode === "actionAll" && app.args.forEach((it) => this.#watch(it)) }, module);
    }
    for (const it of this.#parsed.modules.flatMap((module) => module.declarations)) {
      if (it.kind === "def" && it.qualifier === "action") this.#actions.set(it.name, buildDef(this.#builder, it));
    }
  }

  /**
   * Takes a step.
   * @param {Call} call
   * @returns {string | undefined} Why the specification does not allow it.
   */
  step([name, ...args]) {
    const action = this.#actions.get(name);
    if (!action) throw new Error(`the specification has no action \`${name}\`; build sim from this checkout`);
    this.#failedGuard = undefined;
    const found = action(this.#context);
    const result = args.length > 0 ? found.chain((it) => it.toArrow()(this.#context, args.map(toValue))) : found;
    if (result.isLeft()) return `${this.#quote(result.value.reference)}: ${result.value.message}`;
    if (!result.value.toBool()) return this.#quote(this.#failedGuard);
    this.#context.varStorage.shiftVars();
    return undefined;
  }

  /**
   * The fields of a node, one to a line.
   * @param {number} node
   */
  showNode(node) {
    const nodes = this.#context.varStorage.asRecord().toOrderedMap().get("nodes");
    const fields = nodes?.toMap().get(rv.mkInt(node))?.toOrderedMap() ?? [];
    return [...fields].map(([field, value]) => `${field}: ${show(rv.toQuintEx(value))}`);
  }

  /** @param {QuintEx} guard */
  #watch(guard) {
    /** @type {EvalFunction | undefined} */
    let evaluate;
    this.#builder.memo.set(guard.id, (context) => {
      if (!evaluate) {
        this.#builder.memo.delete(guard.id);
        evaluate = buildExpr(this.#builder, guard);
      }
      const result = evaluate(context);
      if (result.isRight() && !result.value.toBool()) this.#failedGuard ??= guard.id;
      return result;
    });
  }

  /** @param {bigint | undefined} expression */
  #quote(expression) {
    const at = this.#parsed.sourceMap.get(expression ?? -1n);
    if (!at) return "an unknown guard";
    const lines = readFileSync(at.source, "utf8").split("\n").slice(at.start.line, (at.end ?? at.start).line + 1);
    return `${basename(at.source)}:${at.start.line + 1}: ${lines.map((it) => it.trim()).join(" ")}`;
  }
}

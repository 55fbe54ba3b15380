// Holds real requests and answers to the OpenAPI document. Here a field that it does not describe is an error.

import Ajv from "ajv/dist/2020.js";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

export const document = JSON.parse(readFileSync(new URL("../../node/gateway/src/rest/openapi.json", import.meta.url)));

const ajv = new Ajv({ allowUnionTypes: true, formats: { uuid: /^[0-9a-f-]{36}$/ } });

/** Resolves references, and closes every object that is not a part of another. */
function closed(value, isPart) {
  if (Array.isArray(value)) return value.map((it) => closed(it, isPart));
  if (typeof value !== "object") return value;
  if (value.$ref) return closed(value.$ref.split("/").slice(1).reduce((at, name) => at[name], document), isPart);
  const copy = Object.fromEntries(Object.entries(value).map(([name, it]) => [name, closed(it, name === "allOf")]));
  return (copy.properties || copy.allOf) && !isPart ? { type: "object", ...copy, unevaluatedProperties: false } : copy;
}

const operations = Object.entries(closed(document.paths)).flatMap(([path, { parameters, ...methods }]) =>
  Object.entries(methods).map(([method, operation]) => ({
    pattern: new RegExp(`^${method.toUpperCase()} ${path.replace(/{\w+}/g, "[^/]*")}$`),
    ...operation,
  })));

/** The operations and parameters that no successful request has used yet. */
export const unused = new Set(operations.flatMap(({ operationId, parameters = [] }) =>
  [operationId, ...parameters.map(({ name }) => `${operationId} ${name}`)]));

export function check(method, target, sent, status, answer, headers = {}) {
  const [path, query] = target.split("?");
  const fits = ({ content }, value) =>
    assert(ajv.validate(content["application/json"].schema, value), `${method} ${target}: ${JSON.stringify(ajv.errors)}`);
  const operation = operations.find(({ pattern }) => pattern.test(`${method} ${path}`));
  fits(operation?.responses[status] ?? operations[0].responses.default, answer);
  if (status >= 300) return;
  if (sent) fits(operation.requestBody, sent);
  unused.delete(operation.operationId);
  for (const name of [...new URLSearchParams(query).keys(), ...Object.keys(headers)]) unused.delete(`${operation.operationId} ${name}`);
}

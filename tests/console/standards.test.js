// Plain HTTP as RFC 9110 and 9112 let a client speak it, and the bounds of what it may send.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import { gzipSync } from "node:zlib";
import { Cluster, eventually } from "./cluster.js";

const cluster = await Cluster.start();
after(() => cluster.stop());

const call = cluster.call.bind(cluster);
const open = () => connect(Number(new URL(cluster.url).port), "127.0.0.1");
const head = (lines) => `${[...lines, "Connection: close"].join("\r\n")}\r\n\r\n`;
const TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/** The whole answer to these lines and this body. */
function raw(lines, body = "") {
  const socket = open();
  socket.write(head(lines) + body);
  return text(socket);
}

test("a message keeps the type, the encoding and the trace of its request, unless it has its own", async () => {
  const zipped = gzipSync("{}");
  const headers = { "content-type": "application/json", "content-encoding": "gzip", traceparent: TRACE, tracestate: "a=b" };
  await call("POST /queues/typed/messages", zipped, { headers });
  await call("POST /queues/typed/messages?header=Content-Type=a/b&header=traceparent=own", zipped, { headers });
  const messages = [{ body: "" }, { body: "", headers: [["traceparent", "own"]] }];
  await call("POST /queues/typed/batch", { messages }, { headers: { "content-type": "application/json", traceparent: TRACE } });
  await call(`POST /queues/typed/messages?${"header=a=b&".repeat(64)}`, "", { headers });
  const got = await cluster.receive("typed");
  assert.equal(got[0].body_base64, zipped.toString("base64"));
  assert.deepEqual(got.map((it) => Object.fromEntries(it.headers)), [
    headers,
    { "Content-Type": "a/b", traceparent: "own", "content-encoding": "gzip" },
    { traceparent: TRACE },
    { traceparent: "own" },
    { a: "b" },
  ]);
});

test("what would be stored wrongly is refused", async () => {
  assert.match(await raw(["POST /queues/refused/messages HTTP/1.0"], "boots"), /^HTTP\/1.0 411 /);
  assert.match(await raw(["PUT /queues/refused HTTP/1.0", "Content-Type: application/json"], "{}"), /^HTTP\/1.0 411 /);
  const post = ["POST /queues/refused/messages HTTP/1.1", "Host: localhost"];
  assert.match(await raw([...post, "Transfer-Encoding: gzip, chunked"], "1\r\na\r\n0\r\n\r\n"), /^HTTP\/1.1 501 /);
  assert.match(await raw([...post, "Host: site.test"]), /^HTTP\/1.1 400 /);
  assert.match((await call("POST /queues/refused/batch", { messages: [{ body: "a" }, {}] }, { status: 400 })).error, /`body`/);
  const zipped = { method: "PUT", body: gzipSync("{}"), headers: { "content-encoding": "gzip" } };
  const answer = await fetch(`${cluster.url}/queues/refused`, zipped);
  assert.deepEqual([answer.status, answer.headers.get("accept-encoding")], [415, "identity"]);
  const missing = await fetch(`${cluster.url}/queues/refused`);
  assert.deepEqual([missing.status, missing.headers.get("cache-control")], [404, "no-store"]);
});

test("a body may come in chunks, after 100 Continue, with HTTP/1.0, and to an absolute target", async () => {
  const post = ["POST /queues/framed/messages HTTP/1.1", "Host: localhost"];
  await raw([...post, "Transfer-Encoding: chunked"], "1;x=y\r\na\r\n1\r\nb\r\n0\r\nTrailer: t\r\n\r\n");
  const socket = open();
  socket.write(head([...post, "Expect: 100-continue", "Content-Length: 1"]));
  assert.match(String(await once(socket, "data")), /^HTTP\/1.1 100 /);
  socket.write("c");
  await once(socket, "close");
  await raw(["POST /queues/framed/messages HTTP/1.0", "Content-Length: 1"], "d");
  await raw(["POST http://localhost/queues/framed/messages HTTP/1.1", "Host: site.test", "Content-Length: 1"], "e");
  assert.match(await raw(["GET http://site.test/queues HTTP/1.1", "Host: localhost"]), /^HTTP\/1.1 403 /);
  const got = await cluster.receive("framed");
  assert.deepEqual(got.map((it) => it.body), ["ab", "c", "d", "e"]);
  assert.match(await raw([`POST /queues/framed/ack?handle=${got[0].handle} HTTP/1.0`]), /^HTTP\/1.0 200 /);
});

test("HEAD and OPTIONS tell what a path has", async () => {
  const ask = (method, path) => fetch(cluster.url + path, { method });
  const length = async (method) => (await ask(method, "/openapi.json")).headers.get("content-length");
  assert.equal(await length("HEAD"), await length("GET"));
  for (const [method, path, status, allow] of [
    ["OPTIONS", "/queues/q", 204, "DELETE, GET, HEAD, PATCH, PUT, OPTIONS"],
    ["OPTIONS", "/nowhere", 404, null],
    ["PUT", "/queues/q/purge", 405, "POST, OPTIONS"],
    ["POST", "/console/state", 405, "GET, HEAD, OPTIONS"],
    ["DELETE", "/openapi.json", 405, "GET, HEAD, OPTIONS"],
  ]) {
    const answer = await ask(method, path);
    assert.deepEqual([answer.status, answer.headers.get("allow")], [status, allow]);
  }
  assert.match(await raw(["OPTIONS * HTTP/1.1", "Host: localhost"]), /^HTTP\/1.1 204 /);
});

test("a condition that does not hold changes nothing", async () => {
  for (const status of [201, 412]) await call("PUT /queues/held", "", { status, headers: { "if-none-match": "*" } });
  await call("DELETE /queues/held", "", { status: 412, headers: { "if-match": '"old"' } });
  await call("DELETE /queues/held", "", { headers: { "if-match": "*" } });
});

test("a whole number may be written as a float, and what is optional as null", async () => {
  const settings = await cluster.create("floats", '{"max_age_ms": 172800000.0, "max_deliveries": 1e1}');
  assert.deepEqual([settings.max_age_ms, settings.max_deliveries], [172_800_000, 10]);
  for (const wrong of ["1.5", "-1.0", "1e10", '"1"']) {
    const { error } = await call("PATCH /queues/floats", `{"max_deliveries": ${wrong}}`, { status: 400 });
    assert.match(error, /^max_deliveries: /);
  }
  await call("POST /queues/floats/batch", '{"messages": [{"body": "a", "headers": null, "delay": null}]}');
});

test("too many of anything are counted, and no error repeats long input", async () => {
  const long = "x".repeat(30_000);
  const tags = Object.fromEntries(Array.from({ length: 1025 }, (_, at) => [at, ""]));
  for (const [line, body, words] of [
    ["POST /queues/no/ack", { handles: Array(50_000).fill("1.0.1") }, /^50000 handles; split them into requests of 4096/],
    ["POST /queues/no/ack?handle=1.0.1", { handles: Array(4096).fill("1.0.1") }, /^4097 handles/],
    ["POST /queues/no/batch", { messages: [{ body: "", headers: Array(9999).fill(["", ""]) }] }, /9999 headers; .* 64/],
    ["PUT /queues/no", { tags }, /^tags: give at most 1024/],
    ["PUT /queues/no", { tags: [{ "": 0 }] }, /^tags: /],
    ["PUT /queues/no", { [long]: 1 }, /^unknown setting .*paused/],
    ["PUT /queues/no", { paused: long }, /^paused: .*boolean/],
    ["POST /queues/no/ack", { handles: [long] }, /is not a handle/],
    ["POST /queues/no/batch", { messages: [{ body: "", delay: long }] }, /^delay: .*unit/],
    ["POST /queues/no/batch", { messages: [{ body: "", id: long }] }, /UUID/],
    [`POST /queues/no/receive?${long.slice(20_000)}`, "", /^unknown parameter .*lease/],
  ]) {
    const { error } = await call(line, body, { status: 400 });
    assert.match(error, words);
    assert(error.length < 700, error);
  }
});

test("many batches of short messages take turns, and all are stored", async () => {
  const messages = Array(4096).fill({ body: "", headers: Array(16).fill(["a", "b"]) });
  await Promise.all(Array.from({ length: 6 }, () => call("POST /queues/short/batch", { messages })));
  assert.equal((await call("GET /queues/short")).available, 6 * 4096);
});

test("rights come before the body is read as JSON, and the leader audits the denial", async (t) => {
  const secured = await Cluster.start("--secure");
  t.after(() => secured.stop());
  const { token } = await secured.addUser("nobody", "--browse", "other");
  for (const line of ["PUT /queues/q", "PATCH /queues/q", "POST /queues/q/batch", "POST /queues/q/ack"]) {
    assert.match((await secured.call(line, "no JSON", { token, status: 403 })).error, /`nobody` may not/);
  }
  await eventually(() => assert(secured.nodes.some((it) => readFileSync(`${it.data}.log`, "utf8").includes("`nobody` may not"))));
  await secured.posthaste("user", "set", "nobody", "--manage", "q");
  await secured.call("PUT /queues/q", "", { token, status: 201 });
});

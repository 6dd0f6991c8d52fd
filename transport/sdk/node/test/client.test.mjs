import assert from "node:assert/strict";
import { test } from "node:test";
import { Busy, parseMs } from "../dist/busy.js";
import { Client } from "../dist/index.js";
import { aborted, busy, committed, disconnect, failure, silence, startNode, TXID } from "./fakes.mjs";

const payloads = { orders: { item: "tea" } };
const clientOf = (nodes, options) => new Client({ endpoints: nodes.map(({ url }) => url), ...options });

test("calls share one connection", async (t) => {
  const node = await startNode(t, [committed]);
  const client = clientOf([node]);
  for (let i = 0; i < 3; i++) await client.submit(payloads);
  assert.equal(node.connections, 1);
  assert.equal(new Set(node.requests.map(({ key }) => key)).size, 3);
});

for (const [name, reply] of Object.entries({
  "closes the connection": disconnect,
  "breaks off its response": (response) => response.writeHead(200).write("{", () => response.destroy()),
  "has no leader": failure(503, "NOT_LEADER"),
  "is busy": failure(429, "BUSY"),
  "does not know the outcome": failure(504, "OUTCOME_UNKNOWN"),
  "is behind a failing proxy": (response) => response.writeHead(502).end("<html>"),
})) {
  test(`the same request goes to the next node if one ${name}`, async (t) => {
    const [bad, good] = [await startNode(t, [reply]), await startNode(t, [committed])];
    const client = clientOf([bad, good]);
    assert.equal((await client.submit(payloads)).txid, TXID);
    assert.deepEqual(good.requests, bad.requests);
    await client.submit(payloads);
    assert.equal(bad.requests.length, 1, "the client stays with the node that answered");
  });
}

test("a silent node is abandoned", async (t) => {
  const client = clientOf([await startNode(t, [silence]), await startNode(t, [committed])], { requestTimeoutMs: 300 });
  assert.equal((await client.submit(payloads)).txid, TXID);
});

test("retries end, and a request that may have run is unknown", async (t) => {
  const client = clientOf([await startNode(t, [disconnect])], { patienceMs: 1000 });
  await assert.rejects(client.submit(payloads, { timeoutMs: 1 }), { name: "UnknownError" });
});

test("the client gives up if Retry-After exceeds patienceMs", async (t) => {
  const node = await startNode(t, [failure(429, "BUSY", { "retry-after": "3600" })]);
  await assert.rejects(clientOf([node]).submit(payloads), { name: "UnavailableError", message: /busy/ });
  assert.equal(node.requests.length, 1);
});

test("an overloaded participant does not move the client to another node, and the error says busy", async (t) => {
  const nodes = [await startNode(t, [busy("orders"), busy("orders"), busy("orders", "1m30s")]), await startNode(t, [committed])];
  await assert.rejects(clientOf(nodes).submit(payloads), { name: "UnavailableError", busy: true });
  assert.deepEqual(nodes.map(({ requests }) => requests.length), [3, 0]);
});

test("the pause after BUSY is the delay plus a growing random time", (t) => {
  t.mock.method(Math, "random", () => 0.5);
  const response = new Busy("busy", undefined, parseMs("100ms"));
  assert.deepEqual([0, 1, 2, 5, 2000].map((attempt) => response.pauseMs(attempt)), [150, 200, 300, 1100, 1100]);
  assert.deepEqual(["1m0.5s", "500µs", undefined].map(parseMs), [60_500, 0.5, 0]);
});

test("a rejection is not retried", async (t) => {
  const node = await startNode(t, [failure(403, "PERMISSION_DENIED")]);
  await assert.rejects(clientOf([node]).submit(payloads), { name: "RejectedError", reason: "PERMISSION_DENIED" });
  assert.equal(node.requests.length, 1);
});

test("a rejection after a lost response leaves the outcome unknown", async (t) => {
  const node = await startNode(t, [disconnect, failure(401, "UNAUTHENTICATED")]);
  await assert.rejects(clientOf([node]).submit(payloads), { name: "UnknownError" });
});

test("only retryable aborts run again, and only a few times", async (t) => {
  for (const [retry, runs] of [[false, 1], [true, 3]]) {
    const node = await startNode(t, [aborted(retry)]);
    await assert.rejects(clientOf([node]).submit(payloads), { name: "AbortedError", txid: TXID, reason: aborted(retry).reason });
    assert.equal(node.requests.length, runs);
  }
});

test("damage is an error for either outcome and is never retried", async (t) => {
  for (const decision of [committed, aborted(true)]) {
    const node = await startNode(t, [{ ...decision, damage: "heuristic-hazard" }]);
    await assert.rejects(clientOf([node]).submit(payloads), { name: "DamagedError", outcome: decision.outcome, damage: "heuristic-hazard" });
    assert.equal(node.requests.length, 1);
  }
});

test("invalid settings are reported before any request", async (t) => {
  const node = await startNode(t, [committed]);
  assert.throws(() => clientOf([]), /no endpoints/);
  assert.throws(() => clientOf([{ url: node.url.replace("http://", "") }]), /HTTP API/);
  assert.throws(() => clientOf([node], { token: "secret" }), /require https/);
  assert.throws(() => clientOf([node], { patienceMs: NaN }), /patienceMs/);
  await assert.rejects(clientOf([node]).submit(payloads, { key: "" }), /key must be/);
  await assert.rejects(clientOf([node]).transaction({ timeout: 5 }, assert.fail), /"timeout" is not an option/);
  await assert.rejects(clientOf([node]).join("../participants", {}, assert.fail), { reason: "INVALID_REQUEST" });
  assert.equal(node.connections, 0);
});

test("a read is retried until it succeeds", async (t) => {
  const result = { position: 7, results: { orders: { sum: [] } }, damaged: [TXID] };
  const node = await startNode(t, [disconnect, failure(503, "NOT_LEADER"), failure(503, "READ_UNAVAILABLE"), result]);
  assert.deepEqual(await clientOf([node]).read(payloads, { timeoutMs: 2000 }), result);
  assert.deepEqual(node.requests, Array(4).fill({ branches: [{ participant: "orders", json: payloads.orders }], timeout: "2s" }));
});

test("a read may take longer than requestTimeoutMs", async (t) => {
  const node = await startNode(t, [(response) => setTimeout(() => response.end('{"position":7}'), 50)]);
  const result = await clientOf([node], { requestTimeoutMs: 1 }).read(payloads, { timeoutMs: 60_000 });
  assert.deepEqual([result, node.requests.length], [{ position: 7, results: {}, damaged: [] }, 1]);
});

test("a read is never unknown", async (t) => {
  const client = clientOf([await startNode(t, [disconnect])], { patienceMs: 100 });
  await assert.rejects(client.read(payloads, { timeoutMs: 1 }), { name: "UnavailableError" });
});

for (const [status, sent, reason, message] of [
  [400, "READ_REJECTED", "READ_REJECTED", /read_rejected/],
  [404, "UNKNOWN_PARTICIPANT", "UNKNOWN_PARTICIPANT", /unknown_participant/],
]) {
  test(`a read is not retried after ${sent}`, async (t) => {
    const node = await startNode(t, [failure(status, sent)]);
    await assert.rejects(clientOf([node]).read(payloads), { name: "RejectedError", reason, message });
    assert.equal(node.requests.length, 1);
  });
}

test("an abort by key succeeds only on a confirmed abort", async (t) => {
  for (const [reply, name, patienceMs] of [
    [failure(404, "NO_SUCH_METHOD"), "RejectedError"],
    [failure(409, "KEYS_LOST"), "UnknownError"],
    [failure(503, "NOT_LEADER"), "UnknownError", 50],
    [{ outcome: "undecided" }, "UnknownError"],
    [{ ...aborted(), damage: "heuristic-commit" }, "DamagedError"],
  ]) {
    await assert.rejects(clientOf([await startNode(t, [reply])], { patienceMs }).abortKey("order-1"), { name });
  }
});

test("an integer that a number would round arrives as a string", async (t) => {
  const json = '{"id":1234567890123456789,"all":[-9007199254740993,9007199254740992,9007199254740991,0.12345678901234567,1e30],"note":"\\" 1234567890123456789"}';
  const want = { id: "1234567890123456789", all: ["-9007199254740993", "9007199254740992", 2 ** 53 - 1, Number("0.12345678901234567"), 1e30], note: '" 1234567890123456789' };
  const answering = async (body) => clientOf([await startNode(t, [(response) => response.end(body)])]);
  const client = await answering(`{"outcome":"committed","results":{"orders":${json}},"value":100000000000000000000}`);
  assert.deepEqual((await client.submit(payloads)).results.orders, want);
  assert.deepEqual((await client.read(payloads)).results.orders, want);
  assert.equal((await client.inquireKey("order-1")).result.value, 1e20);
  const { reason } = await (await answering(`{"outcome":"aborted","reason":{"code":"vote","values":${json}}}`)).submit(payloads).catch((error) => error);
  assert.deepEqual(reason.values, want);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, pg } from "../dist/index.js";
import { aborted, committed, disconnect, failure, fakePool, SECRET, startNode, TXID } from "./fakes.mjs";

const header = `${TXID}.${SECRET}`;
const branch = { branch: 1, sql: { dialect: "postgres", begin: ["MARK"], prepare: ["PREPARE"] } };
const begun = { txid: TXID, join: header, template: { id: "t1", branches: [branch.sql] } };

// The log has the calls to the node and the statements on the pool, in the order in which they happened.
async function setUp(t, replies, failing) {
  const log = [];
  const { url, requests } = await startNode(t, replies, log);
  const client = new Client({ endpoints: [url] });
  const orders = pg(fakePool(log, failing));
  const run = (work, options) => client.transactionWithResult({ orders, ...options }, work);
  return { client, orders, run, requests, steps: () => log.join(" ").replaceAll(";\n", " ") };
}

test("the ORM commits after the decision, and its failure to do so is ignored", async (t) => {
  const { run, steps } = await setUp(t, [begun, { ...committed, owed: ["orders"] }], "COMMIT");
  const result = await run(({ orders }) => orders.query("INSERT").then(() => 7n));
  assert.deepEqual(result, { txid: TXID, value: 7n, results: {}, owed: ["orders"], replayed: false });
  assert.equal(steps(), ":begin BEGIN MARK INSERT PREPARE :commit COMMIT destroy");
});

test("a retried Begin is the same attempt", async (t) => {
  const { run, requests } = await setUp(t, [disconnect, failure(409, "KEY_IN_PROGRESS"), begun, committed]);
  await run(() => {}, { key: "order-1" });
  assert.match(requests[0].secret, /^[\w-]{16,64}$/);
  assert.deepEqual(requests.slice(1, 3), [requests[0], requests[0]]);
});

test("an error in the function releases the locks, aborts and is rethrown", async (t) => {
  const { run, steps } = await setUp(t, [begun, aborted()]);
  const error = new Error("out of stock");
  await assert.rejects(run(() => Promise.reject(error)), (thrown) => thrown === error);
  assert.equal(steps(), ":begin BEGIN MARK ROLLBACK release :abort");
});

test("a failed PREPARE aborts, and damage takes precedence over its error", async (t) => {
  const { run, steps } = await setUp(t, [begun, { ...aborted(), damage: "heuristic-commit" }], "PREPARE");
  await assert.rejects(run(() => {}), (error) => error.name === "DamagedError" && error.cause.message === "PREPARE failed");
  assert.equal(steps(), ":begin BEGIN MARK PREPARE ROLLBACK release :abort");
});

test("a PREPARE that fails after the timeout reports the abort", async (t) => {
  const reason = { code: "timeout", retry: true };
  const { run } = await setUp(t, [begun, { ...aborted(), reason }], "PREPARE");
  await assert.rejects(run(() => {}), { name: "AbortedError", reason });
});

test("a commit that comes too late reports why the transaction was aborted", async (t) => {
  const { run } = await setUp(t, [begun, failure(409, "TRANSACTION_ABORTED"), aborted()]);
  await assert.rejects(run(() => {}), { name: "AbortedError", reason: aborted().reason });
});

test("a lost response to Commit is unknown, and does not abort", async (t) => {
  const { run, steps } = await setUp(t, [begun, disconnect, failure(429, "BUSY", { "retry-after": "3600" })]);
  await assert.rejects(run(() => {}), { name: "UnknownError", txid: TXID });
  assert.equal(steps(), ":begin BEGIN MARK PREPARE :commit :commit ROLLBACK release");
});

test("a failed tx.prepare aborts even if it was not awaited", async (t) => {
  const { run, steps } = await setUp(t, [begun, failure(404, "UNKNOWN_PARTICIPANT"), aborted()]);
  await assert.rejects(run(({ tx }) => void tx.prepare("events", {})), { reason: "UNKNOWN_PARTICIPANT" });
  assert.equal(steps(), ":begin BEGIN MARK :enlist ROLLBACK release :abort");
});

test("handles cannot be used after the function has ended", async (t) => {
  const { run } = await setUp(t, [begun, committed]);
  const { value: { orders, query, tx } } = await run((handles) => {
    assert.throws(() => handles.orders.release(), { name: "RefusedError" });
    return { ...handles, query: handles.orders.query };
  });
  for (const late of [() => orders.query("INSERT"), () => query("INSERT"), () => tx.add("events", {})]) {
    assert.throws(late, { name: "RefusedError" });
  }
});

test("a value that cannot be stored for replays aborts before PREPARE", async (t) => {
  for (const value of [7n, "x".repeat(4096)]) {
    const { run, steps } = await setUp(t, [begun, aborted()]);
    await assert.rejects(run(() => value, { key: "order-1" }), { name: "RefusedError", message: /JSON of at most 4 KiB/ });
    assert.equal(steps(), ":begin BEGIN MARK ROLLBACK release :abort");
  }
});

test("a joined service prepares with the secret and never commits", async (t) => {
  const { client, orders, requests, steps } = await setUp(t, [branch]);
  assert.equal(await client.join(header, { orders }, ({ tx }) => tx.header), header);
  assert.deepEqual(requests, [{ branch: { participant: "orders" }, external: true, secret: SECRET }]);
  assert.equal(steps(), ":enlist BEGIN MARK PREPARE COMMIT release");
});

test("tx.abort rolls back and returns the function's value, without storing it or running again", async (t) => {
  const { client, orders, requests, steps } = await setUp(t, [begun, aborted(true)]);
  const value = await client.transaction({ orders, key: "order-1", attempts: 3 }, async ({ tx }) => {
    tx.abort("declined");
    await assert.rejects(tx.add("events", {}), { name: "AbortedError" });
    return { id: 7n, tx };
  });
  assert.deepEqual([value.id, requests[1].reason, steps()], [7n, "declined", ":begin BEGIN MARK ROLLBACK release :abort"]);
  assert.throws(() => value.tx.abort(), { name: "RefusedError" });
});

test("a long reason for tx.abort is shortened to valid text", async (t) => {
  const { client, requests } = await setUp(t, [begun, aborted()]);
  await client.transaction({}, ({ tx }) => tx.abort(`a${"\u{1F375}".repeat(900)}`));
  assert.ok(requests[1].reason.isWellFormed() && requests[1].reason.length <= 256);
});

test("tx.abort returns the value after a caught no vote", async (t) => {
  const { client } = await setUp(t, [begun, failure(409, "TRANSACTION_ABORTED"), aborted()]);
  assert.equal(await client.transaction({}, ({ tx }) => tx.prepare("payments", {}).catch(() => (tx.abort(), 402))), 402);
});

test("tx.abort does not hide an error, damage, or the lack of a result", async (t) => {
  const { client, run } = await setUp(t, [begun, aborted(), begun, aborted(), begun, { ...aborted(), damage: "heuristic-commit" }]);
  await assert.rejects(run(({ tx }) => tx.abort("declined")), { name: "AbortedError", message: /declined/ });
  await assert.rejects(client.transaction({ key: "order-1", attempts: 2 }, ({ tx }) => (tx.abort(), Promise.reject({ code: "40001" }))), { code: "40001" });
  await assert.rejects(client.transaction({ key: "order-2" }, ({ tx }) => tx.abort()), { name: "DamagedError" });
});

test("tx.abort in a joined block returns only if the caller cannot commit", async (t) => {
  const { client } = await setUp(t, [aborted(), failure(403, "PERMISSION_DENIED")]);
  const join = () => client.join(header, {}, ({ tx }) => (tx.abort(), 402));
  assert.equal(await join(), 402);
  await assert.rejects(join(), { name: "UnknownError" });
});

// These tests run a simulation without any server. simulated-stacks.mjs runs one with each ORM on a real database.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as library from "../dist/index.js";
import { committed, fakePool, SECRET, startNode, TXID } from "./fakes.mjs";

const { Client, Database, decline, pg, simulate } = library;
delete process.env.DECREE_ENDPOINTS;
const client = new Client();
const branch = (participant, payload) => ({ participant, payload });

test("import and require give the same objects", () => {
  const required = createRequire(import.meta.url)("../dist/index.js");
  assert.ok(Object.keys(required).includes("AbortedError"));
  for (const [name, value] of Object.entries(required)) assert.equal(library[name], value, name);
});

test("the manual's example passes", async (t) => {
  const manual = readFileSync(new URL("../../../../docs/build/node.md", import.meta.url), "utf8");
  const [, example] = /^import { decline, simulate }.*?;(.*?)```/ms.exec(manual);
  const checkout = (order) => client.transaction({}, ({ tx }) => tx.prepare("payments", order));
  const names = { assert, checkout, decline, simulate, test: t.test.bind(t) };
  await new Function(...Object.keys(names), `return ${example.trim()}`)(...Object.values(names));
});

test("a simulation returns the stubs' results, and records what committed", async () => {
  using simulation = simulate({ payments: async ({ cents }) => ({ cents, at: new Date(0) }), stock: () => 3 });
  const { txid, value, results } = await client.transactionWithResult({ key: "order-1", labels: { app: "shop" } }, async ({ tx }) => {
    tx.label({ order: 1 });
    const payment = await tx.prepare("payments", { cents: 1999 });
    await Promise.all([tx.add("events", "placed"), tx.add("events", "paid"), tx.add("stock", {}), tx.add("toString", {})]);
    assert.deepEqual(simulation.committed, []);
    return payment;
  });
  assert.deepEqual(results, { payments: value, stock: 3 });
  assert.deepEqual(value, { cents: 1999, at: "1970-01-01T00:00:00.000Z" });
  const branches = [branch("payments", { cents: 1999 }), branch("events", "placed"), branch("events", "paid"), branch("stock", {}), branch("toString", {})];
  assert.deepEqual(simulation.committed, branches);
  assert.deepEqual(simulation.transactions, [{ txid, key: "order-1", labels: { app: "shop", order: "1" }, outcome: "committed", branches }]);
});

test("a stub can decline a prepare, an add and a submission", async () => {
  using simulation = simulate({ payments: () => decline("no funds", { values: { code: 51 } }) });
  for (const run of [
    () => client.transaction({}, ({ tx }) => (tx.label({ order: 1 }), tx.prepare("payments", {}))),
    () => client.transaction({ labels: { order: 1 } }, ({ tx }) => Promise.all([tx.add("events", {}), tx.add("payments", {})])),
    () => client.submit({ payments: {} }, { labels: { order: 1 } }),
  ]) {
    await assert.rejects(run(), ({ name, reason }) => {
      assert.deepEqual([name, reason, reason.values], ["AbortedError", { code: "vote", participant: "payments", detail: "no funds", retry: false }, { code: 51 }]);
      return true;
    });
  }
  assert.deepEqual(simulation.committed, []);
  assert.deepEqual(simulation.transactions.map(({ outcome, labels }) => [outcome, labels.order]), Array(3).fill(["aborted", "1"]));
});

test("a retryable decline runs the function again", async () => {
  let calls = 0;
  using simulation = simulate({ payments: () => (++calls === 1 ? decline("busy", { retry: true }) : calls) });
  assert.equal(await client.transaction({ key: "order-1", attempts: 2 }, ({ tx }) => tx.prepare("payments", {})), 2);
  assert.deepEqual(simulation.transactions.map(({ outcome }) => outcome), ["aborted", "committed"]);
});

test("a stub's own error aborts and reaches the test", async () => {
  const error = new Error("unexpected payload");
  using simulation = simulate({ payments: () => Promise.reject(error) });
  for (const verb of ["add", "prepare"]) await assert.rejects(client.transaction({ key: "k" }, ({ tx }) => tx[verb]("payments", {})), error);
  await assert.rejects(client.submit({ payments: {} }, { key: "other" }), error);
  assert.deepEqual(simulation.transactions.map(({ outcome }) => outcome), ["aborted", "aborted", "aborted"]);
});

test("a declined submission keeps its key", async () => {
  let calls = 0;
  using simulation = simulate({ payments: () => (++calls === 1 ? decline("no funds") : {}) });
  const submit = (card) => client.submit({ payments: { card } }, { key: "order-1" });
  for (const card of ["a", "a"]) await assert.rejects(submit(card), { name: "AbortedError" });
  await assert.rejects(submit("b"), { reason: "KEY_REUSED" });
  await assert.rejects(client.transaction({ key: "order-1" }, () => {}), { reason: "KEY_REUSED" });
  assert.equal(simulation.transactions.length, 1);
});

test("an enormous label is cut, so that the abort still fits into a request", async () => {
  using simulation = simulate();
  await client.transaction({}, ({ tx }) => (tx.label({ dump: "x".repeat(5 << 20) }), tx.add("events", {})));
  assert.equal(simulation.transactions[0].labels.dump.length, 1024);
});

test("a key runs once in each simulation, even for concurrent calls", async () => {
  for (const round of [1, 2]) {
    using simulation = simulate();
    const run = () => client.transactionWithResult({ key: "order-1" }, ({ tx }) => tx.add("events", {}).then(() => round));
    assert.deepEqual((await Promise.all([run(), run()])).map(({ value, replayed }) => [value, replayed]), [[round, false], [round, true]]);
    for (const replayed of [false, true]) assert.equal((await client.submit({ events: 1 }, { key: "order-2" })).replayed, replayed);
    await assert.rejects(client.submit({ events: 2 }, { key: "order-2" }), { reason: "KEY_REUSED" });
    assert.equal(simulation.committed.length, 2);
  }
});

test("abortKey and inquireKey settle a key", async () => {
  using simulation = simulate();
  await client.transaction({ key: "done" }, () => 7);
  assert.equal((await client.inquireKey("done")).result.value, 7);
  await assert.rejects(client.abortKey("done"), { reason: "TRANSACTION_COMMITTED" });
  assert.deepEqual(await client.inquireKey("late"), { outcome: "aborted" });
  await assert.rejects(client.transaction({ key: "late" }, assert.fail), { name: "AbortedError" });
  await assert.rejects(client.transaction({ key: "open" }, async ({ tx }) => {
    await tx.add("events", {});
    assert.deepEqual(await client.inquireKey("open"), { outcome: "undecided" });
    await client.abortKey("open", { reason: "gave up" });
  }), /gave up/);
  assert.deepEqual(simulation.committed, []);
});

test("a joined block's branches commit only with its caller", async () => {
  using simulation = simulate();
  const join = (header) => client.join(header, {}, ({ tx }) => tx.add("events", "invoiced"));
  await client.transaction({}, async ({ tx }) => join(tx.header).then(() => tx.abort()));
  await join(`${TXID}.${SECRET}`);
  assert.deepEqual([simulation.committed, simulation.transactions[1].branches], [[], [branch("events", "invoiced")]]);
  await client.transaction({}, ({ tx }) => join(tx.header));
  assert.deepEqual(simulation.committed, [branch("events", "invoiced")]);
});

test("a prepare or a read needs a stub, and a database cannot get a second branch", async () => {
  using simulation = simulate({ stock: () => [3] });
  await assert.rejects(client.transaction({}, ({ tx }) => tx.prepare("payments", {})), { name: "RefusedError", message: /simulate\({ "payments": / });
  await assert.rejects(client.read({ orders: {} }), { name: "RefusedError" });
  assert.deepEqual((await client.read({ stock: {} })).results, { stock: [3] });
  await assert.rejects(client.transaction({ orders: pg(fakePool([])) }, ({ tx }) => tx.add("orders", {})), { reason: "DUPLICATE_BRANCH" });
  assert.deepEqual(simulation.committed, []);
});

test("a failed COMMIT is reported as damage, without the after-commit hooks", async (t) => {
  t.after(simulate().stop);
  const damaged = (error) => error.name === "DamagedError" && error.cause.message === "COMMIT failed";
  await assert.rejects(client.transaction({ orders: pg(fakePool([], "COMMIT")) }, () => {}), damaged);
  const session = { handle: {}, execute: async () => {}, close: () => Promise.reject(new Error("COMMIT failed")), afterCommit: assert.fail };
  await assert.rejects(client.transaction({ orders: new Database("postgres", async () => session, { managed: true }) }, () => {}), damaged);
});

test("without databases, each adapter hands its mock to the function", async () => {
  const log = [], pool = fakePool(log), earlier = pg(pool), mock = {};
  const simulation = simulate({}, { databases: false });
  for (const name of ["drizzle", "knex", "kysely", "mysql2", "pg", "prisma", "sequelize", "typeorm"]) {
    const orders = library[name](name === "typeorm" ? { manager: mock } : mock);
    assert.equal(await client.transaction({ orders, ambient: true }, (handles) => handles.orders), mock);
  }
  assert.deepEqual([await client.transaction({ earlier }, (handles) => handles.earlier === pool), log], [true, []]);
  await assert.rejects(client.transaction({ own: new Database("postgres", assert.fail) }, assert.fail), /not built in/);
  const orders = pg(mock);
  simulation.stop();
  assert.throws(() => pg(mock), { name: "RefusedError" });
  using other = simulate();
  await assert.rejects(client.transaction({ orders }, assert.fail), /create it again/);
  assert.deepEqual(other.committed, []);
});

test("after a simulation, a client reads DECREE_ENDPOINTS and calls the cluster", async (t) => {
  const late = new Client();
  const [outer, inner] = [simulate(), simulate()];
  await late.submit({ events: 1 });
  inner.stop();
  inner.stop();
  await late.submit({ events: 2 });
  outer.stop();
  assert.deepEqual([inner.committed, outer.committed], [[branch("events", 1)], [branch("events", 2)]]);
  await assert.rejects(late.submit({ events: 3 }), /no endpoints/);
  const node = await startNode(t, [committed]);
  process.env.DECREE_ENDPOINTS = node.url;
  t.after(() => delete process.env.DECREE_ENDPOINTS);
  await late.submit({ events: 4 }, { labels: { order: 4 } });
  assert.deepEqual(node.requests[0].labels, { order: "4" });
});

test("simulate rejects a stub that is not a function, and an unknown option", () => {
  assert.throws(() => simulate({ payments: { id: 1 } }), /"payments" must be a function/);
  for (const options of [{ database: false }, { databases: "no" }]) assert.throws(() => simulate({}, options), /only option/);
});

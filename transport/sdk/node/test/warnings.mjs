// Each setup that can commit alone or write to the wrong database gets one warning, and ordinary code gets none.
// A warning is emitted once in a process, so each test runs its ordinary code first.
import assert from "node:assert/strict";
import { test } from "node:test";
import { outsideTransaction, typeorm } from "@decree-tx/client";
import { decree, newID, onMySQL, openFor } from "./setup.mjs";

/** Returns a function that runs a program twice and checks its warnings, which are given as patterns for the code and the text. */
function warningsOf(t) {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  return async (program, ...want) => {
    mock.resetCalls();
    await program();
    await program();
    const got = mock.calls.filter((call) => call.arguments[1]?.type === "DecreeWarning").map(({ arguments: [text, { code }] }) => `${code} ${text}`);
    assert.equal(got.length, want.length, got.join("\n"));
    want.forEach((pattern, i) => assert.match(got[i], pattern));
  };
}

test("TypeORM subscribers get no warning, and asking for other events than TypeORM's is an error", async (t) => {
  const [db, expect] = [await openFor(t, "typeorm"), warningsOf(t)];
  db.root.subscribers.push({ afterTransactionCommit() {}, afterTransactionRollback() {} });
  for (const options of [undefined, { subscriberEvents: "typeorm" }]) await expect(() => decree.transaction({ billing: typeorm(db.root, options) }, () => {}));
  assert.throws(() => typeorm(db.root, { subscriberEvents: "block" }), /remove the option subscriberEvents/);
});

test("an ambient block reports a write on a connection that it cannot redirect", async (t) => {
  const expect = warningsOf(t);
  const [db, other] = [await openFor(t, "knex", { max: 3 }), await openFor(t, "mysql2")];
  const { Client } = (await import("pg")).default;
  const orders = new Client(process.env.ORDERS_URL);
  await orders.connect();
  t.after(() => orders.end());
  const write = (handle) => db.insert(handle, newID(), "tea");
  await expect(() => db.plain((earlier) => db.run(async ({ billing }) => {
    await Promise.all([write(db.root), write(billing), db.read(earlier, 1), other.read(other.root, 1)]);
    await outsideTransaction(() => write(earlier));
    await db.run((inner) => write(inner.billing));
    await orders.query("DELETE FROM item WHERE false");
  }, { ambient: true })));
  await expect(() => db.run(() => write(db.root)));
  for (const name of onMySQL ? ["kysely"] : ["kysely", "prisma7"]) {
    const hidden = await openFor(t, name);
    await expect(() => db.run(() => hidden.run(({ billing }) => hidden.insert(billing, newID(), "tea")), { ambient: true }));
  }
  await expect(() => db.plain((earlier) => db.run(() => write(earlier), { ambient: true })), /COMMITS_ALONE.*opened earlier.*outsideTransaction/);
});

if (!onMySQL) test("an ambient block reports a tagged write of postgres.js", async (t) => {
  const [db, expect] = [await openFor(t, "drizzle-postgres-js"), warningsOf(t)];
  const sql = db.root.session.client;
  const write = () => sql`INSERT INTO item VALUES (${newID()}, 'tea')`;
  const run = (work) => () => db.run(work, { ambient: true });
  await expect(run(() => Promise.all([db.insert(db.root, newID(), "tea"), sql`SELECT 1`, outsideTransaction(write)])));
  await expect(run(write), /COMMITS_ALONE.*tagged query/);
});

if (!onMySQL) test("an ambient block reports a write that a Prisma extension sends to another client", async (t) => {
  const [db, other, expect] = [await openFor(t, "prisma7"), await openFor(t, "prisma7"), warningsOf(t)];
  const createWith = (create) => () => db.run(() => db.insert(db.root.$extends({ query: { item: { create } } }), newID(), "tea"), { ambient: true });
  await expect(createWith(({ args, query }) => query(args)));
  await expect(createWith(({ args, query }) => outsideTransaction(() => query(args))));
  await expect(createWith(({ args }) => db.root.item.createMany(args)));
  await expect(createWith(({ args }) => other.root.item.create(args)), /COMMITS_ALONE.*item\.create/);
});

test("Sequelize reports a query in another database's transaction, and a separate transaction under CLS", async (t) => {
  const [db, twin, expect] = [await openFor(t, "sequelize"), await openFor(t, "sequelize"), warningsOf(t)];
  const orders = new db.root.constructor(process.env.ORDERS_URL, { logging: false });
  t.after(() => orders.close());
  db.root.constructor.useCLS((await import("cls-hooked")).default.createNamespace(t.name));
  t.after(() => delete db.root.constructor._cls);
  await expect(() => db.run(async ({ billing }) => {
    await twin.insert(billing, newID(), "tea");
    await db.nest(billing, () => db.item.findByPk(1));
    await db.root.transaction({ transaction: null }, () => {});
    await orders.transaction(() => orders.query("SELECT 1"));
    await orders.query("SELECT 1", { transaction: null });
  }));
  await expect(() => db.run(() => db.root.transaction(() => {})), /COMMITS_ALONE.*sequelize\.transaction/);
  if (!onMySQL) await expect(() => db.run(() => orders.query("SELECT 1")), /WRONG_DATABASE.* ran in .*billing/);
});

// The plugin changes TypeORM's prototypes, so this test comes last.
test("typeorm-transactional reports a method and a block that commit separately", async (t) => {
  const { default: plugin } = await import("typeorm-transactional");
  plugin.initializeTransactionalContext({ storageDriver: "ASYNC_LOCAL_STORAGE" });
  const [db, expect] = [await openFor(t, "typeorm"), warningsOf(t)];
  plugin.addTransactionalDataSource(db.root);
  const method = (propagation) => plugin.runInTransaction(() => db.insert(db.root, newID(), "tea"), { propagation });
  await expect(() => db.run(({ billing }) => db.nest(billing, () => {})).then(() => method()));
  await expect(() => db.run(() => method().then(() => method("REQUIRES_NEW")).then(() => db.run(() => {})), { ambient: true }));
  await expect(() => db.run(() => method()), /COMMITS_ALONE.*ambient: true/);
  await expect(() => plugin.runInTransaction(() => db.run(() => {})), /COMMITS_ALONE.*stays committed/);
});

// These tests cover the features and configurations that are particular to mysql2, Drizzle, TypeORM, Sequelize and Kysely.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { drizzle, kysely, mysql2, sequelize, typeorm } from "@decree-tx/client";
import { decree, newID, onMySQL, openFor, outOfStock, refused, url } from "./setup.mjs";
import { stacks } from "./stacks.mjs";

const conflict = () => Object.assign(new Error("deadlock"), { code: "40P01" });
// A replica that is another database shows any statement that reaches it, because it lacks the branch's rows.
const replicaURL = url.replace(/billing$/, onMySQL ? "information_schema" : "postgres");

async function collect(rows) {
  const all = [];
  for await (const row of rows) all.push(row);
  return all;
}

if (onMySQL) describe("mysql2", () => {
  const INSERT = "INSERT INTO item VALUES (?, 'tea')";

  test("prepared statements and streams run in the branch, and not after it", async (t) => {
    const db = await openFor(t, "mysql2");
    const ids = [newID(), newID(), newID()];
    let statement, connection;
    await assert.rejects(db.run(async ({ billing }) => {
      ({ connection } = billing);
      await billing.execute(INSERT, [ids[0]]);
      statement = await billing.prepare(INSERT);
      await statement.execute([ids[1]]);
      assert.equal((await collect(connection.query("SELECT id FROM item WHERE id IN (?)", [ids]).stream())).length, 2);
      await outOfStock();
    }), /out of stock/);
    await assert.rejects(statement.execute([ids[2]]), refused());
    assert.throws(() => connection.query(INSERT, [ids[2]]), refused());
    for (const id of ids) assert.equal(await db.exists(id), false);
  });

  test("methods that would begin or end a transaction abort it", async (t) => {
    const db = await openFor(t, "mysql2");
    for (const method of ["beginTransaction", "commit", "rollback", "changeUser", "reset"]) {
      const id = newID();
      await assert.rejects(db.run(async ({ billing }) => {
        await db.insert(billing, id, "tea");
        await (billing[method] ? billing[method]() : billing.commit()).catch(() => {}); // Old versions have no reset.
      }), refused());
      assert.equal(await db.exists(id), false);
    }
    await db.run(({ billing }) => assert.throws(() => billing.release(), refused()));
  });

  test("implicit commits and a COMMIT among several statements commit nothing", async (t) => {
    const db = await openFor(t, "mysql2", { multipleStatements: true, namedPlaceholders: true });
    for (const sql of ["CREATE TABLE other (id int)", "TRUNCATE item", "LOCK TABLES item WRITE", "BEGIN", "SELECT 1; COMMIT"]) {
      const id = newID();
      await assert.rejects(db.run(async ({ billing }) => {
        await billing.query("INSERT INTO item VALUES (:id, 'tea')", { id });
        await billing.query(sql);
      }), { code: "ER_XAER_RMFAIL" });
      assert.equal(await db.exists(id), false);
    }
  });

  test("a destroyed connection fails the transaction and frees its place in the pool", async (t) => {
    const db = await openFor(t, "mysql2", { max: 1 });
    await assert.rejects(db.run(({ billing }) => billing.destroy()));
    await db.run(({ billing }) => db.insert(billing, newID(), "tea"));
  });

  test("a callback pool is refused with advice", async (t) => {
    const db = await openFor(t, "mysql2");
    assert.throws(() => mysql2(db.root.pool), refused(/pool\.promise\(\)/));
  });
});

test("an adapter rejects a wrong argument without printing it", () => {
  for (const adapter of [drizzle, kysely, mysql2, sequelize, typeorm]) {
    for (const wrong of [undefined, url, {}]) assert.throws(() => adapter(wrong), refused(/^(?!.*secret).*need/));
  }
});

describe("Drizzle", () => {
  test("with replicas, selects and relational queries use the branch", async (t) => {
    const db = await openFor(t, "drizzle");
    const replica = await stacks.drizzle(replicaURL, { max: 1 });
    t.after(replica.close);
    const { eq } = await import("drizzle-orm");
    const id = newID();
    await decree.transaction({ billing: drizzle(db.withReplicas(db.root, [replica.root])) }, async ({ billing }) => {
      await db.insert(billing, id, "tea");
      assert.deepEqual(await db.read(billing, id), { id, note: "tea" });
      const select = billing.select().from(db.item).where(eq(db.item.id, id));
      assert.deepEqual(await (onMySQL ? collect(select.iterator()) : select), [{ id, note: "tea" }]);
    });
    assert.ok(await db.exists(id));
  });

  test("rollback() aborts, and a statement prepared on the handle does not run later", async (t) => {
    const db = await openFor(t, "drizzle");
    const id = newID();
    let statement;
    await assert.rejects(db.run(async ({ billing }) => {
      statement = billing.insert(db.item).values({ id, note: "tea" }).prepare("insert_item");
      await statement.execute();
      billing.rollback();
    }), /Rollback/);
    await assert.rejects(statement.execute(), (error) => /Rollback/.test((error.cause ?? error).message));
    assert.equal(await db.exists(id), false);
  });

  test("rollback() aborts even if its error is caught", async (t) => {
    const db = await openFor(t, "drizzle");
    await assert.rejects(db.run(({ billing }) => assert.throws(() => billing.rollback())), /Rollback/);
  });

  test("other drivers and a single client are refused", async () => {
    const proxy = await import("drizzle-orm/pg-proxy");
    assert.throws(() => drizzle(proxy.drizzle(assert.fail)), refused(/node-postgres.*PgRemoteSession/));
    const { Client } = (await import("pg")).default;
    const single = (await import("drizzle-orm/node-postgres")).drizzle(new Client(url));
    assert.throws(() => drizzle(single), refused(/Pool/));
  });
});

describe("TypeORM", () => {
  test("a subscriber's writes before the commit are in the branch, and those after it are not", async (t) => {
    const db = await openFor(t, "typeorm", { max: 1 });
    const [started, before, after, events] = [newID(), newID(), newID(), []];
    db.root.subscribers.push({
      afterTransactionStart: ({ manager, queryRunner }) => (queryRunner.data.id = started) && db.insert(manager, started, "tea"),
      beforeTransactionCommit: ({ manager }) => db.insert(manager, before, "tea"),
      async afterTransactionCommit({ manager, queryRunner }) {
        events.push([queryRunner.data.id, await db.exists(before)]);
        await db.insert(manager, after, "tea");
      },
    });
    await assert.rejects(db.run(({ tx }) => tx.add("unregistered", {})), { name: "RejectedError" });
    assert.deepEqual([events, await db.exists(started), await db.exists(before)], [[], false, false]);
    await db.run(() => {});
    assert.deepEqual([events, await db.exists(after)], [[[started, true]], true]);
  });

  test("a savepoint is not announced as a commit, and an abort is announced as a rollback", async (t) => {
    const db = await openFor(t, "typeorm");
    let commits = 0;
    const rolledBack = new Promise((resolve) => db.root.subscribers.push({ afterTransactionCommit: () => commits++, afterTransactionRollback: resolve }));
    const id = newID();
    await assert.rejects(db.run(({ billing }) => billing.transaction((nested) => nested.save("item", { id, note: "tea" })).then(outOfStock)), /out of stock/);
    await rolledBack;
    assert.deepEqual([commits, await db.exists(id)], [0, false]);
    await assert.rejects(db.join(assert.fail), refused(/afterTransactionCommit/));
  });

  test("an error before the commit aborts", async (t) => {
    const db = await openFor(t, "typeorm");
    db.root.subscribers.push({ beforeTransactionCommit: outOfStock });
    const id = newID();
    await assert.rejects(db.run(({ billing }) => billing.save("item", { id, note: "tea" })), /out of stock/);
    assert.equal(await db.exists(id), false);
  });

  test("the query runner cannot end the transaction or release the connection", async (t) => {
    const db = await openFor(t, "typeorm");
    for (const method of ["commitTransaction", "rollbackTransaction"]) {
      await assert.rejects(db.run(({ billing }) => billing.queryRunner[method]().catch(() => {})), refused());
    }
    await assert.rejects(db.run(({ billing }) => billing.queryRunner.release()), refused());
  });

  test("with replication, reads and streams use the branch", async (t) => {
    const db = await openFor(t, "typeorm", { url: undefined, replication: { master: { url }, slaves: [{ url: replicaURL }] } });
    const id = newID();
    await db.run(async ({ billing }) => {
      await db.insert(billing, id, "tea");
      assert.equal((await db.read(billing, id)).note, "tea");
      assert.equal((await collect(await billing.queryRunner.stream(`SELECT note FROM item WHERE id = ${id}`))).length, 1);
    });
  });

  test("other databases are refused", () => {
    assert.throws(() => typeorm({ createQueryRunner() {}, options: { type: "cockroachdb" } }), refused(/cockroachdb/));
  });
});

for (const name of ["typeorm", "sequelize"]) {
  test(`${name}'s own isolation level is not dropped silently`, async (t) => {
    const db = await openFor(t, name, { isolationLevel: "SERIALIZABLE" });
    await assert.rejects(db.run(assert.fail), refused(/isolation option/));
    await db.run(() => {}, { isolation: "serializable" });
  });

  test(`a conflict in ${name}'s after-commit hook propagates, and the function does not run again`, async (t) => {
    const db = await openFor(t, name);
    const id = newID();
    let runs = 0;
    await assert.rejects(db.run(({ billing }) => {
      runs++;
      db.afterCommit(billing, () => Promise.reject(conflict()));
      return db.insert(billing, id, "tea");
    }, { attempts: 2 }), /deadlock/);
    assert.deepEqual([runs, await db.exists(id)], [1, true]);
  });
}

describe("Sequelize", () => {
  test("the hooks of a savepoint wait for the commit, and are dropped if it is rolled back", async (t) => {
    const db = await openFor(t, "sequelize");
    const [id, events] = [newID(), []];
    await db.run(async ({ billing }) => {
      await db.insert(billing, id, "tea");
      await db.nest(billing, (nested) => nested.afterCommit(async () => events.push(billing.id && await db.exists(id))));
      await assert.rejects(db.nest(billing, (nested) => db.nest(nested, (inner) => inner.afterCommit(assert.fail)).then(outOfStock)), /out of stock/);
      assert.deepEqual(events, []);
    });
    assert.deepEqual(events, [true]);
  });

  test("a joined transaction refuses after-commit hooks, also on a savepoint", async (t) => {
    const db = await openFor(t, "sequelize");
    await assert.rejects(db.join(({ billing }) => billing.afterCommit(assert.fail)), refused(/afterCommit/));
    await assert.rejects(db.join(({ billing }) => db.nest(billing, (nested) => nested.afterCommit(assert.fail))), refused(/afterCommit/));
  });

  test("commit() and rollback() abort", async (t) => {
    const db = await openFor(t, "sequelize");
    for (const method of ["commit", "rollback"]) await assert.rejects(db.run(({ billing }) => billing[method]()), refused());
  });

  test("findCreateFind works, and findOrCreate is refused on PostgreSQL", async (t) => {
    const db = await openFor(t, "sequelize");
    const create = (method, id) => db.run(({ billing }) => db.item[method]({ where: { id }, defaults: { note: "tea" }, transaction: billing }));
    const [first, second] = [newID(), newID()];
    await create("findCreateFind", first);
    await (onMySQL ? create("findOrCreate", second) : assert.rejects(create("findOrCreate", second), refused(/findCreateFind/)));
    assert.deepEqual([await db.exists(first), await db.exists(second)], [true, onMySQL]);
  });

  test("with replication, reads use the branch", async (t) => {
    const server = (text) => {
      const { hostname: host, port, username, password, pathname } = new URL(text);
      return { host, port, username, password, database: pathname.slice(1) };
    };
    const db = await openFor(t, "sequelize", { replication: { write: server(url), read: [server(replicaURL)] } });
    const id = newID();
    await db.run(({ billing }) => db.insert(billing, id, "tea").then(async () => assert.ok(await db.read(billing, id))));
  });

  async function useCLS(t, db) {
    db.root.constructor.useCLS((await import("cls-hooked")).default.createNamespace(t.name));
    t.after(() => delete db.root.constructor._cls);
  }

  test("with CLS, queries that name no transaction are in their own block's branch", async (t) => {
    const db = await openFor(t, "sequelize");
    await useCLS(t, db);
    const [kept, undone, hooked] = [newID(), newID(), newID()];
    const create = (id) => db.item.create({ id, note: "tea" });
    await Promise.all([
      db.run(({ billing }) => create(kept).then(() => billing.afterCommit(() => create(hooked)))),
      assert.rejects(db.run(() => create(undone).then(outOfStock)), /out of stock/),
    ]);
    const found = await Promise.all([kept, undone, hooked].map(async (id) => Boolean(await db.item.findByPk(id))));
    assert.deepEqual(found, [true, false, true]);
  });

  test("with CLS, a block inside a Sequelize transaction is refused", async (t) => {
    const db = await openFor(t, "sequelize");
    await useCLS(t, db);
    await assert.rejects(db.plain(() => db.run(assert.fail)), refused(/already open/));
  });

  test("with CLS and two databases, a write cannot reach the wrong one", async (t) => {
    const db = await openFor(t, "sequelize");
    const other = await stacks.sequelize(process.env.ORDERS_URL, { max: 1 });
    t.after(other.close);
    await useCLS(t, db);
    const run = (work) => db.run(work, { orders: sequelize(other.root) });
    const id = newID();
    await assert.rejects(run(() => db.item.create({ id, note: "tea" })), refused(/CLS/));
    await run(({ billing, orders }) => Promise.all([db.insert(billing, id, "tea"), other.insert(orders, id, "tea")]));
    assert.ok(await db.exists(id) && await other.read(other.root, id));
  });
});

describe("Kysely", () => {
  test("plugins apply to the handle but not to the library's statements, and derived handles stay in the branch", async (t) => {
    const db = await openFor(t, "kysely");
    const kinds = [];
    const plugin = { transformQuery: ({ node }) => kinds.push(node.kind) && node, transformResult: async ({ result }) => result };
    const [id, late] = [newID(), newID()];
    let derived;
    await assert.rejects(decree.transaction({ billing: kysely(db.root.withPlugin(plugin)) }, async ({ billing }) => {
      derived = billing.withoutPlugins();
      await db.insert(derived, id, "tea");
      assert.ok(billing.isTransaction && await db.read(billing, id));
      await outOfStock();
    }), /out of stock/);
    await assert.rejects(db.insert(derived, late, "tea"), refused());
    assert.deepEqual([kinds, await db.exists(id), await db.exists(late)], [["SelectQueryNode"], false, false]);
  });

  test("savepoints take turns and nest, and one that is not awaited aborts", async (t) => {
    const db = await openFor(t, "kysely");
    const [kept, undone] = [newID(), newID()];
    const nest = (handle) => db.nest(handle, (nested) => db.insert(nested, undone, "tea").then(outOfStock));
    await db.run(({ billing }) => Promise.allSettled([nest(billing), nest(billing)]));
    await assert.rejects(db.run(({ billing }) => void db.nest(billing, () => new Promise(() => {})).catch(() => {})), refused(/still open/));
    await db.run(({ billing }) => db.nest(billing, (nested) => db.insert(nested, kept, "tea").then(() => assert.rejects(nest(nested), /out of stock/))));
    assert.deepEqual([await db.exists(kept), await db.exists(undone)], [true, false]);
  });

  test("queued statements that are not awaited all commit", async (t) => {
    const db = await openFor(t, "kysely");
    const ids = [newID(), newID(), newID()];
    await db.run(({ billing }) => ids.forEach((id) => db.insert(billing, id, "tea")));
    for (const id of ids) assert.ok(await db.exists(id));
  });

  test("streams run in the branch", async (t) => {
    const db = await openFor(t, "kysely", { cursor: (await import("pg-cursor")).default });
    const id = newID();
    await db.run(async ({ billing }) => {
      await db.insert(billing, id, "tea");
      assert.deepEqual(await collect(billing.selectFrom("item").select("note").where("id", "=", id).stream()), [{ note: "tea" }]);
    });
  });

  test("other databases, and dialects that do not send BEGIN, are refused", async () => {
    const { DummyDriver, Kysely, MysqlDialect, PostgresDialect, SqliteDialect } = await import("kysely");
    assert.throws(() => kysely(new Kysely({ dialect: new SqliteDialect({}) })), refused(/PostgresDialect/));
    const dialect = Object.assign(new (onMySQL ? MysqlDialect : PostgresDialect)({}), { createDriver: () => new DummyDriver() });
    await assert.rejects(decree.transaction({ billing: kysely(new Kysely({ dialect })) }, assert.fail), refused(/PostgresDialect/));
  });
});

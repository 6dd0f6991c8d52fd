// With each ORM's usual plugin for read replicas, a block must read its own writes, as the ORM's own transaction does.
// The replica is a second pool on the same database. It has no lag, and lacks only the rows that are not committed.
import assert from "node:assert/strict";
import { test } from "node:test";
import { decree, newID, onMySQL, openFor, outOfStock, refused, url } from "./setup.mjs";

const replicated = {
  async drizzle(t) {
    const [db, replica] = [await openFor(t, "drizzle"), await openFor(t, "drizzle")];
    return { ...db, root: db.withReplicas(db.root, [replica.root]) };
  },
  typeorm: (t) => openFor(t, "typeorm", { url: undefined, replication: { master: { url }, slaves: [{ url }] } }),
  sequelize(t) {
    const { hostname: host, port, username, password, pathname } = new URL(url);
    const server = { host, port, username, password, database: pathname.slice(1) };
    return openFor(t, "sequelize", { replication: { write: server, read: [server] } });
  },
  async kysely(t, wrap = (dialect) => dialect) {
    const { Kysely, MysqlDialect, PostgresDialect } = await import("kysely");
    const { KyselyReplicationDialect } = await import("kysely-replication");
    const dialect = async () => {
      const { root } = await openFor(t, "mysql2");
      return new (onMySQL ? MysqlDialect : PostgresDialect)({ pool: root.pool ?? root });
    };
    const config = { primaryDialect: wrap(await dialect()), replicaDialects: [await dialect()], replicaStrategy: { next: () => 0 } };
    const root = new Kysely({ dialect: new KyselyReplicationDialect(config) });
    return { ...await openFor(t, "kysely"), root, plain: (work) => root.transaction().execute(work) };
  },
};

/** Returns a Prisma stack with an extension, which is created from the clients of the replica and the primary. */
async function extended(t, name, extension) {
  const [db, replica] = [await openFor(t, name), await openFor(t, name)];
  const root = db.root.$extends(extension(replica.root, db.root));
  return { ...db, root, plain: (work) => root.$transaction(work, { maxWait: 60_000, timeout: 600_000 }) };
}

const onEveryQuery = ($allOperations) => ({ query: { $allModels: { $allOperations } } });
const ownRouter = (replica) => onEveryQuery(({ model, operation, args, query, __internalParams: { transaction } }) =>
  (transaction || !operation.startsWith("find") ? query(args) : replica[model][operation](args)));
const prismas = onMySQL ? {} : { prisma: "@prisma/extension-read-replicas", prisma7: "./prisma7/index.mjs" };
for (const [name, module] of Object.entries(prismas)) {
  const { readReplicas } = await import(module);
  replicated[name] = (t) => extended(t, name, (replica) => readReplicas({ replicas: [replica] }));
  replicated[`${name} and an application's own router`] = (t) => extended(t, name, ownRouter);
}

const run = (db, work, ambient) => decree.transaction({ billing: db.adapter(db.root), ambient }, (handles) => work(ambient ? db.root : handles.billing));

for (const [name, open] of Object.entries(replicated)) {
  test(`with the replicas of ${name}, a block reads its own writes`, async (t) => {
    const db = await open(t);
    const transactions = { own: db.plain, handle: (work) => run(db, work) };
    if (name !== "drizzle" && name !== "kysely") transactions.ambient = (work) => run(db, work, true);
    for (const [kind, transaction] of Object.entries(transactions)) for (const commits of [true, false]) {
      const id = newID();
      let note;
      const error = await transaction(async (handle) => {
        await db.insert(handle, id, "tea");
        note = (await db.read(handle, id))?.note;
        if (!commits) await outOfStock();
      }).then(() => undefined, ({ message }) => message);
      assert.deepEqual([kind, note, error, await db.exists(id)], [kind, "tea", commits ? undefined : "out of stock", commits]);
    }
  });
}

test("kysely-replication is refused if its primary does not keep statements on one connection", async (t) => {
  const pool = await openFor(t, "mysql2");
  const stateless = (dialect) => {
    const driver = dialect.createDriver();
    driver.acquireConnection = async () => ({
      // Only savepoints go to another connection, so that the library's other statements still clean up.
      connection: await Object.getPrototypeOf(driver).acquireConnection.call(driver),
      async executeQuery(query) {
        return query.sql.includes("SAVEPOINT") ? pool.raw(pool.root, query.sql) : this.connection.executeQuery(query);
      },
    });
    driver.releaseConnection = ({ connection }) => Object.getPrototypeOf(driver).releaseConnection.call(driver, connection);
    return Object.assign(dialect, { createDriver: () => driver });
  };
  await assert.rejects(run(await replicated.kysely(t, stateless), assert.fail), refused(/PostgresDialect/));
});

for (const name of Object.keys(prismas)) {
  test(`in an ambient block of ${name}, a read that fails on the replica is repeated in the block`, async (t) => {
    const [db, id] = [await extended(t, name, ownRouter), newID()];
    await run(db, (client) => db.insert(client, id, "tea").then(() => client.item.findUniqueOrThrow({ where: { id } })), true);
  });

  test(`in an ambient block of ${name}, a raw SELECT that an extension redirects reads the block's writes`, async (t) => {
    const router = (replica) => ({ query: { $queryRaw: ({ args, query, __internalParams }) => (__internalParams.transaction ? query(args) : replica.$queryRaw(args)) } });
    const [db, id] = [await extended(t, name, router), newID()];
    const rows = await run(db, (client) => db.insert(client, id, "tea").then(() => client.$queryRaw`SELECT note FROM item WHERE id = ${id}`), true);
    assert.deepEqual(rows, [{ note: "tea" }]);
  });

  test(`in an ambient block of ${name}, an extension that prepares queries outside transactions runs once for each`, async (t) => {
    let calls = 0;
    const db = await extended(t, name, (_, primary) => onEveryQuery(async ({ args, query, __internalParams: { transaction } }) => {
      calls++;
      return transaction ? query(args) : (await primary.$transaction([primary.$executeRaw`SELECT set_config('app.tenant', '7', true)`, query(args)]))[1];
    }));
    const rows = await run(db, (client) => db.read(client, newID()).then(() => db.rows(client, "SELECT current_setting('app.tenant') AS tenant")), true);
    assert.deepEqual([calls, rows], [1, [{ tenant: "7" }]]);
  });
}

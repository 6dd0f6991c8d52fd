// A write in a block takes part or is refused, and nothing else is refused. These tests add to the suite's routes, which all
// run in blocks that use their handles.
import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { after, before, describe, test } from "node:test";
import { currentTransaction, outsideTransaction } from "@decree-tx/client";
import { decree, gate, newID, onMySQL, open, openFor, outOfStock, refused, url } from "./setup.mjs";
import { stacks } from "./stacks.mjs";

const escaping = refused(/the write \w+ .* without the block; its connection.*outsideTransaction/);
const besideHandles = refused(/without the block.*ambient: true.*outsideTransaction/);
const late = (error) => /has not committed.*outsideTransaction/.test(`${error.message} ${error.cause?.message}`);

/** Returns a promise that resolves when the library next sends :commit. */
function nextCommit(t) {
  const sent = gate();
  const listener = ({ request }) => request.path.endsWith(":commit") && sent.open();
  subscribe("http.client.request.start", listener);
  t.after(() => unsubscribe("http.client.request.start", listener));
  return sent;
}

// This test comes first, so that no adapter has been given a driver yet.
test("a driver that no block has used is watched", async (t) => {
  const pool = onMySQL ? (await import("mysql2/promise")).createPool(url) : new (await import("pg")).default.Pool({ connectionString: url });
  t.after(() => pool.end());
  await assert.rejects(decree.transaction({}, () => pool.query("DELETE FROM item WHERE false")), escaping);
});

for (const name of ["knex", "drizzle", "typeorm", "sequelize", "kysely", ...(onMySQL ? ["mysql2"] : ["pg", "prisma", "prisma7", "drizzle-postgres-js", "pg-promise"])]) {
  describe(name, () => {
    let db, other;
    before(async () => ([db, other] = [await open(name), await open(name, { max: 1 })]));
    after(() => Promise.all([db.close(), other.close()]));
    const write = (id, handle = db.root) => db.insert(handle, id, "tea");
    const writeOther = (id) => other.insert(other.root, id, "tea");
    const check = (title, want, program) => test(title, async (t) => {
      const ids = want.map(newID);
      await program(t, ...ids);
      assert.deepEqual(await Promise.all(ids.map(db.exists)), want);
    });

    check("beside a handle, a write on the pool aborts even if its error is caught", [false, false], async (_, own, audit) => {
      const work = ({ billing }) => write(own, billing).then(() => write(audit));
      await assert.rejects(db.run(work), besideHandles);
      await assert.rejects(db.run((handles) => work(handles).catch(() => {})), besideHandles);
      await assert.rejects(db.run(() => write(audit), { ambient: false }), besideHandles);
    });

    check("beside a handle, a read stays on the pool", [true], (_, id) => db.run(async ({ billing, tx }) => {
      await write(id, billing);
      assert.deepEqual([await db.exists(id), currentTransaction()], [false, tx]);
    }));

    check("another pool and an earlier transaction can read but not write", [false], async (_, id) => {
      await assert.rejects(db.run(() => other.exists(id).then(() => writeOther(id))), escaping);
      await db.plain(async (earlier) => {
        await db.run(() => db.read(earlier, id));
        await assert.rejects(db.run(() => write(id, earlier)), escaping);
      });
    });

    check("outsideTransaction refuses the block's handle", [false], (_, id) =>
      assert.rejects(db.run(({ billing }) => outsideTransaction(() => write(id, billing))), refused(/handle; use the pool/)));

    check("callers that share a connection with a block's reads are not refused", [true, true, true], (_, ...ids) => {
      const [bystander, writes] = [AsyncResource.bind(writeOther), []];
      return db.run(() => other.plain(async (handle) => {
        await other.read(handle, 0);
        writes.push(...ids.map((id) => bystander(id)));
      }).then(() => Promise.all([other.exists(0), ...writes])));
    });

    check("after a commit, a task writes on the pool and starts blocks", [true, true, true], async (_, a, b, c) => {
      const ended = gate();
      const tasks = await db.run(() => [
        ended.then(() => write(a)).then(() => db.plain((handle) => write(b, handle))).then(() => db.run(({ billing }) => write(c, billing))),
      ]);
      ended.open();
      await Promise.all(tasks);
    });

    check("after an abort, a task reads but cannot write, unless the block used handles", [false, true], async (_, ambient, withHandles) => {
      const ended = gate();
      let tasks;
      await db.run(({ tx }) => (tx.abort(), tasks = [ended.then(() => db.exists(0)), assert.rejects(ended.then(() => write(ambient)), late)]));
      await db.run(({ tx, billing }) => (tx.abort(), billing && tasks.push(ended.then(() => write(withHandles)))));
      ended.open();
      await Promise.all(tasks);
    });

    check("a task of a joined block cannot write, because the caller may abort", [false], async (_, id) => {
      const ended = gate();
      const tasks = await db.join(() => [assert.rejects(ended.then(() => write(id)), late)]);
      ended.open();
      await Promise.all(tasks);
    });

    check("a write between the function's end and the outcome follows the outcome", [true, false], async (t, kept, dropped) => {
      let task;
      await db.run(() => void (task = nextCommit(t).then(() => write(kept))));
      await task;
      await assert.rejects(db.run(({ tx }) => {
        task = assert.rejects(nextCommit(t).then(() => write(dropped)), late);
        return tx.add("unregistered", {});
      }), { name: "RejectedError" });
      await task;
    });
  });
}

test("a worker that an aborted block has started can write after the block's timeout", async (t) => {
  const [db, id, ended] = [await openFor(t, "mysql2"), newID(), gate()];
  let worker;
  await assert.rejects(db.run(() => outOfStock(worker = ended.then(() => db.insert(db.root, id, "tea")))), /out of stock/);
  const now = performance.now();
  t.mock.method(performance, "now", () => now + 60_001);
  ended.open();
  await worker;
  assert.ok(await db.exists(id));
});

test("a block, a submission and a join of another transaction abort the block around them", async (t) => {
  const db = await openFor(t, "mysql2");
  await db.run(({ tx }) => outsideTransaction(async () => {
    for (const nested of [() => db.run(assert.fail), () => decree.submit({}), () => decree.join(tx.header, {}, assert.fail)]) {
      await assert.rejects(db.run(() => nested().catch(() => {})), refused(/tx\.add, join.*outsideTransaction/));
    }
  }));
});

test("the withReplicas of Drizzle can read in a block, but not write", async (t) => {
  const db = await openFor(t, "drizzle");
  const root = db.withReplicas(db.root, [db.root]);
  const run = (work) => decree.transaction({ billing: db.adapter(root) }, work);
  await run(() => root.select().from(db.item).limit(1));
  await assert.rejects(run(() => db.insert(root, newID(), "tea")), escaping);
});

if (onMySQL) test("the callback API and prepared statements of mysql2 are refused, and free their connection", async (t) => {
  const [db, other] = [await openFor(t, "mysql2"), await openFor(t, "mysql2", { max: 1 })];
  const sql = `INSERT INTO item VALUES (${newID()}, 'tea')`;
  for (const method of ["query", "execute"]) {
    const { pool } = other.root;
    await assert.rejects(db.run(() => new Promise((done) => pool[method]("SELECT 1", () => pool[method](sql, done)))), escaping);
  }
  await assert.rejects(db.run(() => other.plain(async (connection) => (await connection.prepare(sql)).execute([]))), escaping);
});

if (!onMySQL) test("a cursor or a COPY stream of pg is refused if it writes", async (t) => {
  const [db, { default: Cursor }] = [await openFor(t, "pg"), await import("pg-cursor")];
  const run = (sql) => db.run(() => db.plain((client) => client.query(new Cursor(sql)).read(2)));
  await run("SELECT 1");
  await assert.rejects(run("DELETE FROM item WHERE false RETURNING id"), escaping);
  // Like a stream of pg-copy-streams, this has a callback that does nothing.
  const copy = (handleError) => ({ text: "COPY item FROM STDIN", submit: assert.fail, callback() {}, handleError });
  await assert.rejects(db.run(() => db.plain((client) => new Promise((_, failed) => client.query(copy(failed))))), escaping);
});

if (!onMySQL) test("a write that a Prisma extension sends to another client is refused", async (t) => {
  const [db, other] = [await openFor(t, "prisma7"), await openFor(t, "prisma7")];
  const createWith = (create) => db.run(() => db.insert(db.root.$extends({ query: { item: { create } } }), newID(), "tea"));
  await createWith(({ args, query }) => query(args));
  await createWith(({ args }) => outsideTransaction(() => other.root.item.create(args)));
  await createWith(({ args }) => db.root.item.createMany(args));
  await assert.rejects(createWith(({ args }) => other.root.item.create(args)), escaping);
});

test("with another database's transaction, Sequelize reads from its own database and cannot write", async (t) => {
  const [db, twin, orders] = [await openFor(t, "sequelize"), await openFor(t, "sequelize"), await stacks.sequelize(process.env.ORDERS_URL, { max: 1 })];
  t.after(orders.close);
  const id = newID();
  await db.run(async ({ billing }) => {
    await twin.insert(billing, id, "tea");
    assert.deepEqual([Boolean(await twin.read(billing, id)), await orders.read(billing, id)], [true, null]);
  });
  const wrong = refused(new RegExp(`orders has the transaction of .*${new URL(url).pathname}.*outsideTransaction`));
  await assert.rejects(db.run(({ billing }) => orders.insert(billing, newID(), "tea").catch(() => {})), wrong);

  db.root.constructor.useCLS((await import("cls-hooked")).default.createNamespace(t.name));
  t.after(() => delete db.root.constructor._cls);
  await assert.rejects(db.run(() => orders.insert(orders.root, newID(), "tea")), wrong);
  await assert.rejects(db.run(() => db.plain((own) => db.insert(own, newID(), "tea"))), escaping);
  const [audit, outliving, ended] = [newID(), newID(), gate()];
  await assert.rejects(db.run(() => outsideTransaction(() => db.insert(db.root, audit, "tea")).then(outOfStock)), /out of stock/);
  const tasks = await db.run(() => [ended.then(() => db.insert(db.root, outliving, "tea"))]);
  ended.open();
  await Promise.all(tasks);
  assert.ok(await db.exists(audit) && await db.exists(outliving));
});

// These tests run data code that uses only the ORM's own objects inside ambient blocks.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { currentTransaction, Database, outsideTransaction } from "@decree-tx/client";
import { decree, gate, newID, onMySQL, open, openFor, outOfStock, refused } from "./setup.mjs";

for (const name of ["typeorm", "knex", "drizzle", "sequelize", ...(onMySQL ? ["mysql2"] : ["pg", "prisma", "prisma7", "drizzle-postgres-js"])]) {
  describe(`ambient ${name}`, () => {
    let db;
    before(async () => (db = await open(name)));
    after(() => db.close());
    const run = (work, settings) => db.run(work, settings);
    const write = (id, handle = db.root) => db.insert(handle, id, "tea");
    const aborting = (work) => assert.rejects(run(async () => outOfStock(await work())), /out of stock/);
    /** Gives the program a new ID for each of the wanted results, which say whether its row must exist afterwards. */
    const check = (title, want, program) => test(title, async () => {
      const ids = want.map(newID);
      await program(...ids);
      assert.deepEqual(await Promise.all(ids.map(db.exists)), want);
    });

    check("concurrent blocks and other queries do not mix", Array.from({ length: 12 }, (_, i) => i % 3 > 0), (...ids) =>
      Promise.all(ids.map((id, i) => (i % 3 === 2 ? write(id) : run(async ({ tx }) => {
        await write(id);
        assert.ok(await db.exists(id));
        assert.equal(currentTransaction(), tx);
        if (i % 3 === 0) tx.abort();
      })))));

    check("outsideTransaction commits separately, also with a block", [true, true, false], (outside, inner, outer) => aborting(async () => {
      await outsideTransaction(() => write(outside));
      await assert.rejects(outsideTransaction(Promise.resolve()), /needs a function/);
      await outsideTransaction(() => run(() => write(inner)));
      await write(outer);
    }));

    check("with the option, a function can use both its handle and the pool", [false, false], (a, b) =>
      assert.rejects(run((handles) => write(a).then(() => write(b, handles.billing)).then(outOfStock), { ambient: true }), /out of stock/));

    check("without the option, taking a handle after a write aborts, and after a read it does not", [false, true], async (undone, kept) => {
      await assert.rejects(run((handles) => handles.tx && write(undone).then(() => handles.billing).catch(() => {})), refused(/ambient: true.*outsideTransaction/));
      await assert.rejects(run((handles) => handles.tx && Promise.all([write(undone).catch(() => {}), handles.billing])), refused(/ambient: true/));
      await run((handles) => handles.tx && db.exists(kept).then(() => write(kept, handles.billing)));
    });

    check("a function that has not read its parameter yet cannot write on the pool", [false], (audit) =>
      assert.rejects(run((handles) => write(audit).then(outOfStock).then(() => handles.billing)), refused(/ambient: true/)));

    check("a joined block can be ambient", [true, false], async (...ids) => {
      for (const id of ids) {
        await decree.transaction({}, async ({ tx }) => {
          await decree.join(tx.header, { billing: db.adapter(db.root) }, () => write(id));
          if (id === ids[1]) tx.abort();
        });
      }
    });

    if (name === "pg") {
      check("a query's callback stays in the block", [false], (id) => aborting(() => new Promise((done) => db.root.query("SELECT 1", () => done(write(id))))));
    }
    if (name === "pg" || name === "mysql2") {
      check("a write on another connection aborts", [false], (id) => assert.rejects(run(() => db.plain((handle) => write(id, handle)).catch(() => {})), refused(/without the block/)));
      return;
    }

    check("an abort undoes the application's own transaction", [false], (id) => aborting(() => db.plain((handle) => write(id, handle))));

    check("the application's transactions nest as savepoints", [true, false, false, true], (a, b, c, d) => run(() => db.plain(async (handle) => {
      await write(a, handle);
      await assert.rejects(db.plain(async () => {
        await write(b);
        await assert.rejects(db.plain(() => write(c).then(() => write(a))));
        await outOfStock();
      }), /out of stock/);
      await write(d);
    })));

    check("concurrent transactions take turns", [true, false, true, false], (...ids) =>
      run(() => Promise.allSettled(ids.map((id, i) => db.plain((handle) => write(id, handle).then(() => i % 2 && outOfStock()))))));

    check("a rollback that would undo a concurrent write aborts the block", [false, false], (earlier, concurrent) => assert.rejects(run(async () => {
      await write(earlier);
      const opened = gate();
      const written = opened.then(() => write(concurrent));
      await db.plain(() => (opened.open(), written.then(outOfStock))).catch(() => {});
    }), /out of stock/));

    if (name === "knex" || name.startsWith("drizzle")) {
      check("a rollback inside a successful transaction cannot undo a concurrent write", [false, true], async (during, earlier) => {
        const concurrently = (id, work) => run(() => {
          const opened = gate();
          const written = opened.then(() => write(id));
          return db.plain((handle) => work(handle, () => (opened.open(), written)).catch(() => {}));
        });
        await assert.rejects(concurrently(during, (handle, other) => db.nest(handle, () => other().then(outOfStock))), refused(/also undo/));
        await concurrently(earlier, (handle, other) => other().then(() => db.nest(handle, outOfStock)));
        if (name === "knex") await assert.rejects(concurrently(during, (trx, other) => other().then(() => trx.rollback())), refused(/also undo/));
      });
    }

    check("a failed transaction cannot write after its rollback", [false, true], (late, kept) => run(async () => {
      const failed = gate();
      let written;
      await db.plain((handle) => Promise.all([outOfStock(), (written = failed.then(() => write(late, handle)))])).catch(failed.open);
      await assert.rejects(written);
      await write(kept);
    }));

    check("a transaction that is still open aborts the block", [false], (id) =>
      assert.rejects(run(() => new Promise((done) => void db.plain(() => write(id).then(done).then(gate)))), refused(/still open/)));

    test("a nested transaction cannot silently get a weaker isolation level", async () => {
      const work = async () => {};
      const serializable = () => db.root.$transaction?.(work, { isolationLevel: "Serializable" })
        ?? db.root.transaction(...{ typeorm: ["SERIALIZABLE", work], sequelize: [{ isolationLevel: "SERIALIZABLE" }, work] }[name] ?? [work, { isolationLevel: "serializable" }]);
      await assert.rejects(run(serializable), refused(/isolation option/));
      await run(serializable, { isolation: "serializable" });
    });

    if (name.startsWith("drizzle")) {
      check("a statement that was prepared earlier takes part", [false], (id) => {
        const statement = db.root.insert(db.item).values({ id, note: "tea" }).prepare("earlier");
        return aborting(() => statement.execute());
      });
    }

    if (name === "knex") {
      check("batchInsert and a copy with user parameters take part", [false, false], (a, b) => {
        const copy = db.root.withUserParams({});
        return aborting(() => write(a, copy).then(() => db.root.batchInsert("item", [{ id: b, note: "tea" }])));
      });
    }

    const partial = refused(/would commit a part of its work; let its error end the block/);

    if (name.startsWith("prisma")) {
      test("a nested write that fails halfway cannot commit", async () => {
        await db.raw(db.root, 'CREATE TABLE IF NOT EXISTS part (id bigint PRIMARY KEY, "parentId" bigint)');
        const [{ part }, id, missing] = [db.root, newID(), { id: -1 }];
        const halfway = async () => await part.create({ data: { id, parts: { connect: missing } } });
        await assert.rejects(run(() => halfway().catch(() => {})), partial);
        await assert.rejects(run(halfway), { code: "P2018" });
        const kept = [newID(), newID()];
        await run(async () => {
          await part.create({ data: { id: kept[0], parts: { create: { id: kept[1] } } } });
          await assert.rejects(db.plain(halfway), { code: "P2018" });
          // These fail before they have changed anything.
          await assert.rejects(part.create({ data: { id, parent: { connect: missing } } }), { code: "P2025" });
          await assert.rejects(part.update({ where: missing, data: { parentId: null, parts: { create: { id } } } }), { code: "P2025" });
          await Promise.allSettled([part.update({ where: missing, data: { parentId: 1 } }), write(newID())]);
        });
        assert.deepEqual(await Promise.all([id, ...kept].map((each) => part.count({ where: { id: each } }))), [0, 1, 1]);
      });

      check("an operation with several statements stays on one side of a savepoint", [true, false], (kept, undone) => run(async () => {
        const start = (id) => {
          const operation = db.root.item.upsert({ where: { id }, create: { id, note: "tea" }, update: {} }).then();
          return nextTurn([operation]);
        };
        const operations = await start(kept);
        await db.plain(() => Promise.all(operations).then(outOfStock)).catch(() => {});
        await db.plain(async () => outOfStock(operations.push(...await start(undone)))).catch(() => {});
        await Promise.all(operations);
      }));

      check("an extension that wraps each query in a batch takes part", [false, true], async (undone, kept) => {
        const inBatch = async ({ args, query }) => (await db.root.$transaction([db.root.$executeRaw`SELECT set_config('app.tenant', '1', true)`, query(args)]))[1];
        const extended = db.root.$extends({ query: { $allModels: { $allOperations: inBatch } } });
        await aborting(() => write(undone, extended));
        await run(() => write(kept, extended));
      });
    }

    if (name === "typeorm") {
      check("repositories and builders that were created earlier take part", [false, false, false], (a, b, c) => {
        const repository = db.root.getRepository("item").extend({});
        const builder = repository.createQueryBuilder().insert().values({ id: b, note: "tea" });
        return aborting(() => Promise.all([repository.save({ id: a, note: "tea" }), builder.execute(), repository.manager.transaction((handle) => write(c, handle))]));
      });

      check("an operation that is not awaited commits as a whole, or aborts the block", [true, true, false, false], async (a, history, b, c) => {
        const start = (id) => void db.root.getRepository("item").save({ id, note: "tea" }).catch(() => {});
        const resumed = gate();
        const hooks = { [a]: (manager) => write(history, manager), [b]: (manager) => resumed.then(() => write(c, manager)) };
        db.root.subscribers.push({ afterInsert: ({ entity, manager }) => hooks[entity.id]?.(manager) });
        await run(() => start(a));
        await assert.rejects(run(() => start(b)), refused(/still open; await it/));
        resumed.open();
        db.root.subscribers.pop();
        const runner = await run(async () => {
          const own = db.root.createQueryRunner();
          await own.connect();
          return own;
        });
        await runner.query("SELECT 1").finally(() => runner.release());
      });

      check("a save that fails halfway cannot commit", [false, true, true, true], async (undone, kept, plain, concurrent) => {
        const rejected = newID();
        db.root.subscribers.push({ beforeInsert: ({ entity }) => entity.id === rejected && outOfStock() });
        const save = (ids, options) => db.root.getRepository("item").save(ids.map((id) => ({ id, note: "tea" })), { chunk: 1, ...options });
        await assert.rejects(run(() => save([undone, rejected]).catch(() => {})), partial);
        await assert.rejects(run(() => save([undone, rejected])), /^Error: out of stock/);
        await run(async () => {
          await save([kept]);
          await assert.rejects(db.plain(() => save([undone, rejected])), /out of stock/);
          await assert.rejects(save([plain, rejected], { transaction: false }), /out of stock/);
          await Promise.allSettled([save([rejected]), save([concurrent])]);
          if (onMySQL) await assert.rejects(db.root.manager.save("item", { id: undone, note: "x".repeat(201) }), /too long/);
        });
        db.root.subscribers.pop();
      });

      test("transactions that wait for each other fail at the timeout", () => assert.rejects(run(() => {
        const both = [db.plain(() => both[1]), db.plain(async () => {})];
        return Promise.all(both);
      }, { timeoutMs: 500 }), { name: "AbortedError" }));

      async function manually(id, end, meanwhile) {
        const runner = db.root.createQueryRunner();
        await runner.connect();
        await runner.startTransaction();
        await runner.manager.save("item", { id, note: "tea" });
        await meanwhile?.();
        await runner[`${end}Transaction`]();
        if (runner.isTransactionActive) await runner.rollbackTransaction();
        await runner.release();
        await assert.rejects(runner.query("SELECT 1"), /already released/);
      }

      check("a query runner's transaction is a savepoint", [false, true, true, false], async (a, b, c, d) => {
        await run(() => manually(a, "rollback").then(() => Promise.all([manually(b, "commit"), manually(c, "commit")])));
        await aborting(() => manually(d, "commit"));
      });

      check("a query runner's transaction can overlap with another", [true, true], (a, b) => run(() => Promise.all([manually(a, "commit"), db.plain(() => write(b))])));

      check("a query runner's rollback cannot undo other code's write", [false, false], (a, b) =>
        assert.rejects(run(() => manually(a, "rollback", () => write(b)).catch(() => {})), refused(/also undo/)));
    }
  });
}

test("an adapter that cannot redirect refuses the writes, or else the option", async (t) => {
  const [db, id] = [await openFor(t, "kysely"), newID()];
  for (const ambient of [undefined, true]) {
    await assert.rejects(db.run(() => db.insert(db.root, id, "tea"), { ambient }), refused(/use that pool or its handle/));
    assert.equal(await db.run(() => db.exists(id), { ambient }), false);
  }
  const billing = new Database("postgres", assert.fail);
  await assert.rejects(decree.transaction({ billing, ambient: true }, assert.fail), refused(/"billing" does not support ambient/));
});

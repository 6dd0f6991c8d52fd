// Each program runs in its ORM's own transaction and in a block. The rows, the hooks in order and the error must be the same.
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { describe, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { outsideTransaction, typeorm } from "@decree-tx/client";
import { decree, gate, newID, onMySQL, openFor, outOfStock, refused } from "./setup.mjs";

const programs = {
  commit: (db, handle, [a]) => db.insert(handle, a, "tea"),
  "own error": (db, handle, [a]) => db.insert(handle, a, "tea").then(outOfStock),
  "duplicate key": (db, handle, [a]) => db.insert(handle, a, "tea").then(() => db.insert(handle, a, "again")),
  async "failed savepoint"(db, handle, [a, b]) {
    await db.insert(handle, a, "tea");
    await db.nest?.(handle, (nested) => db.insert(nested, b, "tea").then(outOfStock)).catch(() => {});
  },
};

// Each function installs hooks that write to the log. It can return another one, which runs first in the transaction.
const observers = {
  typeorm(db, log) {
    let handle;
    const events = ["Start", "Commit", "Rollback"].flatMap((step) => [`beforeTransaction${step}`, `afterTransaction${step}`]);
    db.root.subscribers.push(Object.fromEntries([...events, "afterInsert"].map((event) => [event, async ({ manager, queryRunner }) => {
      if (event.startsWith("after")) await queryRunner.query("SELECT 1");
      log(event, manager === handle, queryRunner.isTransactionActive, queryRunner.transactionDepth);
    }])));
    return (manager) => (handle = manager);
  },
  sequelize(db, log) {
    db.item.afterCreate((_, { transaction }) => transaction.afterCommit((same) => log("afterCommit", same === transaction, transaction.finished)));
    return (transaction) => {
      for (const method of ["commit", "rollback"]) {
        const original = transaction[method];
        transaction[method] = () => original.call(transaction).then(() => log(method, transaction.finished));
      }
    };
  },
  knex(db, log) {
    db.root.on("query", ({ sql }) => log(sql.split(" ")[0]));
    return (trx) => trx.executionPromise.then(() => log("committed", trx.isCompleted()), (error) => log("rolled back", error.name));
  },
  kysely(db, log) {
    db.root = db.root.withPlugin({ transformQuery: ({ node }) => log(node.kind) && node, transformResult: async ({ result }) => log("result") && result });
    db.plain = (work) => db.root.transaction().execute(work);
    db.nest = undefined; // Kysely's own transactions do not nest.
  },
  drizzle(db, log) {
    db.root.session.logger.logQuery = (sql) => /^(begin|commit|rollback)$/.test(sql) || log(sql.split(" ")[0]);
    db.root.session.options.logger = db.root.session.logger;
  },
};
if (!onMySQL) {
  observers["drizzle-postgres-js"] = observers.drizzle;
  observers.prisma = observers.prisma7 = (db, log) => {
    db.root = db.root.$extends({ query: { $allOperations: ({ operation, args, query, __internalParams }) => log(operation, __internalParams.transaction?.kind) && query(args) } });
    db.plain = (work) => db.root.$transaction(work, { maxWait: 60_000, timeout: 600_000 });
  };
}

async function observe(db, events, run) {
  const ids = [newID(), newID()];
  events.length = 0;
  const error = await run(ids).then(() => undefined, ({ name, code }) => [name, code]);
  await nextTurn(); // typeorm-transactional runs its hooks then.
  assert.notEqual(events.length, 0);
  return { error, events: [...events], rows: await Promise.all(ids.map(db.exists)) };
}

for (const [name, install] of Object.entries(observers)) {
  test(`a block looks like the transaction of ${name}`, async (t) => {
    const db = await openFor(t, name, { max: 1 });
    const events = [];
    const begin = install(db, (...event) => events.push(event.join()));
    const billing = db.adapter(db.root);
    for (const [title, program] of Object.entries(programs)) {
      const work = (ids) => (handle) => (begin?.(handle), program(db, handle, ids));
      const want = await observe(db, events, (ids) => db.plain(work(ids)));
      for (const ambient of new Set([undefined, billing.ambient])) {
        const got = await observe(db, events, (ids) => decree.transaction({ billing, ambient }, (handles) => work(ids)(handles.billing)));
        assert.deepEqual({ title, ambient, ...got }, { title, ambient, ...want });
      }
    }
  });
}

for (const [name, method] of [["knex", "raw"], ["typeorm", "query"]]) {
  test(`a method can be destructured from the handle of ${name}`, async (t) => {
    const [db, id] = [await openFor(t, name), newID()];
    await db.run(({ billing: { [method]: query } }) => query(`INSERT INTO item (id, note) VALUES (${id}, 'tea')`));
    assert.ok(await db.exists(id));
  });
}

test("the failure of a plugin that wraps Sequelize's commit is a warning", async (t) => {
  const [db, id] = [await openFor(t, "sequelize"), newID()];
  const [warn, hook] = [t.mock.method(process, "emitWarning", () => {}), t.mock.fn()];
  await db.run(({ billing }) => {
    billing.commit = outOfStock;
    billing.afterCommit(hook);
    return db.insert(billing, id, "tea");
  });
  assert.match(warn.mock.calls.map((call) => call.arguments[0]).join(), /has committed.*out of stock/);
  assert.deepEqual([hook.mock.callCount(), await db.exists(id)], [1, true]);
});

describe("TypeORM's subscribers", () => {
  for (const ambient of [undefined, true]) test(`a worker can use the manager of a committed${ambient ? " ambient" : ""} block, but blocks cannot`, async (t) => {
    const db = await openFor(t, "typeorm", { max: 2 });
    const [a, b, c] = [newID(), newID(), newID()];
    const queue = new EventEmitter();
    db.root.subscribers.push({ afterTransactionCommit: ({ manager }) => queue.emit("job", manager, manager.getRepository("item")) });
    const worker = once(queue, "job").then(async ([manager, items]) => {
      await items.save({ id: a, note: "tea" });
      await manager.transaction((own) => db.insert(own, b, "tea"));
      assert.equal(await items.createQueryBuilder().whereInIds([a, b]).getCount(), 2);
      return manager;
    });
    const write = (manager) => manager.query(`INSERT INTO item (id, note) VALUES (${c}, 'late')`);
    let late, aborted;
    await db.run(() => void (late = assert.rejects(worker.then(write), /released|ended/)), { ambient });
    await Promise.all([worker, late]);
    await assert.rejects(db.run(() => worker.then(write), { ambient }), /released/);
    await db.run(({ billing, tx }) => ((aborted = billing), tx.abort()), { ambient });
    await assert.rejects(write(aborted), /released/);
    assert.deepEqual(await Promise.all([a, b, c].map(db.exists)), [true, true, false]);
  });

  test("every savepoint is announced once its outcome is known", async (t) => {
    const db = await openFor(t, "typeorm");
    const events = [];
    const note = (event) => ({ queryRunner }) => void events.push(queryRunner.isTransactionActive ? event : event.toUpperCase());
    db.root.subscribers.push({ afterTransactionCommit: note("commit"), afterTransactionRollback: note("rollback") });
    for (const [end, want] of [[() => {}, "commit COMMIT"], [(tx) => tx.abort(), "rollback ROLLBACK"], [(tx) => tx.add("unregistered", {}), "rollback ROLLBACK"]]) {
      await db.run(async ({ billing, tx }) => {
        await db.nest(billing, () => {});
        await db.nest(billing, (nested) => db.nest(nested, () => {}).then(outOfStock)).catch(() => {});
        events.push("end");
        await end(tx);
      }).catch(() => {});
      assert.equal(events.splice(0).join(" "), `rollback rollback end ${want}`);
    }
  });

  test("other code cannot use the runner while a subscriber does", async (t) => {
    const db = await openFor(t, "typeorm");
    let late;
    const announced = new Promise((resolve) => db.root.subscribers.push({ afterTransactionRollback: () => (resolve(), late) }));
    await db.run(({ billing, tx }) => {
      late = assert.rejects(announced.then(() => db.insert(billing, newID(), "late")), refused());
      tx.abort();
    });
    await late;
  });

  test("a subscriber's work may outlive the block, and the runner is released for other code", async (t) => {
    const db = await openFor(t, "typeorm", { max: 1 });
    const id = newID();
    let saved;
    db.root.subscribers.push({ afterTransactionCommit: ({ manager }) => void (saved ??= manager.save("item", { id, note: "tea" })) });
    assert.ok((await db.run(({ billing }) => billing.queryRunner)).isReleased);
    await saved;
    assert.ok(await db.exists(id));
  });

  for (const ambient of [false, true]) test(`a subscriber can run a transaction after the commit${ambient ? " of an ambient block" : ""}`, async (t) => {
    const db = await openFor(t, "typeorm", { max: 1 });
    const ids = [newID(), newID()];
    const pending = [...ids];
    const afterTransactionCommit = ({ manager }) => Promise.all(pending.splice(0).map((id) => manager.transaction((own) => db.insert(own, id, "tea"))));
    db.root.subscribers.push({ afterTransactionCommit });
    await db.run(({ billing }) => db.nest(billing, () => {}), { ambient });
    assert.deepEqual(await Promise.all(ids.map(db.exists)), [true, true]);
  });

  test("concurrent blocks in two databases can all query after their commit", async (t) => {
    const [db, other] = [await openFor(t, "typeorm", { max: 6 }), await openFor(t, "typeorm", { max: 6, type: "postgres", url: process.env.ORDERS_URL })];
    let seen = 0;
    const subscriber = {
      afterInsert: ({ queryRunner, entity }) => void (queryRunner.data.id = entity.id),
      afterTransactionCommit: async ({ manager, queryRunner }) => await manager.findOneBy("item", queryRunner.data) && seen++,
    };
    for (const { root } of [db, other]) root.subscribers.push(subscriber);
    const write = (id) => Promise.all([db, other].map((each) => each.insert(each.root, id, "tea")));
    await Promise.all(Array.from({ length: 12 }, () => db.run(() => write(newID()), { orders: typeorm(other.root), ambient: true })));
    assert.equal(seen, 24);
  });
});

// The plugin changes TypeORM's prototypes, so these tests come last.
for (const storageDriver of ["ASYNC_LOCAL_STORAGE", "CLS_HOOKED"]) for (const ambient of [false, true]) {
  test(`typeorm-transactional with ${storageDriver}${ambient ? " in ambient blocks" : ""}`, async (t) => {
    const { default: plugin } = await import("typeorm-transactional");
    (await import("typeorm-transactional/dist/storage/index.js")).storage.driver = undefined; // It would keep its first driver.
    plugin.initializeTransactionalContext({ storageDriver });
    const db = await openFor(t, "typeorm", { max: 3 });
    plugin.addTransactionalDataSource(db.root);
    t.after(() => plugin.deleteDataSourceByName("default"));
    const injected = db.root.getRepository("item");
    const events = [];
    const run = (work) => db.run(ambient ? () => work() : (handles) => work({ ...handles }));
    const method = (id, propagation, repository = injected) => plugin.runInTransaction(async () => {
      for (const hook of ["Commit", "Rollback", "Complete"]) plugin[`runOnTransaction${hook}`]((error) => events.push(`${hook} ${error?.message}`));
      await repository.save({ id, note: "tea" });
    }, { propagation });

    const rows = async (program) => (await observe(db, events, program)).rows;
    if (!ambient) {
      const id = newID();
      for (const write of [() => method(id), () => method(id, "REQUIRES_NEW"), () => injected.save({ id, note: "audit" })]) {
        await assert.rejects(run(write), refused(/ambient: true/));
      }
      assert.deepEqual(await rows(([a, b]) => run(({ billing }) => method(a, "REQUIRED", billing.withRepository(injected))
        .then(() => outsideTransaction(() => method(b))).then(outOfStock))), [false, true]);
      return assert.equal(await db.exists(id), false);
    }
    const fromHandle = ([a]) => db.run(({ billing }) => method(a, "REQUIRES_NEW", billing.getRepository("item").extend({})).then(outOfStock), { ambient });
    assert.deepEqual(await rows(fromHandle), [false, false], "a repository of the handle");

    for (const propagation of Object.values(plugin.Propagation)) for (const end of [() => {}, outOfStock]) {
      const work = ([a, b]) => () => method(a).then(() => method(b, propagation)).then(nextTurn).then(() => end(events.push("end")));
      const want = await observe(db, events, (ids) => plugin.runInTransaction(work(ids)));
      assert.deepEqual({ propagation, ...await observe(db, events, (ids) => run(work(ids))) }, { propagation, ...want });
    }

    // Each program catches the error of a method, and must have the same effect as it has without a block.
    const failing = (work, options) => plugin.runInTransaction(() => work().then(outOfStock), options);
    const caught = {
      "in a savepoint": ([a]) => db.plain(() => failing(() => method(a))),
      "inside another method": ([a]) => plugin.runInTransaction(() => failing(() => method(a)).catch(() => {})),
      "in a separate transaction": ([a]) => failing(() => method(a), { propagation: "REQUIRES_NEW" }),
      "before any change": ([a]) => failing(async () => {
        plugin.runOnTransactionCommit(() => events.push("Commit of a failed method"));
        await injected.update({ id: a }, { note: "missing" });
        await injected.query(`DELETE FROM item WHERE id = ${a}`);
      }),
    };
    for (const [title, program] of Object.entries(caught)) {
      const work = (ids) => () => program(ids).catch(() => {}).then(() => method(ids[1]));
      const want = await observe(db, events, (ids) => work(ids)());
      const got = await observe(db, events, (ids) => run(work(ids)));
      assert.deepEqual({ title, ...got, events: got.events.toSorted() }, { title, ...want, events: want.events.toSorted() });
    }
    const halfway = ([a, b]) => assert.rejects(run(() => failing(() => method(a)).catch(() => method(b))), refused(/@Transactional\(\) method failed/));
    assert.deepEqual(await observe(db, events, halfway).then(({ error, rows }) => [error, rows]), [undefined, [false, false]]);

    const concurrent = ([a, b]) => Promise.allSettled([run(() => method(a)), run(() => method(b).then(outOfStock))]);
    await assert.rejects(plugin.runInTransaction(() => run(assert.fail)), refused(/NOT_SUPPORTED/));
    const suspending = (ids) => plugin.runInTransaction(() => concurrent(ids), { propagation: "NOT_SUPPORTED" });
    assert.deepEqual(await rows((ids) => plugin.runInTransaction(() => suspending(ids).then(outOfStock))), [true, false], "blocks inside a method");
    const outliving = async ([a, b]) => {
      let resume;
      const [task] = await run(() => [new Promise((resolve) => (resume = resolve)).then(() => method(a)).then(() => injected.save({ id: b, note: "tea" }))]);
      resume();
      await task;
    };
    assert.deepEqual(await rows(outliving), [true, true], "a task that outlives its block");
    const unawaited = (propagation) => async ([a, b]) => {
      const [written, resumed] = [gate(), gate()];
      let task;
      const transfer = () => method(b, "REQUIRES_NEW").then(() => method(a)).then(written.open).then(() => resumed);
      const error = await run(() => ((task = plugin.runInTransaction(transfer, { propagation })), written)).catch(({ message }) => message);
      resumed.open();
      await task;
      assert.match(error ?? "none", propagation === "REQUIRED" ? /still open; await it/ : /none/);
    };
    assert.deepEqual(await rows(unawaited("REQUIRED")), [false, true], "a method that takes part and is not awaited");
    assert.deepEqual(await rows(unawaited("REQUIRES_NEW")), [true, true], "a separate method that is not awaited");
    const besideSeparate = ([a, b]) => run(async () => {
      let separate;
      const finish = await new Promise((opened) => {
        separate = plugin.runInTransaction(() => method(a).then(() => new Promise(opened)), { propagation: "REQUIRES_NEW" });
      });
      await method(b).finally(finish);
      await separate.then(outOfStock);
    });
    assert.deepEqual(await rows(besideSeparate), [true, false], "a write during a separate transaction");
    const separately = ([a, b]) => run(() => outsideTransaction(() => method(a)).then(() => db.plain((handle) => db.insert(handle, b, "tea"))).then(outOfStock));
    assert.deepEqual(await rows(separately), [true, false]);
    await assert.rejects(db.join(() => method(newID()), { ambient }), refused(/runOnTransactionCommit/));
  });
}

test("a failed method of typeorm-transactional answers only for its own database", async (t) => {
  const { default: plugin } = await import("typeorm-transactional");
  const [db, orders] = [await openFor(t, "typeorm"), await openFor(t, "typeorm", { type: "postgres", url: process.env.ORDERS_URL })];
  for (const [name, { root }] of Object.entries({ billing: db, orders })) {
    plugin.addTransactionalDataSource({ name, dataSource: root });
    t.after(() => plugin.deleteDataSourceByName(name));
  }
  const id = newID();
  const method = (connectionName, work) => plugin.runInTransaction(work, { connectionName });
  const failing = (name) => method(name, () => db.insert(db.root, id, "tea").then(outOfStock)).catch(() => {});
  const run = (work) => db.run(work, { orders: typeorm(orders.root), ambient: true });
  await assert.rejects(run(() => method("orders", () => failing("billing"))), refused(/method failed/));
  await run(() => failing("orders"));
  assert.ok(await db.exists(id));
});

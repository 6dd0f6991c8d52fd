// These tests cover what every adapter must do beyond the scenario suite, and what is particular to knex and Prisma.
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { outsideTransaction } from "@decree-tx/client";
import { decree, newID, onMySQL, open, url } from "./setup.mjs";
import { stacks } from "./stacks.mjs";

const NESTING = ["knex", "drizzle", "typeorm", "sequelize", "kysely", ...(onMySQL ? [] : ["drizzle-postgres-js"])];

for (const name of [...NESTING, ...(onMySQL ? ["mysql2"] : ["pg", "prisma", "prisma7", "pg-promise"])]) {
  describe(name, () => {
    let db;
    before(async () => (db = await open(name)));
    after(() => db.close());
    const run = (work, settings) => db.run(work, settings);
    const exists = (id) => db.exists(id);

    // Starts a loop that writes until it fails, as after a forgotten await, and lets the function end meanwhile.
    async function abortWhileWriting(end) {
      const ids = [];
      let writing;
      await assert.rejects(run(async (handles) => {
        await db.insert(handles.billing, newID(), "first");
        const ending = end(handles);
        writing = (async () => {
          for (;;) await db.insert(handles.billing, ids[ids.push(newID()) - 1], "late");
        })().catch(() => {});
        await ending;
      }));
      await writing;
      for (const id of ids) assert.equal(await exists(id), false);
    }

    test("writes that outlive a failed function do not commit", () => abortWhileWriting(async () => {
      await nextTurn();
      throw new Error("out of stock");
    }));

    test("a transaction that the function ended itself does not commit", async () => {
      const id = newID();
      await assert.rejects(run(async ({ billing }) => {
        await db.insert(billing, id, "tea");
        await (name === "knex" ? billing.rollback() : db.raw(billing, "ROLLBACK"));
      }));
      assert.equal(await exists(id), false);
      await run(({ billing }) => db.insert(billing, id, "tea"));
    });

    test("statements that are queued behind a COMMIT or ROLLBACK do not commit", async () => {
      const [first, second] = [newID(), newID()];
      for (const sql of ["COMMIT", "ROLLBACK", `ROLLBACK; INSERT INTO item VALUES (${second}, 'tea')`]) {
        const work = ({ billing }) => Promise.allSettled([db.insert(billing, first, "tea"), db.raw(billing, sql), db.insert(billing, second, "tea")]);
        await assert.rejects(run(work), { name: "RefusedError" });
        assert.deepEqual([await exists(first), await exists(second)], [false, false]);
      }
    });

    test("a write that was started but not awaited is part of the transaction", async () => {
      const id = newID();
      await run(({ billing }) => void db.insert(billing, id, "tea"));
      assert.ok(await exists(id));
    });

    test("a block in outsideTransaction commits independently", async () => {
      const [outer, inner] = [newID(), newID()];
      await assert.rejects(run(async ({ billing }) => {
        await db.insert(billing, outer, "tea");
        await outsideTransaction(() => run((handles) => db.insert(handles.billing, inner, "tea")));
        throw new Error("out of stock");
      }), /out of stock/);
      assert.deepEqual([await exists(outer), await exists(inner)], [false, true]);
    });

    test("a lock timeout is retried", async () => {
      const id = newID();
      let runs = 0;
      await db.plain(async (holder) => {
        await db.insert(holder, id, "tea");
        const options = { billing: db.adapter(db.root), attempts: 2, lockTimeoutMs: 200 };
        await decree.transaction(options, ({ billing }) => ++runs === 1 && db.insert(billing, id, "blocked"));
      });
      assert.equal(runs, 2);
    });

    test("more transactions than connections all commit", async () => {
      const ids = Array.from({ length: 8 }, newID);
      await Promise.all(ids.map((id) => run(({ billing }) => db.insert(billing, id, "tea"))));
      for (const id of ids) assert.ok(await exists(id));
    });

    if (!onMySQL) {
      // PostgreSQL cannot prepare a transaction that has sent a notification.
      test("writes that outlive a failed PREPARE do not commit", () => abortWhileWriting(({ billing }) => db.raw(billing, "NOTIFY orders")));

      test("a failed PREPARE does not affect the blocks that wait for its connection", async () => {
        await Promise.all(Array.from({ length: 3 }, () => [
          assert.rejects(run(({ billing }) => db.raw(billing, "NOTIFY orders"))),
          run(({ billing }) => db.insert(billing, newID(), "tea")),
        ]).flat());
      });
    }

    // Prisma 6.19 never returns a broken connection to its pool, with or without decree.
    if (!onMySQL && name !== "prisma") {
      test("a broken connection fails the transaction and leaves the pool usable", async () => {
        await assert.rejects(run(({ billing }) => db.raw(billing, "SELECT pg_terminate_backend(pg_backend_pid())").catch(() => {})));
        await run(({ billing }) => db.insert(billing, newID(), "tea"));
      });
    }

    if (NESTING.includes(name)) {
      test("a failed nested transaction is undone, and the rest commits", async () => {
        const [outer, undone, inner] = [newID(), newID(), newID()];
        await run(async ({ billing }) => {
          await db.insert(billing, outer, "tea");
          await assert.rejects(db.nest(billing, (nested) => db.insert(nested, undone, "tea").then(() => db.insert(nested, outer, "duplicate"))));
          await db.nest(billing, (nested) => db.insert(nested, inner, "tea"));
        });
        assert.deepEqual([await exists(outer), await exists(undone), await exists(inner)], [true, false, true]);
      });

      test("a nested transaction that succeeded is undone by an abort", async () => {
        const id = newID();
        const work = ({ billing }) => db.nest(billing, (nested) => db.insert(nested, id, "tea")).then(() => Promise.reject(new Error("out of stock")));
        await assert.rejects(run(work), /out of stock/);
        assert.equal(await exists(id), false);
      });

      // On MySQL the deadlock also removes the savepoint, so the ORM's attempt to roll back to it fails.
      test("a deadlock in a nested transaction is retried", async () => {
        const ids = [newID(), newID()];
        for (const id of ids) await db.insert(db.root, id, "tea");
        const update = (handle, id) => db.raw(handle, `UPDATE item SET note = 'locked' WHERE id = ${id}`);
        let locks = 0, proceed;
        const bothLocked = new Promise((resolve) => (proceed = resolve));
        await Promise.all([ids, ids.toReversed()].map(([first, second]) => run(async ({ billing }) => {
          await update(billing, first);
          if (++locks === 2) proceed();
          await bothLocked;
          await db.nest(billing, (nested) => update(nested, second));
        }, { attempts: 10, lockTimeoutMs: 60_000 })));
        assert.ok(locks > 2);
      });
    }

    if (name === "knex") {
      test("a batchInsert that outlives a failed function does not commit", async () => {
        const rows = Array.from({ length: 50 }, () => ({ id: newID(), note: "late" }));
        let writing;
        await assert.rejects(run(({ billing }) => new Promise((_, reject) => {
          writing = assert.rejects(billing.batchInsert("item", rows, 1));
          db.root.once("query-response", () => reject(new Error("out of stock")));
        })), /out of stock/);
        await writing;
        assert.deepEqual(await db.root("item").whereIn("id", rows.map(({ id }) => id)), []);
      });

      test("a joined transaction refuses after-commit hooks", async () => {
        const join = ({ tx }) => decree.join(tx.header, { billing: db.adapter(db.root) }, ({ billing }) => billing.executionPromise);
        await assert.rejects(decree.transaction({}, join), { name: "RefusedError", message: /executionPromise/ });
      });
    }

    const create = (client, id) => client.item.create({ data: { id, note: "tea" } });

    if (name === "prisma7") {
      for (const [form, write] of Object.entries({
        batch: (handle, id) => handle.$transaction([create(handle, id)]),
        callback: (handle, id) => handle.$transaction((nested) => create(nested, id)),
        "nested batch": (handle, id) => handle.$transaction((nested) => nested.$transaction([create(nested, id)])),
      })) {
        test(`the ${form} form of $transaction runs in the branch`, async () => {
          const id = newID();
          await assert.rejects(run(({ billing }) => write(billing, id).then(() => Promise.reject(new Error("out of stock")))), /out of stock/);
          assert.equal(await exists(id), false);
          await run(({ billing }) => write(billing, id));
          assert.ok(await exists(id));
        });
      }

      test("a failed callback rolls back to its savepoint, and a failed batch aborts", async () => {
        const [kept, undone] = [newID(), newID()];
        await run(async ({ billing }) => {
          await create(billing, kept);
          await assert.rejects(billing.$transaction((nested) => create(nested, undone).then(() => create(nested, kept))));
        });
        const batch = ({ billing }) => billing.$transaction([create(billing, undone), billing.item.delete({ where: { id: -1 } })]).catch(() => {});
        await assert.rejects(run(batch), { code: "P2025" });
        assert.deepEqual([await exists(kept), await exists(undone)], [true, false]);
      });
    }

    if (name.startsWith("prisma")) {
      test("the client's own batch refuses a handle's query, and still runs others", async () => {
        const id = newID();
        await assert.rejects(run(({ billing }) => db.root.$transaction([create(billing, id)]).catch(() => {})), { name: "RefusedError" });
        assert.equal(await exists(id), false);
        await db.root.$transaction([create(db.root, id)]);
      });

      test("extensions work, but cannot end the transaction", async () => {
        const extended = db.root.$extends({
          query: { $allOperations: ({ args, query }) => query(args) },
          model: { item: { undo() { return this.$parent.$executeRaw`ROLLBACK`; } } },
        });
        const runExtended = (work) => decree.transaction({ billing: db.adapter(extended) }, work);
        await runExtended(({ billing }) => create(billing, newID()));
        await assert.rejects(runExtended(({ billing }) => billing.item.undo()), { name: "RefusedError" });
      });

      test("a connection that was taken out of order is given back while an earlier pool is busy", async (t) => {
        const [billing, orders] = await Promise.all([url, process.env.ORDERS_URL].map((each) => stacks[name](each, { max: 1 })));
        t.after(() => Promise.all([billing.close(), orders.close()]));
        let waiting;
        await billing.plain(async () => {
          waiting = decree.transaction({ billing: db.adapter(billing.root), orders: db.adapter(orders.root) }, () => {});
          // This function can get the only connection to orders at any time, although the block has asked for it.
          for (let i = 0; i < 5; i++) await decree.transaction({ orders: db.adapter(orders.root) }, () => {});
        });
        await waiting;
      });

      test("decree's timeout replaces Prisma's time limit", async (t) => {
        const hasty = await stacks[name](url, { max: 2, transactionOptions: { timeout: 1 } });
        t.after(() => hasty.close());
        const id = newID();
        await decree.transaction({ billing: db.adapter(hasty.root) }, ({ billing }) => sleep(50).then(() => db.insert(billing, id, "tea")));
        assert.ok(await exists(id));
      });
    }
  });
}

// These tests run each ORM in a simulation, where its own COMMIT and ROLLBACK end the branch.
import assert from "node:assert/strict";
import { test } from "node:test";
import { decline, simulate } from "@decree-tx/client";
import { newID, onMySQL, openFor, outOfStock, refused } from "./setup.mjs";

const names = ["knex", "drizzle", "typeorm", "sequelize", "kysely", ...(onMySQL ? ["mysql2"] : ["pg", "prisma", "prisma7", "drizzle-postgres-js", "pg-promise"])];

for (const name of names) {
  test(`${name} follows the simulated decision`, async (t) => {
    const db = await openFor(t, name);
    using simulation = simulate({ payments: () => decline() });
    const write = async (last, want) => {
      const id = newID();
      let hooked = false;
      const run = db.run(async ({ billing, tx }) => {
        await db.insert(billing, id, "tea");
        db.afterCommit?.(billing, () => (hooked = true));
        await tx.add("events", id);
        await last(tx, billing, id);
      });
      await (want ? assert.rejects(run, want) : run);
      assert.equal(await db.exists(id), !want);
      assert.equal(hooked, Boolean(db.afterCommit && !want));
      assert.equal(simulation.committed.some(({ payload }) => payload === id), !want);
    };
    await write(() => {});
    await write(outOfStock, /out of stock/);
    await write((tx) => tx.prepare("payments", {}), { name: "AbortedError" });
    await write((tx) => tx.add("payments", {}), { name: "AbortedError" });
    await write(() => db.insert(db.root, newID(), "outside"), refused(/would commit without the block/));
    await write((_, billing, id) => db.insert(billing, id, "again").catch(() => {}), !onMySQL && /current transaction is aborted|duplicate key/);

    const id = newID();
    await db.join(({ billing }) => db.insert(billing, id, "joined"));
    assert.ok(await db.exists(id));
    if (!onMySQL) {
      const rows = await db.run(({ billing }) => db.rows(billing, "SELECT current_setting('transaction_isolation') AS level"), { isolation: "serializable" });
      assert.equal(rows[0].level, "serializable");
    }
    if (name === "kysely" || name === "pg-promise") return; // They have no ambient blocks.
    const ids = [newID(), newID()];
    await db.run(() => db.insert(db.root, ids[0], "ambient"), { isolation: "repeatable read" });
    await assert.rejects(db.run(() => db.insert(db.root, ids[1], "ambient").then(outOfStock)), /out of stock/);
    assert.deepEqual(await Promise.all(ids.map(db.exists)), [true, false]);
  });
}

// Jest runs this as CommonJS, with its own require and no transformIgnorePatterns. "npm run setup" compiles it.
import { AbortedError, Client, decline, simulate, type Simulation, typeorm } from "@decree-tx/client";
import { afterEach, expect, jest, test } from "@jest/globals";
import { randomInt } from "node:crypto";
import { Pool } from "pg";
import { DataSource } from "typeorm";
import { addTransactionalDataSource, initializeTransactionalContext, runInTransaction, StorageDriver } from "typeorm-transactional";

const decree = new Client();
let simulation: Simulation | undefined;
afterEach(() => {
  simulation?.stop();
  jest.useRealTimers();
});

// This comes first, because the adapters of the later tests would make the library watch pg.
test("a block refuses a write through the copy of pg that Jest has loaded", async () => {
  simulation = simulate();
  const pool = new Pool({ connectionString: process.env.BILLING_URL });
  const block = decree.transaction({}, () => pool.query("DELETE FROM item WHERE false")).finally(() => pool.end());
  await expect(block).rejects.toThrow("would commit without the block");
});

test("a simulation works with mocks and fake timers", async () => {
  jest.useFakeTimers();
  simulation = simulate({ payments: ({ cents }) => (cents > 5000 ? decline() : { id: "auth-1" }) }, { databases: false });
  const save = jest.fn();
  const pay = (cents: number) => decree.transaction({ orders: typeorm({ manager: { save } } as unknown as DataSource) }, async ({ orders, tx }) => {
    await orders.save(await tx.prepare("payments", { cents }));
  });
  await pay(1999);
  await expect(pay(9999)).rejects.toBeInstanceOf(AbortedError);
  expect(save.mock.calls).toEqual([[{ id: "auth-1" }]]);
  expect(simulation.committed).toStrictEqual([{ participant: "payments", payload: { cents: 1999 } }]);
});

test.each(["a cluster", "a simulation"])("a block in %s finds the copy of typeorm-transactional that Jest has loaded", async (kind) => {
  if (kind === "a simulation") simulation = simulate();
  initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE });
  const source = await new DataSource({ type: "postgres", url: process.env.BILLING_URL }).initialize();
  addTransactionalDataSource({ name: kind, dataSource: source });
  try {
    for (const commits of [true, false]) {
      const id = randomInt(2 ** 40, 2 ** 47);
      await decree.transaction({ billing: typeorm(source), ambient: true }, async ({ tx }) => {
        await runInTransaction(() => source.query("INSERT INTO item VALUES ($1, 'tea')", [id]), { connectionName: kind });
        if (!commits) tx.abort();
      });
      expect(await source.query("SELECT id FROM item WHERE id = $1", [id])).toHaveLength(commits ? 1 : 0);
    }
  } finally {
    await source.destroy();
  }
});

// Each test makes an ORM look like a release that has renamed one of the internals that its adapter relies on.
// The block must fail with an error that names it, commit nothing, and give its connection back.
import assert from "node:assert/strict";
import { test } from "node:test";
import { prisma } from "@decree-tx/client";
import { decree, newID, onMySQL, openFor, refused } from "./setup.mjs";

/** Hides a member for the rest of a test, also one that the object inherits. */
function hide(t, target, name) {
  const own = Object.getOwnPropertyDescriptor(target, name);
  Object.defineProperty(target, name, { value: undefined, configurable: true, writable: true });
  t.after(() => (own ? Object.defineProperty(target, name, own) : delete target[name]));
}

/** Passes each result of a method to a function that changes it. */
function alter(t, target, method, change) {
  const original = target[method];
  const changed = (result) => (change(result), result);
  t.mock.method(target, method, function (...args) {
    const result = original.apply(this, args);
    return result.constructor === Promise ? result.then(changed) : changed(result);
  });
}

const hiding = (names, ownerOf) => Object.fromEntries(names.map((name) => [name, (t, root) => hide(t, ownerOf(root), name)]));
const inRunners = (names, ownerOf = (runner) => runner) =>
  Object.fromEntries(names.map((name) => [name, (t, root) => alter(t, root, "createQueryRunner", (runner) => hide(t, ownerOf(runner), name))]));

const prismaNames = {
  ...hiding(["_originalClient", "_executeRequest", "_request", "_transactionWithArray", "_transactionWithCallback"], (root) => root._originalClient),
  "transaction.id": (t, root) => alter(t, root._originalClient, "_createItxClient", (tx) => tx._createPrismaPromise((info) => delete info.id).requestTransaction()),
};

const renames = {
  knex: {
    _transaction: (t, root) => hide(t, root.context, "_transaction"),
    pool: (t, root) => hide(t, root.client, "pool"),
  },
  drizzle: {
    session: (t, root) => hide(t, root, "session"),
    client: (t, root) => hide(t, root.session, "client"),
    nestedIndex: (t, root) => alter(t, root.session, "transaction", (tx) => delete tx.nestedIndex),
  },
  typeorm: {
    ...inRunners(["transactionDepth", "broadcaster"]),
    ...inRunners(["queryRunner"], (runner) => runner.manager),
    ...inRunners(["broadcast", "broadcastAfterTransactionCommitEvent"], (runner) => runner.broadcaster),
  },
  sequelize: hiding(["destroyConnection"], (root) => root.connectionManager),
  kysely: hiding(["provideConnection"], (root) => root.getExecutor()),
  ...(onMySQL ? {
    mysql2: {
      connection: (t, root) => alter(t, root, "getConnection", (pooled) => {
        const { connection } = pooled;
        Object.assign(pooled, { connection: undefined, release: () => connection.release() });
      }),
    },
  } : {
    prisma: prismaNames,
    prisma7: prismaNames,
    "drizzle-postgres-js": { handler: (t, root) => alter(t, root.session.client, "unsafe", (query) => delete query.handler) },
  }),
};

const unsupported = (name) => refused(new RegExp(`is not supported, because its internal "${name}" .*; install a version`));

/** Runs a block that writes, as an ambient one if the adapter supports that. */
async function write(db, id) {
  const billing = db.adapter(db.root);
  await decree.transaction({ billing, ambient: billing.ambient }, (handles) => db.insert(handles.billing, id, "tea"));
}

for (const [stack, names] of Object.entries(renames)) {
  for (const [name, rename] of Object.entries(names)) {
    test(`${stack} without ${name} is refused`, async (t) => {
      // Closing a pool waits for its connections, so a connection that was not given back fails the test.
      const [db, id] = [await openFor(t, stack), newID()];
      await t.test("block", async (t) => {
        rename(t, db.root);
        await assert.rejects(write(db, id), unsupported(name));
      });
      assert.equal(await db.exists(id), false);
    });
  }
}

test("a client of Prisma 8 is refused with its version", () => {
  // These are some members of the result of postgres() from @prisma/orm-postgres 8.0.
  const client = { sql: {}, orm: {}, contract: {}, transaction() {}, connect() {}, close() {} };
  assert.throws(() => prisma(client), refused(/Prisma 8.*install prisma@7/));
});

// The plugin changes TypeORM's prototypes, so this test comes last.
test("typeorm-transactional with other keys or another store is refused", async (t) => {
  const { default: plugin } = await import("typeorm-transactional");
  const { default: constants } = await import("typeorm-transactional/dist/common/constants.js");
  const driver = plugin.initializeTransactionalContext({ storageDriver: "ASYNC_LOCAL_STORAGE" });
  const renameKey = (constant) => (t) => {
    const original = constants[constant];
    constants[constant] = "renamed";
    t.after(() => (constants[constant] = original));
  };
  const names = {
    "@transactional/data-source": renameKey("TYPEORM_DATA_SOURCE_NAME"),
    "@transactional/data-source/": renameKey("TYPEORM_DATA_SOURCE_NAME_PREFIX"),
    "@transactional/hook": renameKey("TYPEORM_HOOK_NAME"),
    storage: (t) => t.mock.method(driver, "get", () => undefined),
  };
  for (const [name, rename] of Object.entries(names)) {
    await t.test(name, async (t) => {
      const db = await openFor(t, "typeorm");
      rename(t);
      plugin.addTransactionalDataSource(db.root);
      t.after(() => plugin.deleteDataSourceByName("default"));
      await assert.rejects(write(db, newID()), unsupported(name));
    });
  }
});

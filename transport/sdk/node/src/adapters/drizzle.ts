import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { requireMethod } from "./driver.js";
import { mysql2, type PromisePool } from "./mysql2.js";
import { pg, type PgPool } from "./pg.js";

interface Drizzle<T> {
  transaction(run: (tx: T) => Promise<never>): Promise<unknown>;
}

interface DrizzleSession<T> extends Drizzle<T> {
  client: object;
  logger?: object;
}

// Drizzle names its classes with this property, which survives a bundler.
const ENTITY_KIND = Symbol.for("drizzle:entityKind");

/**
 * Runs a branch in a Drizzle transaction. The database must come from drizzle-orm/node-postgres or drizzle-orm/mysql2, and
 * have a pool. The handle is the `tx` of `db.transaction`.
 */
export function drizzle<T extends object>(db: Drizzle<T> & { selectDistinct: unknown }): Database<T> {
  requireMethod("drizzle", "a Drizzle database", db, "selectDistinct");
  if ("nestedIndex" in db) throw new RefusedError("drizzle() needs the database, not a transaction that is already open");
  // The result of withReplicas has the primary's session.
  const { session } = db as unknown as { session: DrizzleSession<T> };
  const driver = driverOf(session);
  return new Database(driver.dialect, async (block) => {
    const own = Object.create(session) as DrizzleSession<T>;
    const handle = await transactionOf(own);
    const rollback = (handle as { rollback(): never }).rollback.bind(handle);
    // Drizzle's method only throws, so the block would commit if the application caught the error.
    Reflect.set(handle, "rollback", () => {
      try {
        rollback();
      } catch (error) {
        block.fail(error);
      }
    });
    const opened = await driver.open(block);
    own.client = opened.handle;
    return { ...opened, handle };
  });
}

function driverOf(session: DrizzleSession<unknown>): Database {
  const kind = String(Reflect.get(session.constructor, ENTITY_KIND));
  if (kind === "NodePgSession") return pg(session.client as PgPool);
  if (kind === "MySql2Session") return mysql2(session.client as PromisePool);
  throw new RefusedError(`drizzle() supports drizzle-orm/node-postgres and drizzle-orm/mysql2, but this database has a ${kind}`);
}

/** Drizzle creates its transaction object only between BEGIN and COMMIT, so it gets a client that drops both. */
async function transactionOf<T>(session: DrizzleSession<T>): Promise<T> {
  session.client = { query: () => Promise.resolve([{}]) };
  session.logger = { logQuery() {} };
  const tx = await session.transaction((created) => Promise.resolve(created as never));
  delete session.logger;
  return tx as T;
}

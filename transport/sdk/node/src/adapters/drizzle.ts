import { intercept, nest } from "../ambient.js";
import { type BlockContext, Database, type Redirection } from "../database.js";
import { RefusedError } from "../errors.js";
import { requirePrivateNames } from "../private-names.js";
import { requireMethod } from "./driver.js";
import { mysql2, type PromisePool } from "./mysql2.js";
import { pg, type PgPool } from "./pg.js";
import { postgresJs, type Sql } from "./postgres-js.js";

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
 * Runs a branch in a Drizzle transaction. The database must come from drizzle-orm/node-postgres, drizzle-orm/postgres-js or
 * drizzle-orm/mysql2, and have a pool. The handle is the `tx` of `db.transaction`.
 *
 * Drizzle works with postgres.js 3.4 to 4.4. After the server has closed a connection, postgres.js 3.4.12 can fail one more query
 * with the same error, with or without decree.
 */
export function drizzle<T extends object>(db: Drizzle<T> & { selectDistinct: unknown }): Database<T> {
  requireMethod("drizzle", "a Drizzle database", db, "selectDistinct");
  if ("nestedIndex" in db) throw new RefusedError("drizzle() needs the database, not a transaction that is already open");
  const { session } = db as unknown as { session: DrizzleSession<T> };
  requirePrivateNames("Drizzle", db, { session: "object" });
  const driver = driverOf(session);
  // withReplicas has the primary's session. Its reads go to other pools, and would miss the writes that a block had redirected.
  const replicated = "$primary" in db;
  return new Database(driver.dialect, async (block) => {
    const handle = await transactionOf(Object.create(session) as DrizzleSession<T>);
    requirePrivateNames("Drizzle", handle, { session: "object", nestedIndex: "number" });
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
    (handle as { session: DrizzleSession<T> }).session.client = opened.handle;
    return { ...opened, handle, redirection: replicated ? undefined : redirect(session, handle, opened.redirection!, block) };
  }, { managed: driver.managed, ambient: true });
}

/** The driver redirects the queries, including those that were prepared earlier. This adds db.transaction. */
function redirect(session: object, handle: object, { root, methods }: Redirection, block: BlockContext): Redirection {
  intercept("Drizzle", session, ["transaction"], () => root);
  let count = 0;
  const transaction = (work: () => Promise<never>, config?: { isolationLevel?: string }) => {
    // Drizzle names a savepoint after its depth, so each transaction gets its own range of depths.
    const parent = Object.create(handle, { nestedIndex: { value: 1000 * ++count } }) as Drizzle<unknown>;
    return nest(block, config?.isolationLevel, (track) => parent.transaction(track(work)));
  };
  return { root, methods: { ...methods, transaction } };
}

function driverOf(session: DrizzleSession<unknown>): Database {
  const kind = String(Reflect.get(session.constructor, ENTITY_KIND));
  if (/^(NodePg|PostgresJs|MySql2)Session$/.test(kind)) {
    requirePrivateNames("Drizzle", session, { client: kind === "PostgresJsSession" ? "function" : "object", transaction: "function" });
  }
  if (kind === "NodePgSession") return pg(session.client as PgPool);
  if (kind === "PostgresJsSession") return postgresJs(session.client as Sql);
  if (kind === "MySql2Session") return mysql2(session.client as PromisePool);
  throw new RefusedError(`drizzle() supports drizzle-orm/node-postgres, drizzle-orm/postgres-js and drizzle-orm/mysql2, but this database has a ${kind}`);
}

/** Drizzle creates its transaction object only between BEGIN and COMMIT, so it gets a client that drops both. */
async function transactionOf<T>(session: DrizzleSession<T>): Promise<T> {
  session.client = { query: () => Promise.resolve([{}]), begin: (run: (client: object) => unknown) => run({}) };
  session.logger = { logQuery() {} };
  const tx = await session.transaction((created) => Promise.resolve(created as never));
  delete session.logger;
  return tx as T;
}

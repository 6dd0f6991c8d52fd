import { intercept } from "../ambient.js";
import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { type Method, missingPrivateName } from "../private-names.js";
import { type DriverConnection, lease, watchDriver } from "./driver.js";

interface PromiseConnection {
  release(): void;
  destroy(): void;
}

export interface PromisePool<C = PromiseConnection> {
  /** The callback pool that this one wraps. */
  readonly pool: object;
  getConnection(): Promise<C>;
}

/** Runs a branch on a connection from a pool of mysql2/promise. The handle is a PoolConnection. */
export function mysql2<C extends PromiseConnection>(pool: PromisePool<C>): Database<C> {
  if (!pool?.pool) {
    throw new RefusedError("a pool from mysql2/promise is needed, not a single connection or a cluster; for a callback pool, pass pool.promise()");
  }
  return new Database<C>("mysql", async (block) => {
    // Each call of promise() creates another wrapper of the same pool.
    intercept("mysql2", Object.getPrototypeOf(pool) as PromisePool, ["query", "execute"], (wrapper) => wrapper.pool);
    const pooled = await pool.getConnection();
    const { connection } = pooled as unknown as { connection: DriverConnection & { promise(): C } };
    if (!connection || !("addCommand" in connection)) {
      pooled.release();
      throw missingPrivateName("mysql2", connection ? "addCommand" : "connection");
    }
    watchDriver("mysql", { Pool: pool.pool.constructor, Connection: connection.constructor });
    const leased = lease(connection, "mysql", block);
    const handle = leased.checked.promise() as C & Record<"query" | "execute", Method>;
    return {
      handle,
      redirection: { root: pool.pool, methods: { query: handle.query.bind(handle), execute: handle.execute.bind(handle) } },
      execute: leased.execute,
      close(_, dirty) {
        leased.end(dirty);
        if (dirty) pooled.destroy();
        else pooled.release();
      },
    };
  }, { ambient: true });
}

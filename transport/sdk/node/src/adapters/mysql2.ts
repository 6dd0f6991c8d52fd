import { intercept, refuseConnection, withoutRedirection } from "../ambient.js";
import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { missingPrivateName } from "../private-names.js";
import { type DriverConnection, lease, type Method } from "./driver.js";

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
    if (block.ambient) {
      // Each call of promise() creates another wrapper of the same pool.
      intercept("mysql2", Object.getPrototypeOf(pool) as PromisePool, ["query", "execute"], (wrapper) => wrapper.pool);
      intercept("mysql2", pool.pool, ["getConnection", "releaseConnection"]);
    }
    const pooled = await pool.getConnection();
    const { connection } = pooled as unknown as { connection: DriverConnection & { promise(): C } };
    if (!connection) {
      pooled.release();
      throw missingPrivateName("mysql2", "connection");
    }
    const leased = lease(connection, "mysql", block);
    const handle = leased.checked.promise() as C & Record<"query" | "execute", Method>;
    const methods = {
      query: handle.query.bind(handle),
      execute: handle.execute.bind(handle),
      getConnection: () => refuseConnection(block),
      // If the connection was closed, the pool calls getConnection for the next caller in its queue.
      releaseConnection: (released: object) => withoutRedirection(() => (pool.pool as { releaseConnection: Method }).releaseConnection(released)),
    };
    return {
      handle,
      redirection: { root: pool.pool, methods },
      execute: leased.execute,
      close(_, dirty) {
        leased.end(dirty);
        if (dirty) pooled.destroy();
        else pooled.release();
      },
    };
  }, { ambient: true });
}

import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { type DriverConnection, lease } from "./driver.js";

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
  return new Database("mysql", async (block) => {
    const pooled = await pool.getConnection();
    const { connection } = pooled as unknown as { connection: DriverConnection & { promise(): C } };
    const leased = lease(connection, "mysql", block);
    return {
      handle: leased.checked.promise(),
      execute: leased.execute,
      close(_, dirty) {
        leased.end(dirty);
        if (dirty) pooled.destroy();
        else pooled.release();
      },
    };
  });
}

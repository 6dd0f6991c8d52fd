import { intercept } from "../ambient.js";
import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { type DriverConnection, lease, watchDriver } from "./driver.js";

interface PgClient extends DriverConnection {
  query(sql: string): Promise<unknown>;
  release(destroy?: boolean): void;
}

export interface PgPool<C = PgClient> {
  readonly totalCount: number;
  // Both overloads are listed because TypeScript pairs overloads from the last one when it infers C.
  connect(): Promise<C>;
  connect(callback: never): void;
}

/** Runs a branch on a connection from a pg Pool. The handle is a PoolClient. */
export function pg<C extends PgClient>(pool: PgPool<C>): Database<C> {
  if (typeof pool.totalCount !== "number") {
    throw new RefusedError("a pg Pool is needed, because a single client may already be in a transaction");
  }
  return new Database("postgres", async (block) => {
    watchDriver("postgres", { Pool: pool.constructor, Client: Reflect.get(pool, "Client") as unknown });
    intercept("pg", pool, ["query"]);
    const client = await pool.connect();
    const leased = lease(client, "postgres", block);
    return {
      redirection: { root: pool, methods: { query: leased.checked.query.bind(leased.checked) } },
      handle: leased.checked,
      execute: leased.execute,
      close(_, dirty = false) {
        leased.end(dirty);
        client.release(dirty);
      },
    };
  }, { ambient: true });
}

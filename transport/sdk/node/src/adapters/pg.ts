import { AsyncResource } from "node:async_hooks";
import { intercept, refuseConnection } from "../ambient.js";
import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { type DriverConnection, lease, type Method } from "./driver.js";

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
    if (block.ambient) intercept("pg", pool, ["query", "connect"]);
    const client = await pool.connect();
    const leased = lease(client, "postgres", block);
    // A callback would otherwise run in the context of the socket, outside the block.
    const query: Method = (...args) => (leased.checked.query as Method)(...args.map((arg) => (typeof arg === "function" ? AsyncResource.bind(arg as Method) : arg)));
    return {
      redirection: { root: pool, methods: { query, connect: () => refuseConnection(block) } },
      handle: leased.checked,
      execute: leased.execute,
      close(_, dirty = false) {
        leased.end(dirty);
        client.release(dirty);
      },
    };
  }, { ambient: true });
}

import { Database } from "../database.js";
import { RefusedError } from "../errors.js";
import { type DriverConnection, forward, ignoreError, override, sqlOf } from "./driver.js";

interface PgClient extends DriverConnection {
  query(sql: string): Promise<unknown>;
  release(destroy?: boolean): void;
}

interface PgPool<C> {
  readonly totalCount: number;
  // Both overloads are listed because TypeScript pairs overloads from the last one when it infers C.
  connect(): Promise<C>;
  connect(callback: never): void;
}

/** Runs a branch on a connection from a pg Pool. The handle is a PoolClient. */
export function pg<C extends PgClient>(pool: PgPool<C>): Database<C> {
  if (typeof pool.totalCount !== "number") {
    throw new RefusedError("pg() needs a Pool, because a single client may already be in a transaction");
  }
  return new Database("postgres", async (block) => {
    const client = await pool.connect();
    client.on("error", ignoreError);
    return {
      handle: override(client, {
        query(...args: unknown[]) {
          try {
            block.check(sqlOf(args[0]));
          } catch (error) {
            return failQuery(args, error as Error);
          }
          return forward(client, args);
        },
        release() {
          throw new RefusedError("do not release this client; it returns to its pool when the transaction ends");
        },
      }),
      execute: (sql) => client.query(sql),
      close(_, dirty = false) {
        client.release(dirty);
        if (!dirty) client.off("error", ignoreError);
      },
    };
  });
}

/** Reports an error in the style of the call, which has a callback, a query object such as a cursor, or a promise. */
function failQuery(args: unknown[], error: Error): unknown {
  const config = args[0] as { callback?: unknown; submit?: unknown } | undefined;
  const callback = config?.callback ?? args.at(-1);
  if (typeof callback === "function") return process.nextTick(callback, error);
  if (config?.submit) throw error;
  return Promise.reject(error);
}

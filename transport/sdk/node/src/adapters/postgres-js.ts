// This is the part of a postgres.js transaction that Drizzle uses, on a reserved connection.
import { intercept, refuseConnection } from "../ambient.js";
import { type BlockContext, Database, type Session } from "../database.js";
import { requireMethod, savepoint } from "./driver.js";

/** A query passes itself to its handler when it is first awaited. */
interface Query extends Promise<unknown> {
  handler: (query: Query) => void;
  reject(error: unknown): void;
}

interface Reserved {
  unsafe(sql: string, ...args: unknown[]): Query;
  release(): void;
}

/** A connection of postgres.js 3. */
interface Connection {
  onclose: ((error: Error) => void) | null;
  terminate(): void;
}

export interface Sql {
  reserve(): Promise<Reserved>;
}

const IN_FAILED_TRANSACTION = "25P02";

export function postgresJs(pool: Sql): Database {
  requireMethod("drizzle", "a pool of postgres.js 3.4 or later", pool, "reserve");
  return new Database("postgres", (block) => open(pool, block), { ambient: true });
}

async function open(pool: Sql, block: BlockContext): Promise<Session> {
  if (block.ambient) intercept(pool, ["unsafe", "begin", "reserve"]);
  const reserved = await pool.reserve();
  const running = new Set<Query>();
  let connection: Connection | undefined, lost: Error | undefined, lastError: unknown;

  // Version 3 reopens a lost connection for other callers, and would run the block's next statements there.
  const onexecute = (used: Connection) => {
    connection = used;
    used.onclose = (error) => {
      lost = error;
      for (const query of running) query.reject(error);
    };
    return true;
  };
  const checking = (query: Query, check?: () => void) => {
    const { handler } = query;
    query.handler = Object.assign(() => {
      try {
        check?.();
        if (lost) throw lost;
      } catch (error) {
        return query.reject(error);
      }
      running.add(query);
      void query.catch((error: { code?: string }) => error.code === IN_FAILED_TRANSACTION || (lastError = error)).then(() => running.delete(query));
      handler(query);
    }, handler);
    return query;
  };
  // Like postgres.js, this reports the error that the application has swallowed.
  const explain = (error: { code?: string }) => {
    throw (error.code === IN_FAILED_TRANSACTION && lastError) || error;
  };
  const unsafe = (sql: string, ...args: unknown[]) => checking(reserved.unsafe(sql, ...args), () => block.check(sql));
  const handle: object = { unsafe, savepoint: (work: (client: object) => Promise<unknown>) => savepoint((sql) => unsafe(sql).catch(explain), () => work(handle)) };
  const refuse = () => refuseConnection(block);
  return {
    handle,
    redirection: { root: pool, methods: { unsafe, begin: refuse, reserve: refuse } },
    execute: (sql) => checking(reserved.unsafe(sql, [], { onexecute })).catch(explain),
    close(_, dirty) {
      if (lost) return;
      if (connection) connection.onclose = null;
      // Version 4 closes a connection that is released in a transaction.
      if (dirty && connection) connection.terminate();
      else reserved.release();
    },
  };
}

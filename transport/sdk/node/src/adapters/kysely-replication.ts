// A connection of kysely-replication chooses a server for its first statement, and keeps that connection until it is released.
import { RefusedError } from "../errors.js";
import { savepoint } from "./driver.js";

export interface Connection {
  executeQuery(query: { sql: string }, ...options: unknown[]): Promise<unknown>;
  streamQuery(query: { sql: string }, ...options: unknown[]): AsyncIterable<unknown>;
  /** The driver of kysely-replication begins a transaction by calling this. */
  beginTransaction?(): void;
}

type Compile = (sql: string) => { sql: string };

/** The dialect adapters of the instances that have passed requireOneTransaction. */
const verified = new WeakSet<object>();

/** Takes a connection to the primary, which gets every raw statement. Other dialects that begin like this one are refused. */
export async function pinToPrimary(connection: Connection, raw: Compile, unsupported: string): Promise<void> {
  if (!connection.constructor.name.includes("KyselyReplicationConnection")) {
    throw new RefusedError(`${unsupported}; a bundler must keep the class names of kysely-replication`);
  }
  await connection.executeQuery(raw("SELECT 1"));
}

/** The primary's dialect is private, so this checks once that reads and writes share a transaction. Only then can a savepoint be released. */
export async function requireOneTransaction(adapter: object, connection: Connection, raw: Compile, unsupported: string): Promise<void> {
  if (verified.has(adapter)) return;
  const asRead = (sql: string) => ({ ...raw(sql), query: { kind: "SelectQueryNode" } });
  try {
    await savepoint((sql) => connection.executeQuery(sql.startsWith("RELEASE") ? asRead(sql) : raw(sql)), () => Promise.resolve());
  } catch (error) {
    // These are PostgreSQL's no_active_sql_transaction and MySQL's error for a savepoint that does not exist.
    const { code, errno } = (error ?? {}) as { code?: string; errno?: number };
    throw code === "25P01" || errno === 1305 ? new RefusedError(unsupported, undefined, { cause: error }) : error;
  }
  verified.add(adapter);
}

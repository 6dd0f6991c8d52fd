// Kysely keeps its pool and the driver's connection private, so this adapter works with Kysely's own DatabaseConnection.
import type { EventEmitter } from "node:events";
import { activeBlock, nest, withoutRedirection } from "../ambient.js";
import { type BlockContext, Database, type Dialect, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { type Method, requirePrivateNames, wrapMethod } from "../private-names.js";
import { failOnDeadlock, override, requireMethod, savepoint } from "./driver.js";
import { type Connection, pinToPrimary, requireOneTransaction } from "./kysely-replication.js";

interface Kysely<T> {
  readonly isTransaction: boolean;
  transaction(): { execute(run: (trx: T) => Promise<never>): Promise<unknown> };
}

interface Internals extends Kysely<Internals> {
  withPlugin(plugin: object): Internals;
  getExecutor(): {
    adapter: { supportsReturning: boolean; supportsTransactionalDdl: boolean };
    provideConnection(consumer: (connection: Connection) => Promise<unknown>): Promise<unknown>;
  };
}

const UNSUPPORTED = "kysely() supports only Kysely's PostgresDialect and MysqlDialect, alone or in kysely-replication";
const NO_PLUGIN = {
  transformQuery: ({ node }: { node: unknown }) => node,
  transformResult: ({ result }: { result: unknown }) => Promise.resolve(result),
};
const END_SESSION = { postgres: "SELECT pg_terminate_backend(pg_backend_pid())", mysql: "KILL CONNECTION_ID()" };

/** Runs a branch in a Kysely transaction, with PostgresDialect or MysqlDialect. The handle is a Transaction, with the instance's plugins. */
export function kysely<T extends object>(db: Kysely<T>): Database<T> {
  requireMethod("kysely", "a Kysely instance", db, "getExecutor");
  if (db.isTransaction) throw new RefusedError("kysely() needs the Kysely instance, not a transaction that is already open");
  const internals = db as unknown as Internals;
  requirePrivateNames("Kysely", internals.getExecutor(), { adapter: "object", provideConnection: "function" });
  // SQLite has only the first feature, and SQL Server only the second. Class names would not survive a bundler.
  const { supportsReturning, supportsTransactionalDdl } = internals.getExecutor().adapter;
  if (supportsReturning !== supportsTransactionalDdl) throw new RefusedError(UNSUPPORTED);
  const dialect = supportsReturning ? "postgres" : "mysql";
  wrapMethod("Kysely", internals.getExecutor(), "provideConnection", admitQueries);
  return new Database(dialect, (block) => open(internals, dialect, block) as Promise<Session<T>>, { ambient: true });
}

/** An executor does not show whether it has the pool or a transaction, so a block can only refuse its writes, and not redirect them. */
function admitQueries(provide: Method) {
  return function (this: ReturnType<Internals["getExecutor"]>, consumer: (connection: Connection) => unknown, ...rest: unknown[]): unknown {
    if (!activeBlock()) return provide.call(this, consumer, ...rest);
    const admitted = ({ sql }: { sql: string }) => activeBlock()?.admit(this.adapter.supportsReturning ? "postgres" : "mysql", sql);
    return provide.call(this, (connection: Connection) => consumer("inBranch" in connection ? connection : override(connection, {
      async executeQuery(query, ...options) {
        await admitted(query);
        return connection.executeQuery(query, ...options);
      },
      async *streamQuery(query, ...options) {
        await admitted(query);
        yield* connection.streamQuery(query, ...options);
      },
    } satisfies Connection)), ...rest);
  };
}

async function open(db: Internals, dialect: Dialect, block: BlockContext): Promise<Session> {
  const view = { inBranch: true } as unknown as Connection;
  const { handle, replicated } = await transactionOn(db, view);
  let release: (value?: unknown) => void;
  const connection = await new Promise<Connection>((resolve, reject) => {
    db.getExecutor().provideConnection((provided) => (resolve(provided), new Promise((done) => (release = done)))).catch(reject);
  });
  if (replicated) {
    await pinToPrimary(connection, raw, UNSUPPORTED).catch((error: unknown) => {
      release();
      throw error;
    });
  }
  if (dialect === "postgres") await surviveDisconnection(connection);
  Object.setPrototypeOf(view, override(connection, {})); // Kysely 0.29 has more methods, which cancel a query.
  view.executeQuery = async (query, ...options) => {
    block.check(query.sql);
    return withoutRedirection(() => connection.executeQuery(query, ...options)).catch((error: unknown) => {
      failOnDeadlock(block, error);
      throw error;
    });
  };
  view.streamQuery = async function* (query, ...options) {
    block.check(query.sql);
    yield* connection.streamQuery(query, ...options);
  };
  // Kysely's own method only throws.
  const nested = (work: Method) => nest(block, undefined, (track) => savepoint((sql) => view.executeQuery(raw(sql)), track(() => work(handle))));
  Object.assign(handle, { transaction: () => ({ execute: nested, setIsolationLevel: refuseSetting, setAccessMode: refuseSetting }) });
  const execute = (sql: string) => connection.executeQuery(raw(sql));
  return {
    handle,
    execute,
    async around(work) {
      if (replicated) await requireOneTransaction(db.getExecutor().adapter, view, raw, UNSUPPORTED);
      await work();
      // Kysely queues the statements of a transaction. This waits for those that the function did not await.
      await handle.getExecutor().provideConnection(() => Promise.resolve());
    },
    async close(_, dirty) {
      // Only the server can close the connection. The second statement fails once the driver has noticed, and the pool then drops it.
      if (dirty) for (const sql of [END_SESSION[dialect], "SELECT 1"]) await execute(sql).catch(() => {});
      release();
    },
  };
}

/**
 * Returns a Transaction whose statements go to the view. Kysely's BEGIN is dropped, and its callback never ends, so it sends no
 * COMMIT. A dialect that begins in another way may use HTTP or several servers, and so cannot keep a branch on one connection.
 * The exception is kysely-replication, which the caller must check if `replicated` is set.
 */
function transactionOn(db: Internals, view: Connection): Promise<{ handle: Internals; replicated: boolean }> {
  const own = db.withPlugin(NO_PLUGIN); // This copies the executor.
  own.getExecutor().provideConnection = (consumer) => consumer(view);
  let begun = false;
  view.executeQuery = () => {
    begun = true;
    return Promise.resolve({ rows: [] });
  };
  let replicated = false;
  view.beginTransaction = () => (begun = replicated = true);
  return new Promise((resolve, reject) => {
    own.transaction().execute((handle) => new Promise((_, fail) => (begun ? resolve({ handle, replicated }) : fail(new Error("the dialect sent no BEGIN")))))
      .catch((cause: unknown) => reject(new RefusedError(UNSUPPORTED, undefined, { cause })));
  });
}

function refuseSetting(): never {
  throw new RefusedError("a nested transaction is a savepoint, which cannot have its own isolation level or access mode");
}

const surviving = new WeakSet<Connection | EventEmitter>();

/**
 * Kysely does not listen for the errors of a pg client that is in use, so the process would crash when decree disconnects an
 * aborted branch. The client is private, but it shows its protocol connection to a query object that fails without sending
 * anything. The client's "error" event throws into that connection's events, after the client has failed all its queries.
 */
async function surviveDisconnection(connection: Connection): Promise<void> {
  if (surviving.has(connection)) return;
  surviving.add(connection);
  // Kysely's log expects a string.
  const probe = Object.assign(new String("-- decree: prepare for a lost connection"), {
    state: "end", // pg-native would otherwise wait for it.
    callback() {}, // pg replaces this with a function that clears its query_timeout.
    submit: () => new Error("nothing to send"),
    handleError(_: Error, events: EventEmitter) {
      probe.callback();
      if (surviving.has(events)) return; // kysely-replication has a new connection object for each use of a client.
      surviving.add(events);
      const emit = events.emit.bind(events);
      events.emit = (name, ...args: unknown[]) => {
        try {
          return emit(name, ...args);
        } catch (error) {
          if (name !== "error" && name !== "errorMessage" && name !== "end") throw error;
          return true;
        }
      };
    },
  });
  await connection.executeQuery(raw(probe as unknown as string)).catch(() => {});
}

/** Returns what CompiledQuery.raw would. */
function raw(sql: string) {
  return { sql, parameters: [], query: { kind: "RawNode", sqlFragments: [sql], parameters: [] }, queryId: { queryId: "decree" } };
}

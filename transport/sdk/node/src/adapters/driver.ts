// Most ORMs send their statements through a pg client or a mysql2 connection. Their adapters give the ORM a view of that
// connection which checks each statement, including those of savepoints and of builders that were created earlier.
import { randomUUID } from "node:crypto";
import type { EventEmitter } from "node:events";
import { createRequire } from "node:module";
import { admitStatement, keepScope, withoutRedirection } from "../ambient.js";
import type { BlockContext, Dialect } from "../database.js";
import { RefusedError } from "../errors.js";
import { type Method, wrapMethod } from "../private-names.js";

/** The part of a connection that pg and the callback API of mysql2 have in common. */
export interface DriverConnection {
  query(sql: string): unknown;
  on(event: "error", listener: () => void): unknown;
  off(event: "error", listener: () => void): unknown;
}

type MysqlConnection = DriverConnection & Record<"execute" | "prepare" | "promise", Method>;

/** A connection that a block has taken from its pool. */
export interface Lease<C> {
  /** The view for the ORM. */
  checked: C;
  /** Runs the library's SQL. */
  execute: (sql: string) => Promise<unknown>;
  /** Ends the lease, just before the connection returns to its pool or is closed. */
  end(dirty?: boolean): void;
}

const MYSQL_DEADLOCK = 1213;
// A search of thousands of loaded modules takes about a millisecond.
const SEARCH_INTERVAL_MS = 1000;
let searchedAt = -Infinity;

/**
 * Makes blocks refuse the writes on all connections of pg or mysql2 but their own. An adapter calls it before its first statement,
 * with the module that its ORM has loaded.
 */
export function watchDriver(dialect: Dialect, module: unknown): void {
  const { Client, Connection, Pool } = (module ?? {}) as Record<string, { prototype: object } | undefined>;
  const [driver, acquire] = dialect === "postgres" ? ["pg", "connect"] : ["mysql2", "getConnection"];
  // A pool calls a waiting caller back in the context of the one that releases, and a new socket keeps the context that opened it.
  wrapMethod(driver, Pool?.prototype ?? {}, acquire, (original) => function (...args: unknown[]) {
    const kept = args.map(keepScope);
    return withoutRedirection(() => original.apply(this, kept));
  });
  if (dialect === "postgres") wrapMethod(driver, Client?.prototype ?? {}, "query", admitPgQuery);
  else wrapMethod(driver, Connection?.prototype ?? {}, "addCommand", admitMysqlCommand);
}

/** Watches the copies of pg and mysql2 that the process has loaded, even if no adapter has been given them. */
export function watchLoadedDrivers(): void {
  if (performance.now() < searchedAt + SEARCH_INTERVAL_MS) return;
  searchedAt = performance.now();
  // Jest has its own cache of modules, and a bundler replaces require.cache. createRequire finds the right one in both cases.
  const modules = createRequire(process.execPath).cache as Record<string, { exports: { Pool?: unknown } }>;
  for (const [path, { exports }] of Object.entries(modules)) {
    if (/node_modules.pg.lib.index\.js$/.test(path) && exports.Pool) watchDriver("postgres", exports);
    // mysql2/promise does not load the package's index.
    const Connection = /node_modules.mysql2.lib.pool\.js$/.test(path) && modules[path.replace(/pool\.js$/, "connection.js")]?.exports;
    if (Connection) watchDriver("mysql", { Pool: exports, Connection });
  }
}

function admitPgQuery(query: Method) {
  return function (this: { connection?: object }, ...args: unknown[]): unknown {
    const config = args[0] as { submit?: unknown; handleError: Method } | undefined;
    const admitted = admitStatement(this, "postgres", sqlOf(config));
    const send = () => query.apply(this, args.map(keepScope));
    if (!admitted) return send();
    const result = admitted.then(send, (error: Error) => failQuery(args, error));
    if (!config?.submit) return result;
    result.catch((error: unknown) => config.handleError(error, this.connection));
    return config;
  };
}

function admitMysqlCommand(add: Method) {
  return function (this: object, command: EventEmitter & { sql?: string; statement?: { query: string }; onResult?: Method }): unknown {
    const sql = command.sql ?? command.statement?.query;
    if (sql === undefined) return add.call(this, command);
    command.onResult = keepScope(command.onResult);
    const admitted = admitStatement(this, "mysql", sql)?.then(() => void add.call(this, command), (error: unknown) => {
      if (command.onResult) command.onResult(error);
      else command.emit("error", error);
      command.emit("end");
    });
    return admitted ? command : add.call(this, command);
  };
}

export function lease<C extends DriverConnection>(connection: C, dialect: Dialect, block: BlockContext): Lease<C> {
  // Without this listener, a connection that breaks between queries would crash the process. The next query reports the failure.
  const ignoreError = () => {};
  connection.on("error", ignoreError);
  const query = connection.query.bind(connection) as Method;
  const end = (dirty?: boolean) => void (dirty || connection.off("error", ignoreError));
  if (dialect === "postgres") return { checked: checkPg(connection, query, block), execute: async (sql) => await query(sql), end };
  const execute = (sql: string) => new Promise<void>((resolve, reject) => query(sql, (error?: Error) => (error ? reject(error) : resolve())));
  return { checked: checkMysql(connection as C & MysqlConnection, query, block), execute, end };
}

function checkPg<C extends object>(client: C, query: Method, block: BlockContext): C {
  return override(client, {
    query(...args: unknown[]) {
      try {
        block.check(sqlOf(args[0]));
      } catch (error) {
        return failQuery(args, error as Error);
      }
      return query(...args);
    },
    release: refuseRelease,
  });
}

/** Reports an error in the style of the call, which has a callback, a query object such as a cursor, or a promise. */
function failQuery(args: unknown[], error: Error): unknown {
  const config = args[0] as { callback?: unknown; submit?: unknown } | undefined;
  const callback = (!config?.submit && config?.callback) || args.at(-1); // A COPY stream has a callback that does nothing.
  if (typeof callback === "function") return process.nextTick(callback, error);
  if (config?.submit) throw error;
  return Promise.reject(error);
}

/** A refused statement throws. The promise API of mysql2, like every ORM, turns that into a rejection. */
function checkMysql<C extends MysqlConnection>(connection: C, query: Method, block: BlockContext): C {
  const checking = (send: Method, sql?: string): Method => (...args) => {
    block.check(sql ?? sqlOf(args[0]));
    return send(...args.map((arg) => (typeof arg !== "function" ? arg : (error: unknown, ...results: unknown[]) => {
      failOnDeadlock(block, error);
      (arg as Method)(error, ...results);
    })));
  };
  const checked: C = override(connection, {
    query: checking(query),
    execute: checking((...args) => connection.execute(...args)),
    prepare: checking((options, callback) => connection.prepare(options, (error: unknown, statement?: { execute: Method }) => {
      (callback as Method)(error, statement && override(statement, { execute: checking(statement.execute.bind(statement), sqlOf(options)) }));
    })),
    promise: (...args: unknown[]) => connection.promise.apply(checked, args),
    beginTransaction: () => block.fail(new RefusedError("this connection is already in a transaction; use SAVEPOINT for a nested one")),
    // All four would end the branch. After the last two, MySQL would commit each statement alone.
    commit: () => refuseEnd(block),
    rollback: () => refuseEnd(block),
    reset: () => refuseEnd(block),
    changeUser: () => refuseEnd(block),
    release: refuseRelease,
    end: refuseRelease,
  });
  return checked;
}

/**
 * On MySQL, a deadlock rolls back the whole branch with its savepoints. Later statements then report the deadlock too,
 * so that an ORM's failed ROLLBACK TO SAVEPOINT cannot hide it.
 */
export function failOnDeadlock(block: BlockContext, error: unknown): void {
  try {
    if ((error as { errno?: number } | undefined)?.errno === MYSQL_DEADLOCK) block.fail(error);
  } catch {
    // The caller reports the error.
  }
}

/** Runs work in a savepoint, for an ORM that cannot do so itself. */
export async function savepoint<T>(execute: (sql: string) => Promise<unknown>, work: () => Promise<T>): Promise<T> {
  const name = `SAVEPOINT decree_${randomUUID().replaceAll("-", "")}`;
  await execute(name);
  try {
    const value = await work();
    await execute(`RELEASE ${name}`);
    return value;
  } catch (error) {
    await execute(`ROLLBACK TO ${name}`);
    throw error;
  }
}

/** Closes a connection at once, for a pool that has no call to discard one. */
export function disconnect(connection: object): void {
  const closable = connection as { destroy?(): void; end(): unknown };
  if (closable.destroy) closable.destroy();
  else closable.end();
}

export function refuseEnd(block: BlockContext): never {
  block.fail(new RefusedError("do not end this transaction yourself; return to commit it, or throw to abort it"));
}

export function refuseRelease(): never {
  throw new RefusedError("do not release this connection; it returns to its pool when the transaction ends");
}

/** Rejects an argument without printing it, because it could be a URL with a password. */
export function requireMethod(adapter: string, wanted: string, argument: unknown, method: string): void {
  if (typeof (argument as Record<string, unknown> | null | undefined)?.[method] === "function") return;
  throw new RefusedError(`${adapter}() needs ${wanted}`);
}

/** Returns the dialect for an ORM's name of a database. */
export function dialectOf(adapter: string, name: string): Dialect {
  if (name === "postgres" || name === "mysql") return name;
  throw new RefusedError(`${adapter}() supports "postgres" and "mysql", not "${name}"`);
}

/** The library begins the branch, so the level that an ORM is configured to give its transactions would be lost silently. */
export function requireIsolation(block: BlockContext, configured?: string | null): void {
  if (!configured || block.isolation) return;
  throw new RefusedError(`the ORM's isolationLevel, ${configured}, does not apply to this transaction; set its isolation option`, block.txid);
}

/** Returns a view of an object in which some members are replaced. The object itself is shared through a pool, and does not change. */
export function override<T extends object>(target: T, members: object): T {
  return new Proxy(target, {
    get(_, name): unknown {
      if (Object.hasOwn(members, name)) return Reflect.get(members, name);
      // The other methods must see the object itself, because they use private fields or give it to the pool.
      const member: unknown = Reflect.get(target, name);
      return typeof member === "function" && name !== "constructor" ? member.bind(target) : member;
    },
  });
}

/** Lets the application destructure the methods of an unwrapped handle, as it can those of any other. */
export function bindMethods<T extends object>(handle: T): T {
  const binding = { apply: (method: Method, self: unknown, args: unknown[]) => method.apply(self ?? handle, args) };
  for (const owner of typeof handle === "function" ? [handle] : [handle, Object.getPrototypeOf(handle) as object]) {
    for (const name of Object.getOwnPropertyNames(owner)) {
      const property = Object.getOwnPropertyDescriptor(owner, name)!;
      if (typeof property.value !== "function" || !property.configurable || name === "constructor") continue;
      Object.defineProperty(handle, name, { ...property, value: new Proxy(Reflect.get(handle, name) as Method, binding) });
    }
  }
  return handle;
}

/** Returns the SQL in the first argument of a query method. A pg-query-stream keeps it in its cursor. */
export function sqlOf(query: unknown): string | undefined {
  if (typeof query === "string") return query;
  const config = query as { text?: string; sql?: string; cursor?: { text?: string } } | undefined;
  return config?.text ?? config?.sql ?? config?.cursor?.text;
}

import { intercept, nest } from "../ambient.js";
import { type BlockContext, Database, type Dialect, type Redirection, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { type Method, requirePrivateNames, wrapMethod } from "../private-names.js";
import { isWrite } from "../sql.js";
import { dialectOf, type DriverConnection, lease, override, refuseEnd, requireIsolation, requireMethod, sqlOf, watchDriver } from "./driver.js";

interface Sequelize<T> {
  getDialect(): string;
  transaction(): Promise<T>;
}

interface Connection extends DriverConnection {
  /** Sequelize's log shows this ID before each statement. */
  uuid?: string;
}

interface Transaction {
  id: string;
  savepoints: Transaction[];
  connection: Connection;
  finished?: "commit" | "rollback";
  commit(): Promise<void>;
  rollback(): Promise<void>;
  afterCommit(hook: (transaction: Transaction) => unknown): void;
}

/** The namespace of Sequelize.useCLS, which supplies the transaction of every query that names none. */
interface Namespace {
  run(work: (context: { transaction?: object | null }) => void): unknown;
  get(name: "transaction"): Transaction | null | undefined;
  set(name: "transaction", transaction: object): unknown;
}

type Server = Partial<Record<"host" | "port" | "database", string>>;
type Options = { transaction?: Transaction | null; isolationLevel?: string } | undefined;

interface Internals {
  constructor: { Transaction: new (db: Internals) => Transaction; _cls?: Namespace };
  options: { isolationLevel?: string | null };
  config: Server & { replication?: { write?: Server } | false };
  getDialect(): string;
  connectionManager: {
    lib: unknown;
    getConnection(options: { uuid: string }): Promise<Connection>;
    releaseConnection(connection: Connection): unknown;
    destroyConnection(connection: Connection): unknown;
  };
}

/** The block and the instance of each transaction and savepoint. */
const owners = new WeakMap<object, { block: BlockContext; db: Internals }>();

/**
 * Runs a branch in a Sequelize 6 transaction, on PostgreSQL or MySQL. The handle is a Transaction, for the `transaction` option
 * of queries.
 *
 * The transaction differs from Sequelize's own in these ways:
 *
 * - The `afterCommit` hooks of a savepoint wait for the real commit.
 * - A plugin that wraps `commit()` runs after the decision, so its failure is only a process warning.
 */
export function sequelize<T extends object>(db: Sequelize<T>): Database<T> {
  requireMethod("sequelize", "a Sequelize instance, not a model or a transaction", db, "getDialect");
  const dialect = dialectOf("sequelize", db.getDialect());
  return new Database(dialect, (block) => open(db as unknown as Internals, dialect, block) as Promise<Session<T>>, { ambient: true });
}

async function open(db: Internals, dialect: Dialect, block: BlockContext): Promise<Session> {
  requireIsolation(block, db.options.isolationLevel);
  requirePrivateNames("Sequelize", db.connectionManager, { getConnection: "function", releaseConnection: "function", destroyConnection: "function" });
  const transaction = new db.constructor.Transaction(db);
  requirePrivateNames("Sequelize", transaction, { savepoints: "object" });
  watchDriver(dialect, db.connectionManager.lib);
  wrapMethod("Sequelize", db, "query", keepInOwnDatabase);
  const redirection = db.constructor._cls ? undefined : redirect(db, transaction, block);
  const connection = await db.connectionManager.getConnection({ uuid: transaction.id });
  connection.uuid = transaction.id;
  const leased = lease(connection, dialect, override(block, { check: (sql?: string) => check(block, sql) }));
  transaction.connection = leased.checked;
  const end = deferEnd(transaction, block);
  const hooks: (() => unknown)[] = [];
  let hooksRun: Promise<void> | undefined;
  const runHooks = () => (hooksRun ??= (async () => {
    for (const hook of hooks) await hook();
  })());
  transaction.afterCommit(runHooks);
  let closed = false;

  /** Applies to the transaction and all of its savepoints, whose hooks Sequelize would run as soon as they are released. */
  const adopt = (each: Transaction, isParentUndone = () => false) => {
    let finished: Transaction["finished"];
    const isUndone = () => finished === "rollback" || isParentUndone();
    // After a deadlock on MySQL, Sequelize would refuse further statements with an error that does not mention it.
    Object.defineProperty(each, "finished", {
      get() {
        if (finished && !closed) block.check();
        return finished;
      },
      set: (state: typeof finished) => (finished = state),
    });
    each.afterCommit = (hook) => {
      if (block.joined) block.fail(new RefusedError("afterCommit is not available in a joined transaction, which ends before the decision"));
      if (typeof hook !== "function") throw new TypeError("afterCommit needs a function");
      block.check();
      hooks.push(() => isUndone() || hook.call(each, each));
    };
    owners.set(each, { block, db });
    const { savepoints } = each;
    each.savepoints = override(savepoints, { push: (savepoint: Transaction) => savepoints.push(adopt(savepoint, isUndone)) });
    return each;
  };
  return {
    handle: adopt(transaction),
    unwrapped: true,
    redirection,
    execute: leased.execute,
    around: (work) => withAmbient(db.constructor._cls, transaction, block, work),
    close(_, dirty) {
      closed = true;
      leased.end(dirty);
      connection.uuid = undefined;
      return Promise.resolve(dirty ? db.connectionManager.destroyConnection(connection) : db.connectionManager.releaseConnection(connection));
    },
    afterCommit: () => end("commit").then(runHooks, async (error: unknown) => {
      await runHooks(); // This throws if the error came from a hook.
      process.emitWarning(`transaction ${block.txid} has committed, but a plugin that wraps commit() failed: ${String(error)}`);
    }),
    afterRollback: () => end("rollback"),
  };
}

/** Gives the block's transaction to the calls that name none. With CLS, Sequelize does that itself. */
function redirect(db: Internals, transaction: Transaction, block: BlockContext): Redirection {
  const [query, begin] = intercept("Sequelize", db, ["query", "transaction"]);
  const inBlock = (options: Options) => (options?.transaction === undefined ? { ...options, transaction } : options);
  const methods = {
    query: (sql: unknown, options: Options) => query!.call(db, sql, inBlock(options)),
    transaction(...args: unknown[]) {
      const [options, work] = (typeof args[0] === "function" ? [undefined, ...args] : args) as [Options, Method?];
      if (!work || options?.transaction === null) return begin!.apply(db, args);
      return nest(block, options?.isolationLevel, (track) => begin!.call(db, { ...inBlock(options), isolationLevel: null }, track(work)) as Promise<unknown>);
    },
  };
  return { root: db, methods };
}

/** Sequelize runs a query on the connection of its transaction, whichever database that belongs to. */
function keepInOwnDatabase(query: Method) {
  return function (this: Internals, sql: string | { query: string }, options: Options): unknown {
    const used = options?.transaction === undefined ? this.constructor._cls?.get("transaction") : options.transaction;
    const owner = used && owners.get(used);
    if (!owner || owner.db === this || addressOf(owner.db) === addressOf(this)) return query.call(this, sql, options);
    if (!isWrite(this.getDialect(), typeof sql === "string" ? sql : sql.query)) return query.call(this, sql, { ...options, transaction: null });
    const problem = `a write for the database ${addressOf(this)} has the transaction of ${addressOf(owner.db)}, from its options or from CLS`;
    return new Promise(() => owner.block.fail(new RefusedError(`${problem}; pass the handle of its own database, or use outsideTransaction()`, owner.block.txid)));
  };
}

function addressOf({ config }: Internals): string {
  const { host, port, database } = { ...config, ...(config.replication && config.replication.write) };
  return `${host}:${port}/${database}`;
}

/** Refuses commit and rollback, and returns a function that calls one of them, for the plugins that wrap them. It sends nothing. */
function deferEnd(transaction: Transaction, block: BlockContext): (method: "commit" | "rollback") => Promise<void> {
  let outcome: string;
  for (const method of ["commit", "rollback"] as const) {
    const original = transaction[method].bind(transaction);
    transaction[method] = () => (outcome === method ? original() : refuseEnd(block));
  }
  return async (method) => {
    outcome = method;
    const query = (...args: unknown[]) => {
      if (!/\b(COMMIT|ROLLBACK);$/.test(sqlOf(args[0]) ?? "")) block.check();
      (args.at(-1) as Method)(null, { rows: [] });
      return { setMaxListeners() {} }; // Sequelize calls this on the query object of mysql2.
    };
    // Sequelize does not release a connection that has no uuid.
    transaction.connection = override(transaction.connection, { query, uuid: undefined });
    try {
      await transaction[method]();
    } finally {
      transaction.finished = method;
    }
  };
}

function check(block: BlockContext, sql?: string): void {
  block.check(sql);
  if (!sql || !/^(SET search_path to [^;]*;)?CREATE OR REPLACE FUNCTION pg_temp\.testfunc\(/.test(sql)) return;
  block.fail(new RefusedError("findOrCreate uses a temporary function, which PostgreSQL cannot prepare; use findCreateFind", block.txid));
}

/** All Sequelize instances share one namespace. With several in a block, the one whose name sorts last gets it. */
function withAmbient(namespace: Namespace | undefined, transaction: Transaction, block: BlockContext, work: () => Promise<void>): Promise<void> {
  if (!namespace) return work();
  const outer = namespace.get("transaction");
  if (outer && !owners.has(outer) && !outer.finished) {
    throw new RefusedError("a Sequelize transaction is already open in this CLS context, and would not include the block", block.txid);
  }
  return new Promise((resolve) => namespace.run((context) => {
    namespace.set("transaction", transaction);
    // A task that outlives the function uses the pool. After a failure it keeps the transaction, which refuses its statements.
    resolve(work().then(() => void (context.transaction = null)));
  }));
}

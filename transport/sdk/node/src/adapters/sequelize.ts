import { type BlockContext, Database, type Dialect, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { missingPrivateName, requirePrivateNames } from "../private-names.js";
import { dialectOf, type DriverConnection, lease, type Method, override, refuseEnd, requireIsolation, requireMethod, sqlOf } from "./driver.js";
import { watchTransaction } from "./sequelize-warnings.js";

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
  run(work: () => void): unknown;
  get(name: "transaction"): object | null | undefined;
  set(name: "transaction", transaction: object): unknown;
}

interface Internals {
  constructor: { Transaction: new (db: Internals) => Transaction; _cls?: Namespace; _clsRun(work: () => void): unknown };
  options: { isolationLevel?: string | null };
  connectionManager: {
    getConnection(options: { uuid: string }): Promise<Connection>;
    releaseConnection(connection: Connection): unknown;
    destroyConnection(connection: Connection): unknown;
  };
}

/** The txid of each transaction that a block has put in the namespace. */
const ambientTxids = new WeakMap<object, string>();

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
  return new Database(dialect, (block) => open(db as unknown as Internals, dialect, block) as Promise<Session<T>>);
}

async function open(db: Internals, dialect: Dialect, block: BlockContext): Promise<Session> {
  requireIsolation(block, db.options.isolationLevel);
  requireNamespaceName(db.constructor);
  requirePrivateNames("Sequelize", db.connectionManager, { getConnection: "function", releaseConnection: "function", destroyConnection: "function" });
  const transaction = new db.constructor.Transaction(db);
  requirePrivateNames("Sequelize", transaction, { savepoints: "object" });
  const unwatch = watchTransaction(db, transaction);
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
    const { savepoints } = each;
    each.savepoints = override(savepoints, { push: (savepoint: Transaction) => savepoints.push(adopt(savepoint, isUndone)) });
    return each;
  };
  return {
    handle: adopt(transaction),
    unwrapped: true,
    execute: leased.execute,
    around: (work) => withAmbient(db.constructor._cls, transaction, block, work),
    close(_, dirty) {
      closed = true;
      unwatch();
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

/** `_cls` exists only after useCLS, so this sets it for a moment to see whether Sequelize still reads it. */
function requireNamespaceName(type: Internals["constructor"]): void {
  if (type._cls) return;
  requirePrivateNames("Sequelize", type, { _clsRun: "function" });
  // Sequelize reads it from its own class, which the application's may extend.
  while (!Object.hasOwn(type, "_clsRun")) type = Object.getPrototypeOf(type) as typeof type;
  let read = false;
  type._cls = { run: () => (read = true), get: () => undefined, set() {} };
  try {
    type._clsRun(() => {});
  } finally {
    type._cls = undefined;
  }
  if (!read) throw missingPrivateName("Sequelize", "_cls");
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

/** All Sequelize instances share one namespace, so with two in a block, a query that names no transaction could reach the wrong database. */
function withAmbient(namespace: Namespace | undefined, transaction: Transaction, block: BlockContext, work: () => Promise<void>): Promise<void> {
  if (!namespace) return work();
  const refuse = () => block.fail(new RefusedError("CLS cannot choose between several Sequelize databases; pass the transaction option to each query", block.txid));
  const outer = namespace.get("transaction");
  if (outer && !ambientTxids.has(outer) && !(outer as Transaction).finished) {
    throw new RefusedError("a Sequelize transaction is already open in this CLS context, and would not include the block", block.txid);
  }
  const shared = outer && ambientTxids.get(outer) === block.txid;
  const ambient = shared ? (Object.create(transaction, { connection: { get: refuse }, afterCommit: { value: refuse } }) as object) : transaction;
  ambientTxids.set(ambient, block.txid);
  return new Promise((resolve) => namespace.run(() => {
    namespace.set("transaction", ambient);
    resolve(work());
  }));
}

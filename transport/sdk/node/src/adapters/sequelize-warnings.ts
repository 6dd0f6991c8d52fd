// Sequelize runs a query on the connection of its transaction, whichever instance it belongs to, and its transaction method
// ignores the one in the CLS namespace. This file reports both in a block, and changes nothing about how they run.
import { warnOnce } from "../warnings.js";

interface Server {
  host?: string;
  port?: number | string;
  database?: string;
}

interface Instance {
  constructor: { _cls?: { get(name: "transaction"): unknown } };
  config: Server & { replication?: { write?: Server } | false };
}

/** A savepoint has a parent, and all transactions have their instance. */
interface Transaction {
  parent?: Transaction;
  sequelize: Instance;
}

type Options = { transaction?: Transaction | null } | undefined;
type Method = (this: Instance, ...args: unknown[]) => unknown;

const ofBlocks = new WeakSet<object>();
const observed = new WeakSet<object>();

/** Marks a block's transaction, until the returned function is called. */
export function watchTransaction(db: object, transaction: object): () => void {
  observeInstances(db);
  ofBlocks.add(transaction);
  return () => void ofBlocks.delete(transaction);
}

/** Wraps the methods of Sequelize's own class, which the application's may extend. */
function observeInstances(db: object): void {
  let base = db as Record<"query" | "transaction", Method>;
  while ("getDialect" in (Object.getPrototypeOf(base) as object)) base = Object.getPrototypeOf(base) as typeof base;
  if (observed.has(base)) return;
  observed.add(base);
  const { query, transaction: begin } = base;
  base.query = function (...args) {
    checkQuery(this, args[1] as Options);
    return query.apply(this, args);
  };
  base.transaction = function (...args) {
    checkTransaction(this, args[0] as Options);
    return begin.apply(this, args);
  };
}

function checkQuery(db: Instance, options: Options): void {
  const owner = blockInstance(options?.transaction === undefined ? fromNamespace(db) : options.transaction);
  if (!owner || owner === db || addressOf(owner) === addressOf(db)) return;
  warnOnce("DECREE_WRONG_DATABASE", `a query for the Sequelize database ${addressOf(db)} ran in ${addressOf(owner)}, because it got that database's `
    + "transaction from its options or from CLS. Pass the handle of its own database, or transaction: null to commit separately.");
}

function checkTransaction(db: Instance, options: Options): void {
  const current = options?.transaction === undefined ? fromNamespace(db) : undefined;
  // With several Sequelize databases in a block, the namespace has an object that inherits from one of their transactions.
  if (!current || (blockInstance(current) !== db && !ofBlocks.has(Object.getPrototypeOf(current) as object))) return;
  warnOnce("DECREE_COMMITS_ALONE", "sequelize.transaction() in a block commits on its own, even with CLS. "
    + "Pass the block's handle as its transaction option, or transaction: null to commit separately.");
}

function fromNamespace(db: Instance): Transaction | null | undefined {
  return db.constructor._cls?.get("transaction") as Transaction | null | undefined;
}

/** Returns the instance of a transaction that belongs to a block. */
function blockInstance(transaction: Transaction | null | undefined): Instance | undefined {
  while (transaction?.parent) transaction = transaction.parent;
  return transaction && ofBlocks.has(transaction) ? transaction.sequelize : undefined;
}

function addressOf({ config }: Instance): string {
  const { host, port, database } = { ...config, ...(config.replication && config.replication.write) };
  return `${host}:${port}/${database}`;
}

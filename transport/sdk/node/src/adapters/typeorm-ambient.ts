// Repositories, query builders and the DataSource itself all ask createQueryRunner for a connection.
import { setImmediate as nextTurn } from "node:timers/promises";
import { activeBlock, intercept, nest, refuseSharedRollback, requireIncludedIsolation } from "../ambient.js";
import type { BlockContext, Redirection } from "../database.js";
import { RefusedError } from "../errors.js";
import { allOrNothing, noteWrite, operationsOn } from "../partial-writes.js";
import { type Method, missingPrivateName } from "../private-names.js";
import { isWrite } from "../sql.js";
import { dialectOf, override, refuseEnd } from "./driver.js";
import { pinRepositories } from "./typeorm-transactional.js";
import type { Manager, QueryRunner, Source } from "./typeorm-types.js";

/** What the views of one runner share. */
interface Shared {
  statements: number;
  /** How many of them were recognized as TypeORM's statements for savepoints. */
  savepoints: number;
  last?: Promise<unknown>;
}

export const START = /^(BEGIN$|START TRANSACTION$|SET TRANSACTION ISOLATION LEVEL )/;
const SAVEPOINT = /^(RELEASE |ROLLBACK TO )?SAVEPOINT typeorm_\d+$/;
// These methods of an EntityManager start a transaction unless they find one.
const PERSISTING = ["save", "remove", "softRemove", "recover"];

/** Sends the DataSource's work to the block's runner. `finish` lets the operations that were not awaited run until they stop querying. */
export function redirect(source: Source, runner: QueryRunner, block: BlockContext): Redirection & { finish: () => Promise<void> } {
  intercept("TypeORM", source, ["createQueryRunner", "transaction"]);
  if (!source.manager.queryRunner) intercept("TypeORM", source.manager, ["transaction"], () => source);
  const { manager } = runner;
  const [query, savepoint] = [notingWrites(runner.query.bind(runner), source, block), manager.transaction.bind(manager)];
  const shared: Shared = { statements: 0, savepoints: 0 };
  let depth = 0;
  runner.query = (sql, ...args) => {
    shared.statements++;
    const match = SAVEPOINT.exec(sql);
    if (!match) return (shared.last = query(sql, ...args));
    shared.savepoints++;
    // TypeORM counts a savepoint only after the response, so it gives concurrent ones the wrong numbers.
    const ends = Boolean(match[1]);
    return query(sql.replace(/\d+$/, String(ends ? depth-- : ++depth)), ...args).catch((error: unknown) => {
      depth += ends ? 1 : -1;
      throw error;
    });
  };
  const transaction = (...args: unknown[]) => nest(block, typeof args[0] === "string" ? args[0] : undefined,
    (track) => savepoint(...args.map((arg) => (typeof arg === "function" ? track(arg as Method) : arg))));
  manager.transaction = transaction;
  const createQueryRunner = () => viewOf(source, runner, block, shared);
  const finish = async () => {
    for (let seen; activeBlock()?.unfinished.size && seen !== shared.last; await nextTurn()) await Promise.allSettled([(seen = shared.last)]);
  };
  return { root: source, methods: { transaction, createQueryRunner, ...persistingMethods(manager, block) }, finish };
}

function persistingMethods(manager: Manager, branch: BlockContext): Record<string, Method> {
  const originals = intercept("TypeORM", Object.getPrototypeOf(manager) as Manager, PERSISTING, (each) => each.dataSource ?? each.connection);
  return Object.fromEntries(PERSISTING.map((name, i) => [name, function (this: Manager, ...args: unknown[]) {
    const work = () => originals[i]!.apply(this, args);
    const options = args.length > 1 ? (args.at(-1) as { transaction?: unknown } | undefined) : undefined;
    return options?.transaction === false ? work() : allOrNothing({ name: `TypeORM's ${name}()`, branch }, work);
  }]));
}

/** Records the writes of a save or of a method of typeorm-transactional. One that fails or matches no row leaves nothing to undo. */
function notingWrites(query: QueryRunner["query"], source: Source, block: BlockContext): QueryRunner["query"] {
  const dialect = dialectOf("typeorm", source.options.type);
  return (sql, ...args) => {
    const operations = operationsOn(block);
    if (operations.length === 0 || !isWrite(dialect, sql)) return query(sql, ...args);
    const forget = noteWrite(block, operations);
    return query(sql, ...args).then((result) => {
      if (/^\s*(insert|update|delete)\b/i.test(sql) && affectedRows(result) === 0) forget();
      return result;
    }, (error: unknown) => {
      forget();
      throw error;
    });
  };
}

/** A query builder gets a QueryResult. A raw query gets MySQL's header, or on PostgreSQL the rows and their number. */
function affectedRows(result: unknown): unknown {
  const { affected, affectedRows } = (result ?? {}) as Record<string, unknown>;
  return Array.isArray(result) ? result[1] : (affected ?? affectedRows);
}

/** Returns a runner on the block's connection that the application can release, and whose transactions are savepoints. */
function viewOf(source: Source, runner: QueryRunner, block: BlockContext, shared: Shared): QueryRunner {
  let own = 0;
  const foreign = () => shared.statements - own;
  /** For each open savepoint, how many statements other code had run before it. */
  const open: number[] = [];
  let started = false;
  const { unfinished } = activeBlock()!;
  const members = {
    manager: runner.manager,
    // Applications read this to decide whether they still have to roll back.
    get isTransactionActive() {
      return !started || open.length > 0;
    },
    isReleased: false,
    release() {
      members.isReleased = true;
      unfinished.delete(members);
      return Promise.resolve();
    },
    connect() {
      unfinished.delete(members); // Only the application calls this, and it may keep its own runner for longer.
      return runner.connect();
    },
    async query(sql: string, ...args: unknown[]) {
      if (members.isReleased) throw new RefusedError("this query runner was already released", block.txid);
      if (!block.redirecting() && open.length === 0) return pooledQuery(source)(sql, ...args);
      own++;
      return runner.query(sql, ...args);
    },
    async startTransaction(isolation?: string) {
      block.check();
      requireIncludedIsolation(block, isolation);
      started = true;
      open.push(foreign());
      await runner.startTransaction.call(view);
      if (shared.savepoints === 0) block.fail(missingPrivateName("TypeORM", "SAVEPOINT typeorm_"));
    },
    async commitTransaction() {
      block.check();
      if (open.length === 0) refuseEnd(block);
      await runner.commitTransaction.call(view);
      open.pop();
    },
    async rollbackTransaction() {
      block.check();
      const before = open.at(-1) ?? refuseEnd(block);
      await runner.rollbackTransaction.call(view).finally(() => open.pop());
      if (foreign() !== before) refuseSharedRollback(block);
    },
  };
  unfinished.add(members);
  const view: QueryRunner = override(runner, members);
  const { manager } = runner;
  members.manager = source.createEntityManager(view);
  runner.manager = manager; // The new manager has assigned itself to the runner.
  pinRepositories(source, members.manager);
  return view;
}

/** Returns a query method that holds a connection only during its statements and transactions, so that it cannot deadlock with a block. */
export function pooledQuery(source: Source): QueryRunner["query"] {
  let current: QueryRunner | undefined;
  let running = 0;
  let inTransaction = false;
  return async (sql, ...args) => {
    const runner = (current ??= source.createQueryRunner("master"));
    running++;
    if (sql === "COMMIT" || sql === "ROLLBACK") inTransaction = false;
    try {
      const result = await runner.query(sql, ...args);
      inTransaction ||= START.test(sql);
      return result;
    } finally {
      if (--running === 0 && !inTransaction) {
        current = undefined;
        await runner.release();
      }
    }
  };
}

// The query runner goes through its own startTransaction, and then commitTransaction or rollbackTransaction. The library sends
// the real statements, so the runner's are dropped, and its COMMIT stays pending until decree has decided.
import { AsyncLocalStorage } from "node:async_hooks";
import { captureContext, type Context, startingBlock, stillOpen, withoutRedirection } from "../ambient.js";
import { type BlockContext, Database, type Dialect, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { type Method, requirePrivateNames } from "../private-names.js";
import { bindMethods, dialectOf, disconnect, type DriverConnection, lease, refuseEnd, refuseRelease, requireIsolation, requireMethod, watchDriver } from "./driver.js";
import { pooledQuery, redirect, START } from "./typeorm-ambient.js";
import { findPlugin, pinRepositories, refuseInsideMethod, type TransactionalContext } from "./typeorm-transactional.js";
import type { DataSource, QueryRunner, Source } from "./typeorm-types.js";

export interface TypeormOptions {
  /** What typeorm-transactional's initializeTransactionalContext returned. A bundled application needs it for ambient blocks. */
  transactional?: TransactionalContext;
}

/** The runner whose outcome the calling subscriber is handling. Only that code may use the runner after the block. */
const announcing = new AsyncLocalStorage<QueryRunner>();

/**
 * Runs a branch in a TypeORM transaction, on PostgreSQL or MySQL. The handle is an EntityManager.
 *
 * Subscribers get the usual events, with these differences:
 *
 * - `afterTransactionCommit` for a savepoint waits for the real commit. If its work is undone, the event is
 *   `afterTransactionRollback` instead.
 * - The block's `beforeTransactionRollback` runs after the rollback, so its writes are kept.
 * - Queries in `afterTransactionCommit` and the rollback events may use another connection, and `event.manager.transaction` is a
 *   separate transaction there.
 * - `afterTransactionCommit` can pass `event.manager` to a worker. With such a subscriber, the handle of a committed block uses
 *   the pool for code outside blocks.
 *
 * With typeorm-transactional, `REQUIRES_NEW`, `NESTED` and `NOT_SUPPORTED` leave an ambient block, as they leave the plugin's own
 * transactions. Other methods take part. They have the block's isolation level, because the plugin does not reveal the one that they ask for.
 */
export function typeorm<M extends object>(source: DataSource<M>, options: TypeormOptions = {}): Database<M> {
  requireMethod("typeorm", "a DataSource, not an EntityManager or a QueryRunner", source, "createQueryRunner");
  const dialect = dialectOf("typeorm", source.options.type);
  return new Database(dialect, (block) => open(source as unknown as Source, dialect, block, options) as Promise<Session<M>>, { ambient: true });
}

async function open(source: Source, dialect: Dialect, block: BlockContext, options: TypeormOptions): Promise<Session> {
  requireIsolation(block, source.options.isolationLevel);
  const observed = source.subscribers.some((subscriber) => subscriber.afterTransactionCommit);
  if (block.joined && observed) {
    throw new RefusedError("a joined transaction ends before the decision, so its DataSource cannot have a subscriber with afterTransactionCommit", block.txid);
  }
  refuseInsideMethod(source, block);
  const plugin = await findPlugin(source, block, options.transactional);
  // A second runner holds the branch's connection, which must return to the pool before the subscribers run.
  const [holder, runner] = [source.createQueryRunner("master"), source.createQueryRunner("master")];
  requireInternals(runner);
  watchDriver(dialect, source.driver.postgres ?? source.driver.mysql);
  const connection = await holder.connect();
  const leased = lease(connection, dialect, block);
  const transaction = new RunnerTransaction(source, runner, leased.checked, block);
  pinRepositories(source, runner.manager);
  const redirection = plugin === null ? undefined : { ...redirect(source, runner, block), suspended: () => plugin?.suspended() ?? false };
  // After the decision there is no branch to hold a savepoint, so a subscriber gets a transaction of its own.
  const nested = runner.manager.transaction.bind(runner.manager);
  runner.manager.transaction = (...args) => (announcing.getStore() === runner ? withoutRedirection(() => source.transaction(...args)) : nested(...args));
  const run = (work: () => Promise<void>) => transaction.run(() => work().then(redirection?.finish));
  return {
    handle: bindMethods(runner.manager),
    unwrapped: true,
    redirection,
    execute: leased.execute,
    around: (work) => (plugin ? plugin.run(runner.manager, () => run(work)) : run(work)),
    close(failure, dirty) {
      if (block.joined && !failure) transaction.finished = true;
      leased.end(dirty);
      if (dirty) disconnect(connection);
      return holder.release();
    },
    afterCommit() {
      if (observed) keepManagerUsable(source, runner);
      return transaction.end().finally(() => plugin?.end());
    },
    afterRollback: (failure) => transaction.end(failure).finally(() => plugin?.end(failure)),
  };
}

function requireInternals(runner: QueryRunner): void {
  requirePrivateNames("TypeORM", runner, { transactionDepth: "number", broadcaster: "object" });
  requirePrivateNames("TypeORM", runner.manager, { queryRunner: "object" });
  // The broadcaster has a method for each name of an event.
  requirePrivateNames("TypeORM", runner.broadcaster, {
    broadcast: "function",
    broadcastAfterTransactionStartEvent: "function",
    broadcastAfterTransactionCommitEvent: "function",
    broadcastAfterTransactionRollbackEvent: "function",
  });
}

/**
 * A subscriber may pass the manager of a committed block to a worker, for which it then uses the pool. The manager is also the
 * block's handle, so the code of this block and of later ones is still refused.
 */
function keepManagerUsable(source: Source, runner: QueryRunner): void {
  const { manager } = runner;
  const onPool = () => !startingBlock() && announcing.getStore() !== runner;
  Object.defineProperty(manager, "queryRunner", { get: () => (onPool() ? undefined : runner) });
  for (const name of ["transaction", "createQueryBuilder"] as const) {
    const original: Method = manager[name].bind(manager);
    // A repository passes the runner that it was created with.
    const value: Method = (...args) => (onPool() ? source.manager[name](...args.filter((arg) => arg !== runner)) : original(...args));
    Object.defineProperty(manager, name, { value, configurable: true, writable: true });
  }
}

class RunnerTransaction {
  finished = false;
  /** Replaces the runner's next statement that ends the transaction. */
  #onEnd?: { sql: string; run(): Promise<unknown> };
  #starting = false;
  #committing?: Promise<void>;
  #decide?: (failure?: Error) => void;
  /** The context of the block's caller, once the outcome is known. */
  #caller?: Context;
  /** The depths at which savepoints were released and not announced yet. */
  #released: number[] = [];
  readonly #release: () => Promise<void>;
  readonly #broadcast: QueryRunner["broadcaster"]["broadcast"];

  constructor(
    private readonly source: Source,
    private readonly runner: QueryRunner,
    connection: DriverConnection,
    private readonly block: BlockContext,
  ) {
    const [connect, query] = [runner.connect.bind(runner), runner.query.bind(runner)];
    const broadcast = (this.#broadcast = runner.broadcaster.broadcast.bind(runner.broadcaster));
    const inSubscriber = () => announcing.getStore() === runner;
    const queryOnPool = pooledQuery(source);
    // Lazy relations use the pool once their runner is released. A subscriber's work may continue after that.
    Object.defineProperty(runner, "isReleased", { get: () => this.finished && !inSubscriber(), set() {} });
    this.#release = runner.release.bind(runner);
    runner.release = refuseRelease;
    runner.connect = async () => {
      if (inSubscriber() && !this.finished) return withoutRedirection(connect);
      block.check();
      return connection;
    };
    runner.query = async (sql, ...args) => {
      if (inSubscriber()) return withoutRedirection(() => queryOnPool(sql, ...args));
      if (this.#starting && START.test(sql)) return [];
      if (sql === this.#onEnd?.sql) return this.#onEnd.run();
      block.check();
      return query(sql, ...args);
    };
    runner.broadcaster.broadcast = (event, ...args) => (inSubscriber() || !event.includes("Transaction") ? broadcast(event, ...args) : this.#announce(event));
  }

  /** Starts the transaction, runs work, and takes the commit as far as its COMMIT statement. */
  async run(work: () => Promise<void>): Promise<void> {
    const { runner, block } = this;
    this.#starting = true;
    await runner.startTransaction();
    await work();
    if (block.redirecting() && runner.transactionDepth > 1) block.fail(stillOpen(block.txid));
    block.check();
    runner.transactionDepth = 1;
    await new Promise<void>((reached, failed) => {
      const run = () => new Promise<void>((commit, abort) => {
        if (this.#decide) refuseEnd(block);
        this.#decide = (failure) => (failure ? abort(failure) : commit());
        reached();
      });
      this.#onEnd = { sql: "COMMIT", run };
      this.#committing = runner.commitTransaction();
      this.#committing.then(() => failed(stillOpen(block.txid)), failed);
    });
  }

  /** Completes the commit, or rolls back. */
  async end(failure?: Error): Promise<void> {
    this.#caller = captureContext();
    try {
      await this.#announceReleased(failure ? "AfterTransactionRollback" : "AfterTransactionCommit", 0);
    } finally {
      this.#decide?.(failure);
      await (failure ? this.#rollBack() : this.#committing!).finally(this.#release).finally(() => (this.finished = true));
    }
  }

  async #rollBack(): Promise<void> {
    await this.#committing?.catch(() => {});
    this.#onEnd = { sql: "ROLLBACK", run: () => Promise.resolve([]) };
    this.runner.transactionDepth = 1;
    await this.runner.rollbackTransaction();
  }

  /** TypeORM announces the release of a savepoint as a commit. That has to wait until the work is known to be kept or undone. */
  async #announce(event: string): Promise<void> {
    const depth = this.runner.transactionDepth;
    if (event === "AfterTransactionStart") this.#starting = false;
    if (event === "AfterTransactionCommit" && !this.#caller) {
      this.#released = [...this.#released.map((each) => Math.min(each, depth)), depth];
      return;
    }
    if (event === "AfterTransactionRollback") await this.#announceReleased(event, depth);
    await this.#notify(event);
  }

  async #announceReleased(event: string, depth: number): Promise<void> {
    while ((this.#released.at(-1) ?? -Infinity) > depth) {
      this.#released.pop();
      await this.#notify(event);
    }
  }

  #notify(event: string): Promise<void> {
    // AsyncLocalStorage slows every promise on older versions of Node, so it is used only for subscribers.
    if (!this.#caller || this.source.subscribers.length === 0) return this.#broadcast(event);
    return this.#caller(() => announcing.run(this.runner, this.#broadcast, event));
  }
}

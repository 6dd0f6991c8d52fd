import { type BlockContext, Database, type Dialect, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { dialectOf, disconnect, type DriverConnection, lease, refuseRelease, requireIsolation, requireMethod } from "./driver.js";

type TransactionEvent = `${"before" | "after"}Transaction${"Start" | "Commit" | "Rollback"}`;

interface QueryRunner<M> {
  readonly manager: M;
  readonly broadcaster: { broadcast(event: string, ...args: unknown[]): Promise<void> };
  connect(): Promise<DriverConnection>;
  release(): Promise<void>;
}

interface DataSource<M> {
  readonly options: { type: string; isolationLevel?: string };
  readonly manager: M;
  readonly subscribers: { [E in TransactionEvent]?: (event: never) => unknown }[];
  createQueryRunner(mode: "master"): unknown;
}

/** Runs a branch in a TypeORM transaction, on PostgreSQL or MySQL. The handle is an EntityManager. */
export function typeorm<M extends object>(source: DataSource<M>): Database<M> {
  requireMethod("typeorm", "a DataSource, not an EntityManager or a QueryRunner", source, "createQueryRunner");
  const dialect = dialectOf("typeorm", source.options.type);
  return new Database(dialect, (block) => open(source, dialect, block));
}

async function open<M>(source: DataSource<M>, dialect: Dialect, block: BlockContext): Promise<Session<M>> {
  requireIsolation(block, source.options.isolationLevel);
  if (block.joined && source.subscribers.some((subscriber) => subscriber.afterTransactionCommit)) {
    throw new RefusedError("a joined transaction ends before the decision, so its DataSource cannot have a subscriber with afterTransactionCommit", block.txid);
  }
  const runner = source.createQueryRunner("master") as QueryRunner<M>;
  const connection = await runner.connect();
  const leased = lease(connection, dialect, block);
  const release = runner.release.bind(runner);
  runner.connect = () => Promise.resolve(leased.checked);
  runner.release = refuseRelease;
  // TypeORM also announces the release of a savepoint as a commit.
  const broadcast = runner.broadcaster.broadcast.bind(runner.broadcaster);
  runner.broadcaster.broadcast = (event, ...args) => (event === "AfterTransactionCommit" ? Promise.resolve() : broadcast(event, ...args));

  // After the branch has ended, subscribers get the DataSource's own manager, which has the whole pool.
  const notify = async (event: TransactionEvent, manager: M) => {
    const argument = { connection: source, dataSource: source, queryRunner: runner, manager };
    for (const subscriber of source.subscribers) await subscriber[event]?.(argument as never);
  };
  let started = false;
  return {
    handle: runner.manager,
    execute: leased.execute,
    async around(work) {
      Object.assign(runner, { isTransactionActive: true, transactionDepth: 1 });
      started = true;
      await notify("beforeTransactionStart", runner.manager);
      await notify("afterTransactionStart", runner.manager);
      await work();
      await notify("beforeTransactionCommit", runner.manager);
    },
    async close(failure, dirty) {
      leased.end(dirty);
      if (dirty) disconnect(connection);
      Object.assign(runner, { isTransactionActive: false, transactionDepth: 0 });
      await release();
      if (!failure || !started) return;
      // Nothing waits for these, because a subscriber's query could need a lock that another branch still holds.
      notify("beforeTransactionRollback", source.manager).then(() => notify("afterTransactionRollback", source.manager)).catch(() => {});
    },
    afterCommit: () => notify("afterTransactionCommit", source.manager),
  };
}

// Repositories, query builders and the DataSource itself all ask createQueryRunner for a connection.
import { intercept, nest, type Redirection, refuseConnection, refuseSharedRollback, requireIncludedIsolation } from "../ambient.js";
import type { BlockContext } from "../database.js";
import { override, refuseEnd } from "./driver.js";
import type { QueryRunner, Source } from "./typeorm.js";

/** What the views of one runner share. */
interface Shared {
  statements: number;
  /** Settles when the last start or end of a savepoint has finished. TypeORM miscounts them if they overlap. */
  queue: Promise<unknown>;
}

/** Sends the DataSource's work to the block's runner. */
export function redirect(source: Source, runner: QueryRunner, block: BlockContext): Redirection {
  intercept(source, ["createQueryRunner", "transaction"]);
  if (!source.manager.queryRunner) intercept(source.manager, ["transaction"], () => source);
  // A runner connects before each statement. Those of blocks have their own method, so this finds all others.
  intercept(Object.getPrototypeOf(runner) as { dataSource?: object; connection: object }, ["connect"], (other) => other.dataSource ?? other.connection);

  const { manager } = runner;
  const [query, savepoint] = [runner.query.bind(runner), manager.transaction.bind(manager)];
  const shared: Shared = { statements: 0, queue: Promise.resolve() };
  runner.query = (...args) => {
    shared.statements++;
    return query(...args);
  };
  const transaction = (...args: unknown[]) => nest(block, typeof args[0] === "string" ? args[0] : undefined, () => savepoint(...args));
  manager.transaction = transaction;
  const createQueryRunner = () => viewOf(source, runner, block, shared);
  return { root: source, methods: { transaction, createQueryRunner, connect: () => refuseConnection(block) } };
}

/** Returns a runner on the block's connection that the application can release, and whose transactions are savepoints. */
function viewOf(source: Source, runner: QueryRunner, block: BlockContext, shared: Shared): QueryRunner {
  let own = 0;
  const foreign = () => shared.statements - own;
  /** For each open savepoint, how many statements other code had run before it. */
  const open: number[] = [];
  const inTurn = (step: () => Promise<void>) => {
    const result = shared.queue.then(() => {
      block.check();
      return step();
    });
    shared.queue = result.catch(() => {});
    return result;
  };
  const members = {
    manager: runner.manager,
    release: () => Promise.resolve(),
    query(sql: string, ...args: unknown[]) {
      own++;
      return runner.query(sql, ...args);
    },
    startTransaction: (isolation?: string) => inTurn(async () => {
      requireIncludedIsolation(block, isolation);
      open.push(foreign());
      await runner.startTransaction.call(view);
    }),
    commitTransaction: () => inTurn(async () => {
      if (open.length === 0) refuseEnd(block);
      await runner.commitTransaction.call(view);
      open.pop();
    }),
    rollbackTransaction: () => inTurn(async () => {
      const before = open.pop() ?? refuseEnd(block);
      await runner.rollbackTransaction.call(view);
      if (foreign() !== before) refuseSharedRollback(block);
    }),
  };
  const view: QueryRunner = override(runner, members);
  const { manager } = runner;
  members.manager = source.createEntityManager(view);
  runner.manager = manager; // The new manager has assigned itself to the runner.
  return view;
}

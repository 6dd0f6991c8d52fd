import { type BlockContext, Database, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { type DriverConnection, forward, ignoreError, override, sqlOf } from "./driver.js";

interface KnexTransaction {
  commit(): PromiseLike<unknown>;
  rollback(error: Error): PromiseLike<unknown>;
}

interface KnexConnection extends DriverConnection {
  __knex__disposed?: unknown;
  __knexTxId?: string;
  destroy?(): void;
  end(): unknown;
}

interface Knex<T> {
  isTransaction?: boolean;
  client: { dialect: string; acquireConnection(): Promise<KnexConnection>; releaseConnection(connection: KnexConnection): unknown };
  transactionProvider(config: { connection: unknown }): () => Promise<T>;
}

/** Runs a branch in a knex transaction, on PostgreSQL or MySQL. The handle is a Knex.Transaction. */
export function knex<T extends KnexTransaction>(db: Knex<T>): Database<T> {
  if (!db.client) throw new TypeError("knex() needs a knex instance; use pg() for a pg Pool");
  if (db.isTransaction) throw new RefusedError("knex() needs the knex instance, not a transaction that is already open");
  return new Database(db.client.dialect.replace("postgresql", "postgres"), (block) => open(db, block));
}

async function open<T extends KnexTransaction>(db: Knex<T>, block: BlockContext): Promise<Session<T>> {
  const connection = await db.client.acquireConnection();
  connection.on("error", ignoreError);
  const release = (dirty?: boolean) => {
    if (dirty) {
      // knex would close it only at the next checkout, and it would keep its locks until then.
      connection.__knex__disposed ??= "the transaction could not be rolled back";
      if (connection.destroy) connection.destroy();
      else connection.end();
    } else {
      connection.off("error", ignoreError);
    }
    delete connection.__knexTxId;
    db.client.releaseConnection(connection);
  };

  // Every statement passes here, including those of savepoints and of builders that were created earlier. The library
  // begins and ends the real transaction, so knex's own BEGIN, COMMIT and ROLLBACK succeed without being sent.
  let running = false;
  const query = (...args: unknown[]) => {
    const sql = sqlOf(args[0]);
    if (!running && /^(BEGIN|COMMIT|ROLLBACK);?$/.test(sql ?? "")) return (args.at(-1) as (error: null, result: object) => void)(null, {});
    block.check(sql);
    return forward(connection, args);
  };
  const trx = await db.transactionProvider({ connection: override(connection, { query }) })().catch((error: unknown) => {
    release();
    throw error;
  });
  running = true;

  const [commit, rollback] = [trx.commit.bind(trx), trx.rollback.bind(trx)];
  trx.commit = trx.rollback = () => block.fail(new RefusedError("do not end this transaction yourself; return to commit it, or throw to abort it"));
  if (block.joined) {
    // This promise is knex's after-commit hook. Here it would resolve at PREPARE, before the decision.
    Object.defineProperty(trx, "executionPromise", {
      enumerable: false,
      get() {
        throw new RefusedError("executionPromise is not available in a joined transaction, which ends before the decision");
      },
    });
  }
  return {
    handle: trx,
    execute: (sql) => new Promise<void>((resolve, reject) => forward(connection, [sql, (error?: Error) => (error ? reject(error) : resolve())])),
    async close(failure, dirty) {
      running = false;
      const ended = failure ? rollback(failure) : commit();
      release(dirty);
      await ended;
    },
  };
}

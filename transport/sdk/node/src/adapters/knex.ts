import { intercept, nest } from "../ambient.js";
import { type BlockContext, Database, type Dialect, type Redirection, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { type Method, requirePrivateNames } from "../private-names.js";
import { bindMethods, disconnect, type DriverConnection, lease, override, refuseEnd, sqlOf, watchDriver } from "./driver.js";

interface KnexTransaction {
  commit(): PromiseLike<unknown>;
  rollback(error: Error): PromiseLike<unknown>;
}

interface KnexConnection extends DriverConnection {
  __knex__disposed?: unknown;
  __knexTxId?: string;
}

interface Knex<T> {
  isTransaction?: boolean;
  client: { dialect: string; acquireConnection(): Promise<KnexConnection>; releaseConnection(connection: KnexConnection): unknown };
  transactionProvider(config: { connection: unknown }): () => Promise<T>;
}

interface Internals {
  client: { pool: object; driver: unknown; runner: Method; transaction(work: unknown, config: object): PromiseLike<unknown> };
  context: object;
}

/** Runs a branch in a knex transaction, on PostgreSQL or MySQL. The handle is a Knex.Transaction. */
export function knex<T extends KnexTransaction>(db: Knex<T>): Database<T> {
  if (!db.client) throw new TypeError("knex() needs a knex instance; use pg() for a pg Pool");
  if (db.isTransaction) throw new RefusedError("knex() needs the knex instance, not a transaction that is already open");
  const dialect = db.client.dialect.replace("postgresql", "postgres") as Dialect;
  return new Database(dialect, (block) => open(db, dialect, block), { ambient: true });
}

async function open<T extends KnexTransaction>(db: Knex<T>, dialect: Dialect, block: BlockContext): Promise<Session<T>> {
  interceptCalls(db as unknown as Internals, dialect);
  const connection = await db.client.acquireConnection();
  const leased = lease(connection, dialect, block);
  const release = (dirty?: boolean) => {
    leased.end(dirty);
    if (dirty) {
      // knex would close it only at the next checkout, and it would keep its locks until then.
      connection.__knex__disposed ??= "the transaction could not be rolled back";
      disconnect(connection);
    }
    delete connection.__knexTxId;
    db.client.releaseConnection(connection);
  };

  // The library begins and ends the real transaction, so knex's own BEGIN, COMMIT and ROLLBACK succeed without being sent.
  let running = false;
  const query = (...args: unknown[]) => {
    const sql = sqlOf(args[0]);
    if (!running && /^(BEGIN|COMMIT|ROLLBACK);?$/.test(sql ?? "")) return (args.at(-1) as (error: null, result: object) => void)(null, {});
    return leased.checked.query(...(args as [string]));
  };
  const trx = await db.transactionProvider({ connection: override(leased.checked, { query }) })().catch((error: unknown) => {
    release();
    throw error;
  });
  running = true;
  // knex would report a late query only as "already complete".
  const { client } = trx as unknown as Knex<T>;
  const acquire = client.acquireConnection.bind(client);
  client.acquireConnection = async () => {
    block.check();
    return acquire();
  };

  const [commit, rollback] = [trx.commit.bind(trx), trx.rollback.bind(trx)];
  trx.commit = trx.rollback = () => refuseEnd(block);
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
    handle: bindMethods(trx),
    unwrapped: true,
    redirection: redirect(db as unknown as Internals, trx as unknown as Internals, block),
    execute: leased.execute,
    async close(failure, dirty) {
      running = false;
      const ended = failure ? rollback(failure) : commit();
      release(dirty);
      await ended;
    },
  };
}

/** The copies that withUserParams makes have their own clients, with the same prototype and pool. */
function interceptCalls({ client, context }: Internals, dialect: Dialect): void {
  requirePrivateNames("knex", client, { pool: "object" });
  watchDriver(dialect, client.driver);
  intercept("knex", Object.getPrototypeOf(client) as Internals["client"], ["runner"], ({ pool }) => pool);
  intercept("knex", context, ["_transaction"], () => client.pool);
}

function redirect({ client }: Internals, trx: Internals, block: BlockContext): Redirection {
  const methods = {
    runner: trx.client.runner.bind(trx.client),
    _transaction(work: unknown, config: { isolationLevel?: string }) {
      if (!work) block.fail(new RefusedError("in an ambient block, knex.transaction() needs a callback, or outsideTransaction()", block.txid));
      return nest(block, config.isolationLevel, () => trx.client.transaction(work, config));
    },
  };
  return { root: client.pool, methods };
}

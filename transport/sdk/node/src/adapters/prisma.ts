// Prisma gives no access to its connection. Its public hook, a query extension, is bypassed by $parent and changes what
// $parent means to other extensions. This adapter therefore wraps internal methods, which Prisma 6 and 7 share.
import { activeBlock, type Hold, holding, intercept, nest, withoutRedirection } from "../ambient.js";
import { type BlockContext, Database, type Redirection, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { LONGEST_TIMER_MS } from "../options.js";
import { noteSavepoint } from "../partial-writes.js";
import { type Method, missingPrivateName, requirePrivateNames, wrapMethod } from "../private-names.js";
import { savepoint } from "./driver.js";
import { type ExtendedRequest, noteArrival, statementOf, throughExtensions } from "./prisma-extensions.js";
import { NestedWrites } from "./prisma-nested-writes.js";

interface TransactionInfo {
  kind: "itx" | "batch";
  id: unknown;
}

/** An operation that starts when it is awaited, or when it is given a transaction. */
interface PrismaPromise {
  requestTransaction(transaction?: TransactionInfo): Promise<unknown>;
}

interface PrismaClient {
  $connect(): unknown;
  $transaction(run: (tx: Internals) => Promise<void>, options: { timeout: number; maxWait: number }): Promise<unknown>;
}

interface Request extends ExtendedRequest {
  transaction?: TransactionInfo;
  dataPath: string[];
}

interface Internals extends PrismaClient {
  /** The client from which extended clients and transaction handles inherit. */
  _originalClient?: Internals;
  _createPrismaPromise(run: (transaction?: TransactionInfo) => unknown): PrismaPromise;
  _createItxClient(transaction: TransactionInfo, scope?: string, state?: { stack: string[] }): Internals;
  _executeRequest: (this: Internals, request: Request) => Promise<unknown>;
}

type PrismaTransaction<P> = P extends { $transaction(run: (tx: infer T extends object) => never): unknown } ? T : never;

interface OpenBranch {
  block: BlockContext;
  /** A copy of the transaction's description, whose identity marks the library's statements. */
  library: TransactionInfo;
  /** An operation can have several statements, and Prisma keeps sending them after the transaction has ended. */
  running: Set<Promise<unknown>>;
}

/** The open branches, by the ID of Prisma's transaction. */
const branches = new Map<unknown, OpenBranch>();

/**
 * Runs a branch in an interactive Prisma transaction. The client must use the driver adapter for
 * PostgreSQL. The handle is a Prisma.TransactionClient, with the client's extensions.
 *
 * The driver adapter is needed because the library sends several statements in one query.
 *
 * On Prisma 7, `orders.$transaction(…)` on a handle runs in the branch. `db.$transaction([…])` on the client refuses a handle's
 * queries, because Prisma would use another connection. This includes extensions that wrap each query in a batch, which need an
 * ambient block.
 */
export function prisma<P extends Record<keyof PrismaClient, unknown>>(db: P): Database<PrismaTransaction<P>> {
  // Prisma 8 replaces PrismaClient with the result of postgres() from @prisma/orm-postgres.
  if (!("$transaction" in (db as object)) && "contract" in db && "sql" in db) {
    const advice = "install prisma@7 and @prisma/client@7, and pass the PrismaClient";
    throw new RefusedError(`prisma() supports Prisma 6 and 7, but this is a client of Prisma 8 or later, which has a different API; ${advice}`);
  }
  if (typeof db.$connect !== "function") {
    throw new RefusedError("prisma() needs the PrismaClient, not a transaction that is already open");
  }
  const client = db as unknown as Internals;
  requirePrivateNames("Prisma", client, { _originalClient: "object" });
  const root = client._originalClient!;
  requirePrivateNames("Prisma", root, { _createPrismaPromise: "function", _request: "function", _transactionWithCallback: "function", _createItxClient: "function" });
  wrapMethod("Prisma", root, "_executeRequest", checkOperation);
  wrapMethod("Prisma", root, "_transactionWithArray", keepBatchInBranch);
  return new Database("postgres", (block) => open(client, block) as Promise<Session<PrismaTransaction<P>>>, { managed: true, ambient: true });
}

function open(client: Internals, block: BlockContext): Promise<Session> {
  // This hold only learns which connection sends Prisma's BEGIN.
  const hold: Hold = { released: true };
  return new Promise((opened, failed) => {
    // Prisma has only the callback form, so the callback stays pending until the session is closed.
    const callback = (tx: Internals) => new Promise<void>((commit, rollback) => {
      const library = { ...transactionOf(tx)! };
      if (library.id === undefined) throw missingPrivateName("Prisma", "transaction.id");
      const running = new Set<Promise<unknown>>();
      branches.set(library.id, { block, library, running });
      const nestedWrites = new NestedWrites(block, hold.connection);
      opened({
        handle: tx,
        redirection: redirect(client._originalClient!, tx, block, nestedWrites),
        async execute(sql) {
          await Promise.allSettled(running);
          return executeRaw(tx, library, sql);
        },
        async close(failure) {
          await Promise.allSettled(running);
          nestedWrites.close();
          if (failure) rollback(failure);
          else commit();
          return ended.finally(() => branches.delete(library.id));
        },
      });
    });
    // Prisma's own time limit is turned off. Its default of five seconds is too short, and in
    // Prisma 6 it crashes the process if the connection has broken by the time it expires.
    const ended = holding(hold, () => client.$transaction(callback, { timeout: LONGEST_TIMER_MS, maxWait: block.limitMs }));
    ended.catch(failed);
  });
}

/** This is $executeRawUnsafe without the application's extensions, which could change or repeat the statement. */
function executeRaw(tx: Internals, transaction: TransactionInfo, query: string): Promise<unknown> {
  return tx._executeRequest({ transaction, action: "executeRaw", args: { query, parameters: "[]" }, clientMethod: "$executeRawUnsafe", dataPath: [] });
}

/** Gives the block's transaction to the operations of the client and of all its extended clients. */
function redirect(root: Internals, tx: Internals, block: BlockContext, nestedWrites: NestedWrites): Redirection {
  const [sendRequest, executeRequest] = intercept("Prisma", root, ["_request", "_executeRequest", "_transactionWithCallback", "_transactionWithArray"]);
  const transaction = transactionOf(tx)!;
  const { running } = branches.get(transaction.id)!;
  const execute = async (sql: string) => {
    await Promise.allSettled(running);
    noteSavepoint(block, sql);
    return executeRaw(tx, transaction, sql);
  };
  type Nested = { options?: { isolationLevel?: string } };
  const nested = ({ options }: Nested, work: () => Promise<unknown>) =>
    nest(block, options?.isolationLevel, (track) => savepoint(execute, track(work)));
  const methods = {
    _request(this: Internals, request: Request) {
      const send = (each: ExtendedRequest) => sendRequest!.call(this, each) as Promise<unknown>;
      return request.transaction ? send(request) : throughExtensions(this, request, transaction, send);
    },
    _executeRequest(this: Internals, request: Request) {
      noteArrival(request);
      if (request.transaction) return executeRequest!.call(this, request);
      return nestedWrites.run(request, () => executeRequest!.call(this, { ...request, transaction }) as Promise<unknown>);
    },
    _transactionWithCallback(this: Internals, call: Nested & { callback(tx: Internals): Promise<unknown> }) {
      // The new handle has the extensions of the client that was called.
      return nested(call, () => call.callback(transactionOf(this) ? this : this._createItxClient(transaction, "", { stack: [] })));
    },
    _transactionWithArray: (call: Nested & { promises: PrismaPromise[] }) => nested(call, () => runInOrder(call.promises, transaction)),
  };
  return { root, methods };
}

/** Prisma's engine mixes the contexts of its callers, so an operation is checked here, and then leaves its block's context. */
function checkOperation(execute: Method) {
  return async function (this: Internals, request: Request): Promise<unknown> {
    const { transaction } = request;
    if (transaction?.kind === "batch") {
      const problem = "the client's $transaction([...]) would run this query outside the transaction; await the query instead";
      branches.get(transactionOf(this)?.id)?.block.fail(new RefusedError(problem));
    }
    const branch = branches.get(transaction?.id);
    const send = () => withoutRedirection(() => execute.call(this, request) as Promise<unknown>);
    if (!branch) return activeBlock()?.admit("postgres", statementOf(request))?.then(send) ?? send();
    if (transaction === branch.library) return send();
    branch.block.check(statementOf(request));
    const operation = send();
    branch.running.add(operation);
    return operation.finally(() => branch.running.delete(operation));
  };
}

/** Prisma 7 offers the batch form on a transaction's handle, but would run it on another connection. */
function keepBatchInBranch(runBatch: Method) {
  return function (this: Internals, batch: { promises: PrismaPromise[] }): unknown {
    const transaction = transactionOf(this);
    const branch = branches.get(transaction?.id);
    if (branch) return runInOrder(batch.promises, transaction).catch((error) => branch.block.fail(error));
    return runBatch.call(this, batch);
  };
}

async function runInOrder(operations: PrismaPromise[], transaction?: TransactionInfo): Promise<unknown[]> {
  const results = [];
  for (const operation of operations) results.push(await operation.requestTransaction(transaction));
  return results;
}

/** Returns the transaction to which a handle belongs, or undefined for a client. */
function transactionOf(client: Internals): TransactionInfo | undefined {
  let found: TransactionInfo | undefined;
  void client._createPrismaPromise((transaction) => Promise.resolve((found = transaction))).requestTransaction();
  return found;
}

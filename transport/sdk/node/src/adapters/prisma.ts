// Prisma gives no access to its connection. Its public hook, a query extension, is bypassed by $parent and changes what
// $parent means to other extensions. This adapter therefore wraps internal methods, which Prisma 6 and 7 share.
import { intercept, nest, type Redirection, refuseConnection } from "../ambient.js";
import { type BlockContext, Database, type Session } from "../database.js";
import { RefusedError } from "../errors.js";
import { LONGEST_TIMER_MS } from "../options.js";
import { missingPrivateName, requirePrivateNames } from "../private-names.js";
import { savepoint } from "./driver.js";
import { type ExtendedRequest, noteArrival, rawSql, throughExtensions } from "./prisma-extensions.js";
import { onHiddenConnection } from "./separate-writes.js";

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
  _transactionWithArray: (this: Internals, batch: { promises: PrismaPromise[] }) => Promise<unknown>;
}

type PrismaTransaction<P> = P extends { $transaction(run: (tx: infer T extends object) => never): unknown } ? T : never;

interface OpenBranch {
  block: BlockContext;
  /** A copy of the transaction's description, whose identity marks the library's statements. */
  library: TransactionInfo;
  /** An operation can have several statements, and Prisma keeps sending them after the transaction has ended. */
  running: Set<Promise<unknown>>;
}

/** The open branches of one client, by the ID of Prisma's transaction. */
type Branches = Map<unknown, OpenBranch>;
const intercepted = new WeakMap<Internals, Branches>();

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
  if (isPrisma8(db)) {
    const advice = "install prisma@7 and @prisma/client@7, and pass the PrismaClient";
    throw new RefusedError(`prisma() supports Prisma 6 and 7, but this is a client of Prisma 8 or later, which has a different API; ${advice}`);
  }
  if (typeof db.$connect !== "function") {
    throw new RefusedError("prisma() needs the PrismaClient, not a transaction that is already open");
  }
  const client = db as unknown as Internals;
  requirePrivateNames("Prisma", client, { _originalClient: "object" });
  const root = client._originalClient!;
  requirePrivateNames("Prisma", root, { _executeRequest: "function", _transactionWithArray: "function", _createPrismaPromise: "function" });
  const branches = intercepted.get(root) ?? checkOperations(root);
  return new Database("postgres", (block) => open(client, branches, block) as Promise<Session<PrismaTransaction<P>>>, { managed: true, ambient: true });
}

/** Prisma 8 replaces PrismaClient with the result of postgres() from `@prisma/orm-postgres`. */
function isPrisma8(db: object): boolean {
  return !("$transaction" in db) && "contract" in db && "sql" in db;
}

function open(client: Internals, branches: Branches, block: BlockContext): Promise<Session> {
  if (block.ambient) requirePrivateNames("Prisma", client._originalClient, { _request: "function", _transactionWithCallback: "function", _createItxClient: "function" });
  return new Promise((opened, failed) => {
    // Prisma has only the callback form, so the callback stays pending until the session is closed.
    const callback = (tx: Internals) => new Promise<void>((commit, rollback) => {
      const library = { ...transactionOf(tx)! };
      if (library.id === undefined) throw missingPrivateName("Prisma", "transaction.id");
      const running = new Set<Promise<unknown>>();
      branches.set(library.id, { block, library, running });
      opened({
        handle: tx,
        redirection: block.ambient ? redirect(client._originalClient!, tx, branches, block) : undefined,
        async execute(sql) {
          await Promise.allSettled(running);
          return executeRaw(tx, library, sql);
        },
        async close(failure) {
          await Promise.allSettled(running);
          if (failure) rollback(failure);
          else commit();
          return ended.finally(() => branches.delete(library.id));
        },
      });
    });
    // Prisma's own time limit is turned off. Its default of five seconds is too short, and in
    // Prisma 6 it crashes the process if the connection has broken by the time it expires.
    const ended = client.$transaction(callback, { timeout: LONGEST_TIMER_MS, maxWait: block.limitMs });
    ended.catch(failed);
  });
}

/** This is $executeRawUnsafe without the application's extensions, which could change or repeat the statement. */
function executeRaw(tx: Internals, transaction: TransactionInfo, query: string): Promise<unknown> {
  return tx._executeRequest({ transaction, action: "executeRaw", args: { query, parameters: "[]" }, clientMethod: "$executeRawUnsafe", dataPath: [] });
}

/** Gives the block's transaction to the operations of the client and of all its extended clients. */
function redirect(root: Internals, tx: Internals, branches: Branches, block: BlockContext): Redirection {
  // The handle of a separate block inside this one keeps its own transaction.
  const isOther = (client: Internals) => branches.get(transactionOf(client)?.id)?.block.ambient === false;
  const originals = intercept("Prisma", root, ["_request", "_executeRequest", "_transactionWithCallback", "_transactionWithArray"], (client) => !isOther(client) && root);
  const transaction = transactionOf(tx)!;
  const { running } = branches.get(transaction.id)!;
  const execute = (sql: string) => Promise.allSettled(running).then(() => executeRaw(tx, transaction, sql));
  type Nested = { options?: { isolationLevel?: string } };
  const nested = ({ options }: Nested, work: () => Promise<unknown>) =>
    nest(block, options?.isolationLevel, (track) => savepoint(execute, track(work)));
  const methods = {
    _request(this: Internals, request: Request) {
      if (!("transaction" in request)) block.fail(missingPrivateName("Prisma", "request.transaction"));
      const send = (each: ExtendedRequest) => originals.get("_request")!.call(this, each) as Promise<unknown>;
      return request.transaction ? send(request) : throughExtensions(this, request, transaction, send);
    },
    _executeRequest(this: Internals, request: Request) {
      const used = request.transaction ?? transaction;
      if (!branches.has(used.id)) {
        block.check();
        refuseConnection(block);
      }
      return originals.get("_executeRequest")!.call(this, { ...request, transaction: used });
    },
    _transactionWithCallback(this: Internals, call: Nested & { callback(tx: Internals): Promise<unknown> }) {
      // The new handle has the extensions of the client that was called.
      return nested(call, () => call.callback(transactionOf(this) ? this : this._createItxClient(transaction, "", { stack: [] })));
    },
    _transactionWithArray: (call: Nested & { promises: PrismaPromise[] }) => nested(call, () => runInOrder(call.promises, transaction)),
  };
  return { root, methods };
}

/** Checks the operations of blocks on this client. All others pass through unchanged. */
function checkOperations(root: Internals): Branches {
  const branches: Branches = new Map();
  intercepted.set(root, branches);
  const { _executeRequest: execute, _transactionWithArray: runBatch } = root;

  root._executeRequest = async function (request) {
    const { transaction, action } = request;
    noteArrival(request);
    if (transaction?.kind === "batch") {
      const problem = "the client's $transaction([...]) would run this query outside the transaction; await the query instead";
      branches.get(transactionOf(this)?.id)?.block.fail(new RefusedError(problem));
    }
    const branch = branches.get(transaction?.id);
    if (!branch) return execute.call(this, request);
    const send = () => onHiddenConnection(() => execute.call(this, request));
    if (transaction === branch.library) return send();
    branch.block.check(action.endsWith("Raw") ? rawSql(request) : "");
    const operation = send();
    branch.running.add(operation);
    return operation.finally(() => branch.running.delete(operation));
  };

  // Prisma 7 offers the batch form on a transaction's handle, but would run it on another connection.
  root._transactionWithArray = function (batch) {
    const transaction = transactionOf(this);
    const branch = branches.get(transaction?.id);
    return branch ? runInOrder(batch.promises, transaction).catch((error) => branch.block.fail(error)) : runBatch.call(this, batch);
  };
  return branches;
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

// A block follows its function through AsyncLocalStorage. An adapter intercepts the few methods through which its ORM reaches the
// pool, and each session supplies their replacements. A statement that reaches any other connection must pass `Block.admit`.
import { AsyncLocalStorage } from "node:async_hooks";
import type { BlockContext, Redirection } from "./database.js";
import { RefusedError } from "./errors.js";
import type { Labels } from "./labels.js";
import { type Method, replaceMethod } from "./private-names.js";
import { isWrite, parseSavepoint } from "./sql.js";

/** The `tx` that your function receives. If one of its calls fails, the transaction aborts even if you catch the error. */
export interface Transaction {
  readonly txid: string;
  /** The value of the Decree-Transaction header. It contains a secret, so do not log it. */
  readonly header: string;
  /** Adds a branch that decree runs at commit. An unknown participant or an invalid payload may be reported only then. */
  add(participant: string, payload: unknown): Promise<void>;
  /** Prepares a branch now and returns its result. Throws AbortedError if the participant votes no. */
  prepare<T = unknown>(participant: string, payload: unknown): Promise<T>;
  /** Adds or replaces labels. They go with the next call to decree, so set them before a prepare that may be declined. */
  label(labels: Labels): void;
  /** Makes the block roll back when the function returns, and still return the function's value. decree records the reason. */
  abort(reason?: string): void;
}

/** Runs a function in the asynchronous context of some other code. */
export type Context = <T>(work: () => T | PromiseLike<T>) => Promise<T>;

/** The block, or a savepoint that replaces one of the application's transactions. */
interface Level {
  parent?: Level;
  /** Settles when the last savepoint that was requested directly inside this level has ended. */
  queue: Promise<unknown>;
  /** How many of those savepoints are open or waiting. */
  pending: number;
  ended?: boolean;
}

interface Scope {
  block?: Block;
  level?: Level;
  /** The block that the calling code has left with outsideTransaction. */
  left?: Block;
  /** Set while the library begins a branch, to find out which connection the branch has. */
  hold?: Hold;
  /** The savepoints whose functions have started the calling code. */
  startedBy?: Savepoint[];
}

/** A branch's claim to its connection. */
export type Hold = { released: boolean; connection?: object };

/** What has happened during a savepoint that replaces one of the application's transactions. */
interface Savepoint extends Level {
  block: BlockContext;
  /** How many statements concurrent code has run. */
  foreign: number;
  /** That count at each SAVEPOINT statement of the transaction itself, by name. */
  foreignAt: Map<string, number>;
  undidForeign?: boolean;
  /** Whether the transaction's function has thrown. */
  failed?: boolean;
}

/** Wraps a transaction's function. Once it has thrown, the statements of code that it left running are refused. */
type Track = <A extends unknown[], R>(work: (...args: A) => R | PromiseLike<R>) => (...args: A) => Promise<R>;

const SEPARATELY = "or wrap it in outsideTransaction() to commit it separately";
const BESIDE_HANDLES = "the function takes handles, so use the handle of its database, set ambient: true if it runs on a pool that the block names";
const NOT_REDIRECTED = "its connection or ORM object cannot take part, so name its database in the block, and use that pool or its handle instead of a connection of your own";
const NESTED = `a block or a submission inside a block would commit without it; use tx.add, join with tx.header, ${SEPARATELY}`;
const LATE = "the block that started this task has not committed, so the task cannot write; start it with outsideTransaction()";

const storage = new AsyncLocalStorage<Scope | undefined>();
const holds = new WeakMap<object, Hold>();
/** The open savepoints of each branch. */
const savepoints = new WeakMap<BlockContext, Set<Savepoint>>();

/** One attempt at a block, as the code that its function has started sees it. */
export class Block {
  tx!: Transaction;
  outside!: Context;
  /** The block that this one has joined in the same process. */
  outer?: Block;
  #redirections = new Map<unknown, Redirection>();
  /** The operations with several statements that have begun to take part. A commit would cut them in two. */
  readonly unfinished = new Set<object>();
  #running = false;
  #tookHandle = false;
  /** Whether calls on the ORM's own objects stay on the pool. */
  #usesHandles = true;
  /** A redirected call is unsent until its first statement shows whether it writes. */
  #redirected: "nothing" | "unsent" | "write" = "nothing";
  #endedAt = 0;
  #committed?: boolean;
  #onOutcome?: () => void;
  readonly #outcome = new Promise<void>((resolve) => (this.#onOutcome = resolve));

  constructor(private readonly settings: { ambient?: boolean; timeoutMs: number }, private readonly fail: (error: Error) => never) {}

  get redirecting(): boolean {
    return this.#running && !this.#usesHandles;
  }

  /** After an abort, a task may be the rest of a failed Promise.all. It may also be a worker, which must not be refused forever. */
  get over(): boolean {
    if (this.#running) return false;
    return this.#usesHandles || (this.#committed !== undefined && (this.#committed || performance.now() > this.#endedAt + this.settings.timeoutMs));
  }

  /** Runs the function together with the hooks that the ORMs run around it. */
  async run(tx: Transaction, list: Redirection[], work: () => Promise<void>): Promise<void> {
    const own = new Map(list.map((each) => [each.root, each]));
    if (own.size === list.length) this.#redirections = own;
    else if (this.settings.ambient) throw new RefusedError("each participant of an ambient block needs its own pool", tx.txid);
    this.tx = tx;
    this.outer = activeBlock();
    this.outside = this.outer?.outside ?? withoutRedirection(captureContext);
    this.#usesHandles = !this.settings.ambient;
    const level: Level = { parent: openLevels()[0], queue: Promise.resolve(), pending: 0 };
    try {
      this.#running = true;
      await storage.run({ block: this, level }, work);
    } finally {
      this.#running = false;
      this.#endedAt = performance.now();
      level.ended = true;
    }
    if (level.pending > 0 || this.unfinished.size > 0) throw stillOpen(tx.txid);
  }

  /** Returns the replacement for a method of the ORM's own object, if the call must take part in this block or the one that it has joined. */
  replacement(root: unknown, name: string): Redirection["methods"][string] | undefined {
    const redirection = this.#redirections.get(root);
    if (!redirection) return this.outer?.replacement(root, name);
    if (!this.redirecting || redirection.suspended?.()) return undefined;
    if (this.#redirected === "nothing") this.#redirected = "unsent";
    return redirection.methods[name];
  }

  /** Called when the function starts without a parameter, or reads only tx from it. Until then, it may be about to take a handle. */
  onAmbientUse(): void {
    if (this.settings.ambient !== false && this.#running && !this.#tookHandle) this.#usesHandles = false;
  }

  /** A function that takes a handle may mean its writes on the pool to survive an abort, so they must not silently take part. */
  onHandleTaken(): void {
    if (this.settings.ambient || !this.#running) return;
    if (this.#redirected !== "nothing") this.#refuse("the function takes a handle after a write or an unfinished query without one; set ambient: true to include that query, " + SEPARATELY);
    this.#usesHandles = this.#tookHandle = true;
  }

  /** Checks a statement on one of the block's own connections. */
  onStatement(dialect: string, sql: string): void {
    if (storage.getStore()?.left === this && isWrite(dialect, sql)) this.#refuse("outsideTransaction() cannot write with the block's handle; use the pool there");
    if (this.redirecting && this.#redirected !== "write") this.#redirected = isWrite(dialect, sql) ? "write" : "nothing";
  }

  onOutcome(committed: boolean): void {
    this.#committed ??= committed;
    this.#onOutcome!();
  }

  /**
   * Decides on a statement that is not part of the block. It can start at once if this returns nothing. Otherwise it must wait for
   * the promise, which rejects if it is refused. After the function's end, reads wait too, so that statements keep their order.
   */
  admit(dialect: string, sql: string): Promise<void> | undefined {
    if (!isWrite(dialect, sql)) return this.#running ? undefined : this.#outcome.then(() => {});
    const start = /^[\w.`"]*( [\w.`"]+){0,2}/.exec(sql.trimStart())![0]; // The rest can contain data.
    return this.admitWrite(`the write ${start} ... would commit without the block; ${this.#usesHandles ? BESIDE_HANDLES : NOT_REDIRECTED}, ${SEPARATELY}`);
  }

  admitWrite(problem: string): Promise<void> | undefined {
    if (this.redirecting && [...this.#redirections.values()].some((each) => each.suspended?.())) return undefined;
    return this.#running ? new Promise(() => this.#refuse(problem)) : this.#outcome.then(() => (this.over ? undefined : this.#refuse(LATE)));
  }

  #refuse(problem: string): never {
    this.fail(new RefusedError(problem, this.tx.txid));
  }
}

/** Returns the innermost block that still affects the calling code. */
export function activeBlock(): Block | undefined {
  let block = startingBlock();
  while (block?.over) block = block.outer;
  return block;
}

/** Returns the block whose function has started the calling code, even if that block has ended. */
export function startingBlock(): Block | undefined {
  return storage.getStore()?.block;
}

/** Returns the `tx` of the block that the calling code runs in. Throws RefusedError if there is none. */
export function currentTransaction(): Transaction {
  const block = startingBlock();
  if (!block) throw new RefusedError("currentTransaction() must be called inside a block");
  return block.tx;
}

/** Runs work as if no block were open. Its writes, blocks and submissions commit on their own, and it may outlive the block. */
export async function outsideTransaction<T>(work: () => T | PromiseLike<T>): Promise<T> {
  if (typeof work !== "function") throw new TypeError("outsideTransaction() needs a function, not a promise or a query");
  const left = startingBlock();
  return await (left?.outside(() => storage.run({ left }, async () => await work())) ?? work());
}

/** Admits a transaction of its own. A block that joins the caller's transaction passes its txid. */
export function admitTransaction(txid?: string): Promise<void> | undefined {
  const block = activeBlock();
  return block?.tx.txid === txid ? undefined : block?.admitWrite(NESTED);
}

/** Admits a statement on a driver's connection, which a branch may hold. */
export function admitStatement(connection: object, dialect: string, sql = "unknown"): Promise<void> | undefined {
  const scope = storage.getStore();
  if (scope?.hold) holds.set((scope.hold.connection = connection), scope.hold);
  return !scope?.block || holds.get(connection)?.released === false ? undefined : activeBlock()?.admit(dialect, sql);
}

/** Runs a branch's first statement. The driver's connection that sends it belongs to the branch until the hold is released. */
export function holding<T>(hold: Hold, begin: () => T): T {
  return storage.run({ hold }, begin);
}

/** Runs the library's own calls to an ORM, which must reach the real pool. */
export function withoutRedirection<T>(work: () => T): T {
  return storage.getStore() ? storage.run(undefined, work) : work();
}

/** Keeps a callback in the calling code's block, or out of all blocks. A driver calls it in the context of a socket or another caller. */
export function keepScope<T>(callback: T): T {
  if (typeof callback !== "function") return callback;
  const scope = storage.getStore();
  return function (this: unknown, ...args: unknown[]) {
    return storage.run(scope, () => Reflect.apply(callback, this, args) as unknown);
  } as T;
}

/** Makes methods of an object or a prototype follow the block, and returns the originals. Repeating the call has no effect. */
export function intercept<T extends object>(orm: string, target: T, names: string[], rootOf: (self: T) => unknown = () => target): Method[] {
  return names.map((name) => replaceMethod(orm, target, name, (original) => function (...args: unknown[]) {
    return Reflect.apply(activeBlock()?.replacement(rootOf(this), name) ?? original, this, args) as unknown;
  }));
}

/**
 * Runs one of the application's transactions, given a function that runs it as a savepoint. Concurrent ones take turns, because
 * savepoints cannot overlap. All databases share one queue, so that two transactions cannot wait for each other.
 */
export async function nest<T>(block: BlockContext, isolation: string | undefined, savepoint: (track: Track) => PromiseLike<T>): Promise<T> {
  block.check();
  refuseAfterFailure(block);
  requireIncludedIsolation(block, isolation);
  const [parent] = openLevels();
  if (!parent) return await savepoint((work) => async (...args) => await work(...args));
  const level: Savepoint = { parent, queue: Promise.resolve(), pending: 0, block, foreign: 0, foreignAt: new Map() };
  const open = savepoints.get(block) ?? new Set();
  savepoints.set(block, open);
  parent.pending++;
  const result = storage.run({ ...storage.getStore()!, level }, async () => {
    try {
      // The earlier transaction may itself be waiting for this one, which would otherwise keep the block from ever returning.
      const hasTurn = await succeedsWithin(parent.queue, block.limitMs);
      block.check();
      if (!hasTurn) block.fail(stillOpen(block.txid));
      open.add(level);
      const value = await savepoint((work) => (...args) => runTracked(level, () => work(...args)));
      if (level.undidForeign) refuseSharedRollback(block);
      return value;
    } catch (error) {
      if (level.foreign > 0) refuseSharedRollback(block, error);
      throw error;
    } finally {
      open.delete(level);
      level.ended = true;
      parent.pending--;
      if (level.pending > 0) block.fail(stillOpen(block.txid));
    }
  });
  parent.queue = result.catch(() => {});
  return result;
}

export function succeedsWithin(promise: Promise<unknown>, ms: number): Promise<boolean> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms, false);
    void promise.then(() => resolve(true), () => resolve(false)).finally(() => clearTimeout(timer));
  });
}

function runTracked<T>(savepoint: Savepoint, work: () => T | PromiseLike<T>): Promise<T> {
  const scope = storage.getStore()!;
  return storage.run({ ...scope, startedBy: [...(scope.startedBy ?? []), savepoint] }, async () => {
    try {
      return await work();
    } catch (error) {
      savepoint.failed = true;
      throw error;
    }
  });
}

/** A statement that followed the rollback to its savepoint would commit with the block. */
function refuseAfterFailure(block: BlockContext): void {
  if (!storage.getStore()?.startedBy?.some((savepoint) => savepoint.failed && savepoint.block === block)) return;
  throw new RefusedError("the nested transaction that started this query has failed; await every call that it makes", block.txid);
}

/** Records that the calling code runs a statement, which the rollback of another's savepoint would undo. */
export function noteStatement(block: BlockContext, sql: string): void {
  const open = savepoints.get(block);
  if (!open) return;
  refuseAfterFailure(block);
  const { name, rollback } = parseSavepoint(sql) ?? {};
  for (const savepoint of open) {
    if (!openLevels().includes(savepoint)) savepoint.foreign++;
    else if (name && rollback) savepoint.undidForeign ||= savepoint.foreign > (savepoint.foreignAt.get(name) ?? 0);
    else if (name) savepoint.foreignAt.set(name, savepoint.foreign);
  }
}

/** Returns the levels that the calling code is in, innermost first. */
function openLevels(): Level[] {
  const levels = [];
  for (let level = storage.getStore()?.level; level; level = level.parent) if (!level.ended) levels.push(level);
  return levels;
}

export function stillOpen(txid: string): Error {
  return new RefusedError("a nested transaction, a save or a query runner is still open; await it, or start it with outsideTransaction()", txid);
}

/** The nested transaction's own error is kept if there is one, so that a conflict is still retried. */
export function refuseSharedRollback(block: BlockContext, error?: unknown): never {
  block.fail(error ?? new RefusedError("this rollback would also undo statements that other code ran during the nested transaction", block.txid));
}

/** A savepoint has the isolation level of its block, which must not be weaker than the one that the application asks for. */
export function requireIncludedIsolation(block: BlockContext, wanted?: string): void {
  const strength = (level = "") => [/^repeatable/i, /^serializable/i].findIndex((name) => name.test(level));
  if (strength(wanted) <= strength(block.isolation)) return;
  block.fail(new RefusedError(`a nested transaction asks for the isolation level ${wanted}; set the block's isolation option`, block.txid));
}

/** Captures the caller's context in a waiting promise. An AsyncResource could not leave a namespace of cls-hooked. */
export function captureContext(): Context {
  const jobs: (() => void)[] = [];
  let wake: () => void;
  const wait = () => void new Promise<void>((resolve) => (wake = resolve)).then(() => {
    wait();
    for (const job of jobs.splice(0)) job();
  });
  wait();
  return (work) => new Promise((resolve) => {
    jobs.push(() => resolve(Promise.resolve().then(work)));
    wake();
  });
}

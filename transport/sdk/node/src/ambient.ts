// An ambient block follows its function through AsyncLocalStorage. An adapter intercepts the few methods through which its ORM
// reaches the pool, and each session supplies their replacements. Outside an ambient block, the original methods run.
import { AsyncLocalStorage } from "node:async_hooks";
import type { BlockContext } from "./database.js";
import { RefusedError } from "./errors.js";
import { requirePrivateNames } from "./private-names.js";
import type { Transaction } from "./transaction.js";

/** Runs a function in the asynchronous context of some other code. */
export type Context = <T>(work: () => T | PromiseLike<T>) => Promise<T>;

/** What a session does with the calls that its adapter intercepts. */
export interface Redirection {
  /** The ORM's object that identifies the database, such as its pool. */
  root: object;
  methods: Record<string, (...args: never[]) => unknown>;
  /** Whether the calling code has asked its ORM for a separate transaction. */
  suspended?(): boolean;
}

/** The block, or a savepoint that replaces one of the application's transactions. */
interface Level {
  parent?: Level;
  /** Settles when the last savepoint that was requested directly inside this level has ended. */
  queue?: Promise<unknown>;
  /** How many of those savepoints are open or waiting. */
  pending: number;
  ended?: boolean;
}

interface Scope {
  tx: Transaction;
  outside: Context;
  redirections: Map<unknown, Redirection>;
  level: Level;
  /** The savepoints whose functions have started the calling code. */
  startedBy?: Savepoint[];
}

/** What has happened during a savepoint that replaces one of the application's transactions. */
interface Savepoint {
  block: BlockContext;
  /** How many statements concurrent code has run. */
  foreign: number;
  /** That count at each SAVEPOINT statement of the transaction itself, by name. */
  foreignAt: Map<string, number>;
  undidForeign?: boolean;
  /** Whether the transaction's function has thrown. */
  failed?: boolean;
}

type Method = (...args: unknown[]) => unknown;

/** Wraps a transaction's function. Once it has thrown, the statements of code that it left running are refused. */
type Track = <A extends unknown[], R>(work: (...args: A) => R | PromiseLike<R>) => (...args: A) => Promise<R>;

const SAVEPOINT = /^(rollback to )?savepoint (\w+)/i;

const storage = new AsyncLocalStorage<Scope | undefined>();
const intercepted = new WeakMap<object, Map<string, Method>>();
/** The open savepoints of each branch. */
const savepoints = new WeakMap<BlockContext, Map<Level, Savepoint>>();

/** Returns the `tx` of the ambient block that the calling code runs in. Throws RefusedError if there is none. */
export function currentTransaction(): Transaction {
  const scope = storage.getStore();
  if (!scope) throw new RefusedError("currentTransaction() needs a block with the option ambient: true");
  return scope.tx;
}

/** Runs work outside the ambient block, if there is one. Its queries commit on their own, and it may outlive the block. */
export async function outsideTransaction<T>(work: () => T | PromiseLike<T>): Promise<T> {
  if (typeof work !== "function") throw new TypeError("outsideTransaction() needs a function, not a promise or a query");
  return await (storage.getStore()?.outside(work) ?? work());
}

/** Whether the calling code runs in an ambient block whose function has not ended. */
export function inAmbientBlock(): boolean {
  return openLevels().length > 0;
}

/** Returns the txid of the ambient block whose queries the calling code expects to be redirected, if there is one. */
export function redirectingTxid(): string | undefined {
  const scope = storage.getStore();
  return scope && ![...scope.redirections.values()].some((each) => each.suspended?.()) ? scope.tx.txid : undefined;
}

/** Runs the function of an ambient block. Code that outlives it stays in its scope, where the sessions refuse its statements. */
export async function runAmbient(tx: Transaction, list: Redirection[], work: () => Promise<void>): Promise<void> {
  const own = new Map<unknown, Redirection>(list.map((each) => [each.root, each]));
  if (own.size < list.length) throw new RefusedError("each participant of an ambient block needs its own pool", tx.txid);
  const outer = storage.getStore();
  // A block that joins in the same process adds its databases to those of the caller.
  const [parent] = openLevels();
  const redirections = parent ? new Map([...outer!.redirections, ...own]) : own;
  const level: Level = { parent, pending: 0 };
  try {
    await storage.run({ tx, outside: outer?.outside ?? captureContext(), redirections, level }, work);
  } finally {
    level.ended = true;
  }
  if (level.pending > 0) throw stillOpen(tx.txid);
}

/** Runs the library's own calls to an ORM, which must reach the real pool. */
export function withoutRedirection<T>(work: () => T): T {
  return storage.getStore() ? storage.run(undefined, work) : work();
}

/** Makes methods of an object or a prototype follow the ambient block, and returns the originals. Repeating the call has no effect. */
export function intercept<T extends object>(orm: string, target: T, names: string[], rootOf: (self: T) => unknown = () => target): Map<string, Method> {
  const originals = intercepted.get(target) ?? new Map<string, Method>();
  intercepted.set(target, originals);
  for (const name of names.filter((each) => !originals.has(each))) {
    requirePrivateNames(orm, target, { [name]: "function" });
    const original = Reflect.get(target, name) as Method;
    originals.set(name, original);
    Reflect.set(target, name, function (this: T, ...args: unknown[]): unknown {
      const redirection = storage.getStore()?.redirections.get(rootOf(this));
      const replacement = redirection?.suspended?.() ? undefined : redirection?.methods[name];
      return Reflect.apply(replacement ?? original, this, args) as unknown;
    });
  }
  return originals;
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
  const level: Level = { parent, pending: 0 };
  const open = savepoints.get(block) ?? new Map<Level, Savepoint>();
  const state: Savepoint = { block, foreign: 0, foreignAt: new Map() };
  savepoints.set(block, open);
  parent.pending++;
  const result = storage.run({ ...storage.getStore()!, level }, async () => {
    try {
      await waitForTurn(block, parent.queue);
      open.set(level, state);
      const value = await savepoint((work) => (...args) => runTracked(state, () => work(...args)));
      if (state.undidForeign) refuseSharedRollback(block);
      return value;
    } catch (error) {
      if (state.foreign > 0) refuseSharedRollback(block, error);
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

/** The earlier transaction may itself be waiting for this one, which would otherwise keep the block from ever returning. */
async function waitForTurn(block: BlockContext, turn: Promise<unknown> = Promise.resolve()): Promise<void> {
  const expired = await new Promise((resolve) => {
    const timer = setTimeout(resolve, block.limitMs, true);
    void turn.then(() => resolve(false)).finally(() => clearTimeout(timer));
  });
  block.check();
  if (expired) block.fail(stillOpen(block.txid));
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
  const [, rollback, name] = SAVEPOINT.exec(sql) ?? [];
  for (const [level, savepoint] of open) {
    if (!openLevels().includes(level)) savepoint.foreign++;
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
  return new RefusedError("a nested transaction is still open; await it", txid);
}

/** The nested transaction's own error is kept if there is one, so that a conflict is still retried. */
export function refuseSharedRollback(block: BlockContext, error?: unknown): never {
  block.fail(error ?? new RefusedError("this rollback would also undo statements that other code ran during the nested transaction", block.txid));
}

export function refuseConnection(block: BlockContext): never {
  const advice = "use the block's handle, or call outsideTransaction() to commit separately";
  block.fail(new RefusedError(`another connection or an earlier transaction cannot be part of an ambient block; ${advice}`, block.txid));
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

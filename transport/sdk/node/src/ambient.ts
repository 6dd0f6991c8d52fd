// An ambient block follows its function through AsyncLocalStorage. An adapter intercepts the few methods through which its ORM
// reaches the pool, and each session supplies their replacements. Outside an ambient block, the original methods run.
import { AsyncLocalStorage } from "node:async_hooks";
import type { BlockContext } from "./database.js";
import { RefusedError } from "./errors.js";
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
}

type Method = (...args: unknown[]) => unknown;

const storage = new AsyncLocalStorage<Scope | undefined>();
const intercepted = new WeakMap<object, Map<string, Method>>();
/** The open savepoints of each branch, and whether concurrent code has run a statement during each. */
const savepoints = new WeakMap<BlockContext, Map<Level, boolean>>();

/** Returns the `tx` of the ambient block that the calling code runs in. Throws RefusedError if there is none. */
export function currentTransaction(): Transaction {
  const scope = storage.getStore();
  if (!scope) throw new RefusedError("currentTransaction() needs a block with the option ambient: true");
  return scope.tx;
}

/** Runs work outside the ambient block, if there is one. Its queries commit on their own, and it may outlive the block. */
export async function outsideTransaction<T>(work: () => T | PromiseLike<T>): Promise<T> {
  return await (storage.getStore()?.outside(work) ?? work());
}

/** Whether the calling code runs in an ambient block whose function has not ended. */
export function inAmbientBlock(): boolean {
  return openLevels().length > 0;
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
export function intercept<T extends object>(target: T, names: string[], rootOf: (self: T) => unknown = () => target): Map<string, Method> {
  const originals = intercepted.get(target) ?? new Map<string, Method>();
  intercepted.set(target, originals);
  for (const name of names.filter((each) => !originals.has(each))) {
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
export async function nest<T>(block: BlockContext, isolation: string | undefined, savepoint: () => PromiseLike<T>): Promise<T> {
  block.check();
  requireIncludedIsolation(block, isolation);
  const [parent] = openLevels();
  if (!parent) return await savepoint();
  const level: Level = { parent, pending: 0 };
  const open = savepoints.get(block) ?? new Map<Level, boolean>();
  savepoints.set(block, open);
  parent.pending++;
  const result = storage.run({ ...storage.getStore()!, level }, async () => {
    await parent.queue;
    open.set(level, false);
    try {
      return await savepoint();
    } catch (error) {
      if (open.get(level)) refuseSharedRollback(block, error);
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

/** Records that the calling code runs a statement, which the rollback of another's savepoint would undo. */
export function noteStatement(block: BlockContext): void {
  const open = savepoints.get(block);
  for (const level of open?.keys() ?? []) if (!openLevels().includes(level)) open!.set(level, true);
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

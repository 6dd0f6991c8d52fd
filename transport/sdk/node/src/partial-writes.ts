// Some operations, such as a cascading save, would have a transaction of their own without a block. A savepoint for each would cost
// two round trips, so they get none. Their writes are recorded instead, and a block cannot commit while it has a write of one that failed.
import { AsyncLocalStorage } from "node:async_hooks";
import type { BlockContext } from "./database.js";
import { RefusedError } from "./errors.js";
import { parseSavepoint } from "./sql.js";

export interface Operation {
  /** What the error calls the operation. */
  name: string;
  /** The branch whose writes it would roll back. Its writes in other databases would stay without a block too. */
  branch?: BlockContext;
  /** Whether it is a transaction of typeorm-transactional, which the methods that it calls would join. */
  isMethod?: boolean;
  failure?: { cause: unknown };
}

interface Ledger {
  /** For each write that is still in the branch, the operations that contain it. */
  writes: Operation[][];
  /** The number of writes before each savepoint, by name. */
  savepoints: Map<string, number>;
}

const enclosing = new AsyncLocalStorage<Operation[]>();
const ledgers = new WeakMap<BlockContext, Ledger>();

/** Runs an operation whose writes must not commit if it fails. */
export async function allOrNothing<T>(operation: Operation, work: () => T | PromiseLike<T>): Promise<T> {
  try {
    return await enclosing.run([...(enclosing.getStore() ?? []), operation], work);
  } catch (cause) {
    operation.failure = { cause };
    throw cause;
  }
}

/** Returns the operations that the calling code is in, and that would roll back its writes in this branch. */
export function operationsOn(branch: BlockContext): Operation[] {
  const operations = enclosing.getStore()?.filter((each) => each.branch === branch) ?? [];
  const outermost = operations.find((each) => each.isMethod);
  return operations.filter((each) => !each.isMethod || each === outermost);
}

/** Returns the method of typeorm-transactional whose outcome the calling code's hooks would follow without a block. */
export function owningMethod(): Operation | undefined {
  const isMethod = (each: Operation) => each.isMethod;
  const branch = enclosing.getStore()?.findLast((each) => each.branch && isMethod(each))?.branch;
  return branch && operationsOn(branch).find(isMethod);
}

/** Records a write before it is sent. It returns a function to call if the write has changed nothing. */
export function noteWrite(branch: BlockContext, operations: Operation[]): () => void {
  const write = [...operations];
  if (!ledgers.has(branch)) ledgers.set(branch, { writes: [], savepoints: new Map() });
  ledgers.get(branch)!.writes.push(write);
  return () => void (write.length = 0);
}

/** Forgets the writes that a statement rolls back. */
export function noteSavepoint(branch: BlockContext, sql: string): void {
  const ledger = ledgers.get(branch);
  const savepoint = ledger && parseSavepoint(sql);
  if (!savepoint) return;
  if (savepoint.rollback) ledger.writes.splice(ledger.savepoints.get(savepoint.name) ?? 0);
  else ledger.savepoints.set(savepoint.name, ledger.writes.length);
}

/** Throws if the branch has a write of an operation that failed. */
export function refusePartialWrites(branch: BlockContext): void {
  const failed = ledgers.get(branch)?.writes.flat().find((each) => each.failure);
  if (!failed) return;
  const advice = "let its error end the block, or call it inside the ORM's transaction(), which is a savepoint, and catch the error outside that";
  throw new RefusedError(`${failed.name} failed, and the block would commit a part of its work; ${advice}`, branch.txid, failed.failure);
}

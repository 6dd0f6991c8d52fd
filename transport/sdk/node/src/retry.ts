import { AbortedError, DecreeError } from "./errors.js";

// A serialization failure, a deadlock and a lock timeout. P2034 is Prisma's code for the first two.
const CONFLICT_CODES: unknown[] = ["40001", "40P01", "55P03", "P2034"];
// A lock timeout, a deadlock, a branch that a deadlock rolled back, and a failed NOWAIT.
const MYSQL_CONFLICTS: unknown[] = [1205, 1213, 1614, 3572];
// ORMs keep the driver's error in these properties.
const WRAPPERS = ["cause", "meta", "driverAdapterError", "nativeError", "driverError", "original"];

/** Reports whether a block that failed with this error can succeed in a new transaction. */
export function isRetryable(error: unknown, seen = new Set<unknown>()): boolean {
  if (error instanceof DecreeError) return error instanceof AbortedError && error.reason.retry;
  if (typeof error !== "object" || error === null || seen.has(error)) return false;
  seen.add(error);
  const fields = error as Record<string, unknown>;
  if (CONFLICT_CODES.includes(fields.originalCode ?? fields.code) || MYSQL_CONFLICTS.includes(fields.errno)) return true;
  return WRAPPERS.some((name) => isRetryable(fields[name], seen));
}

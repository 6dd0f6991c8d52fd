import { AbortedError, type AbortReason, DamagedError, type Values, withValues } from "./errors.js";

/** A committed transaction. */
export interface Result<T = undefined> {
  txid: string;
  /** What your function returned. After a replay, it is the stored JSON form of that value. */
  value: T;
  /** What each branch that decree ran returned, by participant. */
  results: Record<string, unknown>;
  /** The participants that have not acknowledged the commit yet. decree keeps delivering it. */
  owed: string[];
  /** Whether an earlier request with the same key ran the transaction. */
  replayed: boolean;
}

/** The outcome of the request with an idempotency key. Only "undecided" can still change. */
export type KeyOutcome<T = unknown> = { outcome: "committed"; result: Result<T> } | { outcome: "aborted" | "undecided"; values?: Values };

/** The API's response for a decided transaction. */
export interface Decision extends Partial<Result<unknown>> {
  txid: string;
  outcome: "committed" | "aborted";
  reason?: Omit<AbortReason, "noRerun"> & { no_rerun?: boolean };
  damage?: string;
}

/** Returns the reason for an abort in the library's form. */
export function reasonOf(decision: Decision): AbortReason {
  const { values, no_rerun: noRerun, ...rest } = decision.reason ?? { code: "unknown", retry: false };
  return withValues(noRerun ? { ...rest, noRerun } : rest, values);
}

/** Returns the error that reports a decision, or undefined for a commit without damage. */
export function errorOf(decision: Decision, cause?: unknown): Error | undefined {
  const { txid, outcome, damage } = decision;
  if (damage) return new DamagedError(txid, outcome, damage, cause);
  if (outcome !== "committed") return new AbortedError(txid, reasonOf(decision));
  return undefined;
}

/** Returns the result of a commit without damage, and throws for any other decision. */
export function resultOf<T>(decision: Decision, value: T): Result<T> {
  const error = errorOf(decision);
  if (error) throw error;
  const { txid, results = {}, owed = [], replayed = false } = decision;
  return { txid, value, results, owed, replayed };
}

import { AbortedError, DamagedError } from "./errors.js";

export interface AbortReason {
  /** For example "vote", "timeout" or "unavailable". */
  code: string;
  participant?: string;
  detail?: string;
  retry: boolean;
}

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
export type KeyOutcome<T = unknown> = { outcome: "committed"; result: Result<T> } | { outcome: "aborted" | "undecided" };

/** The API's response for a decided transaction. */
export interface Decision extends Partial<Result<unknown>> {
  txid: string;
  outcome: "committed" | "aborted";
  reason?: AbortReason;
  damage?: string;
}

/** Returns the error that reports a decision, or undefined for a commit without damage. */
export function errorOf(decision: Decision, cause?: unknown): Error | undefined {
  const { txid, outcome, damage, reason } = decision;
  if (damage) return new DamagedError(txid, outcome, damage, cause);
  if (outcome !== "committed") return new AbortedError(txid, reason ?? { code: "unknown", retry: false });
  return undefined;
}

/** Returns the result of a commit without damage, and throws for any other decision. */
export function resultOf<T>(decision: Decision, value: T): Result<T> {
  const error = errorOf(decision);
  if (error) throw error;
  const { txid, results = {}, owed = [], replayed = false } = decision;
  return { txid, value, results, owed, replayed };
}

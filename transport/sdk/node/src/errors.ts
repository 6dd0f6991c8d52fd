export interface AbortReason {
  /** For example "vote", "timeout" or "unavailable". */
  code: string;
  participant?: string;
  detail?: string;
  retry: boolean;
  /** What the participant returned with its no vote. It can hold secrets, so it is not enumerable and is not logged with the error. */
  values?: Values;
  /** Whether a participant with prepare_last may have been called. If so, do not run the work again automatically. */
  noRerun?: boolean;
}

/** The fields that a participant's registration selects from a rejection, such as the message of a declined payment. */
export type Values = Record<string, unknown>;

/** The base class of this library's errors. Errors of your code and your ORM are rethrown unchanged. */
export class DecreeError extends Error {
  constructor(message: string, readonly txid?: string, options?: { cause?: unknown }) {
    super(message, options);
    this.name = new.target.name;
  }
}

/** The transaction was aborted and changed nothing. `reason.retry` says whether another attempt can succeed. */
export class AbortedError extends DecreeError {
  constructor(txid: string, readonly reason: AbortReason, options?: { cause?: unknown }) {
    const by = reason.participant ? ` by ${reason.participant}` : "";
    const note = reason.noRerun ? "; it is not run again automatically, because it may already have called a participant that has prepare_last" : "";
    super(`${txid ? `transaction ${txid}` : "the transaction"} was aborted${by}: ${reason.detail || reason.code}${note}`, txid, options);
  }
}

/** The transaction may or may not have committed. Repeat it with the same key to find out. */
export class UnknownError extends DecreeError {
  constructor(txid: string | undefined, cause: Error) {
    super(`the outcome of ${txid ? `transaction ${txid}` : "the transaction"} is unknown: ${cause.message}`, txid, { cause });
  }
}

/** A participant did not carry out the decision. Do not retry; give the txid to an operator. */
export class DamagedError extends DecreeError {
  constructor(txid: string, readonly outcome: "committed" | "aborted", readonly damage: string, cause?: unknown) {
    super(`transaction ${txid} was ${outcome} with damage (${damage}); an operator must repair it`, txid, { cause });
  }
}

/** The cluster rejected a request. `reason` is a stable name such as UNKNOWN_PARTICIPANT. */
export class RejectedError extends DecreeError {
  /** The values of an early prepare's no vote, which the library moves to an AbortedError. */
  declare readonly values?: Values;

  constructor(readonly reason: string, message: string, txid?: string) {
    super(message, txid);
  }
}

/** No node could serve a request in time. This call has not committed anything. */
export class UnavailableError extends DecreeError {
  constructor(txid: string | undefined, cause: Error) {
    super(`no node could serve the request: ${cause.message}`, txid, { cause });
  }

  /** Whether the last response was BUSY, which means that decree is running but has no capacity left. */
  get busy(): boolean {
    return isRejection(this.cause, "BUSY");
  }
}

/** The library was used in a way that cannot be atomic, such as inside an open ORM transaction. */
export class RefusedError extends DecreeError {}

// A minifier renames classes, but not the keys of an object.
for (const [value, type] of Object.entries({ DecreeError, AbortedError, UnknownError, DamagedError, RejectedError, UnavailableError, RefusedError })) {
  Object.defineProperty(type, "name", { value });
}

/** Reports whether the cluster rejected a request for one of these reasons. */
export function isRejection(error: unknown, ...reasons: string[]): error is RejectedError {
  return error instanceof RejectedError && reasons.includes(error.reason);
}

/** Returns the reason to record for an abort that decree itself has caused by refusing a call. A rejection's message can quote the payload. */
export function refusalOf(error: unknown): string | undefined {
  if (error instanceof RejectedError) return `decree rejected a call with ${error.reason}`;
  return error instanceof AbortedError && error.reason.code === "refused" ? `decree refused a call: ${error.reason.detail}` : undefined;
}

/** Sets target.values, if there are any, as a property that console.log and JSON.stringify skip. */
export function withValues<T extends object>(target: T, values?: Values): T {
  return values ? Object.defineProperty(target, "values", { value: values, configurable: true }) : target;
}

/** TypeORM, Sequelize and Drizzle wrap whatever the connection throws, and mysql2 copies it. This undoes that for the library's own errors. */
export function unwrap(error: unknown, failure?: Error): unknown {
  const { driverError, original, params, cause } = (error ?? {}) as Record<string, unknown>;
  const wrapped = (driverError ?? original ?? (params && cause) ?? error) as Error | undefined;
  if (failure instanceof RefusedError && wrapped?.message === failure.message) return failure;
  return wrapped instanceof DecreeError ? wrapped : error;
}

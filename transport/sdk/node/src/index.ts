export { knex, pg, prisma } from "./adapters.js";
export type { Database } from "./adapters.js";
export { Client } from "./client.js";
export type { Handles, JoinOptions, ReadOptions, ReadResult, SubmitOptions, TransactionOptions } from "./client.js";
export type { ClientOptions } from "./connection.js";
export { AbortedError, DamagedError, DecreeError, RefusedError, RejectedError, UnavailableError, UnknownError } from "./errors.js";
export type { AbortReason, KeyOutcome, Result } from "./outcome.js";
export { HEADER } from "./transaction.js";
export type { Transaction } from "./transaction.js";

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { watchLoadedDrivers } from "./adapters/driver.js";
import { admitTransaction, type Transaction } from "./ambient.js";
import { busyCause } from "./busy.js";
import { backoffMs, Connection, type Transport } from "./connection.js";
import type { Database } from "./database.js";
import { DamagedError, isRejection, RejectedError, UnavailableError, UnknownError, withValues } from "./errors.js";
import { type Labels, labelTexts } from "./labels.js";
import { type BlockSettings, checkKey, type ClientOptions, duration, type JoinOptions, settingsOf, type TransactionOptions } from "./options.js";
import { type Decision, errorOf, type KeyOutcome, type Result, resultOf } from "./outcome.js";
import { Protocol } from "./protocol.js";
import { isRetryable } from "./retry.js";
import { simulatedBlock } from "./simulated-databases.js";
import { activeSimulation } from "./simulation.js";
import { storable } from "./stored-value.js";
import { Templates } from "./templates.js";
import { Attempt } from "./transaction.js";

export interface SubmitOptions {
  /** The idempotency key. Without one, a random key covers only the retries of this call. */
  key?: string;
  /** The transaction aborts if it is not decided in this time. The default is 15,000. */
  timeoutMs?: number;
  /** How often the transaction may run if it aborts for a temporary reason. The default is 3. */
  attempts?: number;
  /** Labels by which the transaction can be found. They are not part of the key's content. */
  labels?: Labels;
}

export interface ReadOptions {
  /** How long each attempt may take. The default is 15,000. */
  timeoutMs?: number;
}

/** The result of a consistent read. */
export interface ReadResult<R = Record<string, unknown>> {
  /** The read saw exactly the transactions that decree committed up to this position in its log. */
  position: number;
  /** What each branch returned, by participant. */
  results: R;
  /** Up to 20 txids with unresolved damage, or "hidden" for those of others. The read may have seen them in part. */
  damaged: string[];
}

/** The argument of your function: each ORM's own transaction object, and tx. */
export type Handles<O> = {
  [K in keyof O as O[K] extends Database ? K : never]: O[K] extends Database<infer H> ? H : never;
} & { tx: Transaction };

type Work<O, T> = (handles: Handles<O>) => T | Promise<T>;

/** How an attempt ended. A replay has no attempt, and neither has a failure to begin. */
type Ending<T> = { attempt?: Attempt } & ({ result: Result<T> } | { result?: undefined; error: unknown });

const HEADER_VALUE = /^([0-9a-f-]{36})\.([\w-]{16,64})$/i;

/** A client for one cluster. Create one for the whole process; concurrent calls are safe. */
export class Client {
  readonly #options: ClientOptions;
  #cluster?: Connection;
  readonly #templates = new Templates();

  constructor(options: ClientOptions = {}) {
    this.#options = options;
    // A test may import a module that creates a client, and only then start a simulation or a cluster.
    if (options.endpoints || process.env.DECREE_ENDPOINTS) this.#cluster = new Connection(options);
  }

  get #connection(): Transport {
    return activeSimulation()?.connect() ?? (this.#cluster ??= new Connection(this.#options));
  }

  /** Returns the connection and the settings for all attempts of a block. */
  #connectBlock(options: TransactionOptions, joined: boolean): [Transport, BlockSettings] {
    const [simulation, settings] = [activeSimulation(), settingsOf(options, joined)];
    return simulation ? simulatedBlock(simulation, settings) : [this.#connection, settings];
  }

  /** Runs a one-shot transaction, given a payload for each participant. Throws unless it commits without damage. */
  async submit(payloads: Record<string, unknown>, options: SubmitOptions = {}): Promise<Result> {
    const { key = randomUUID(), timeoutMs = 15_000, attempts = 3 } = options;
    const request = { key: checkKey(key), branches: branchesOf(payloads), timeout: duration(timeoutMs), labels: labelTexts(options.labels) };
    const connection = this.#connection;
    await admitTransaction();
    for (let attempt = 1; ; attempt++) {
      const decision = await connection.post<Decision>("", request, { commits: true, extraMs: timeoutMs });
      const again = decision.reason?.retry && !decision.damage && attempt < attempts;
      if (!again) return resultOf(decision, undefined);
      await sleep(backoffMs(attempt));
    }
  }

  /**
   * Aborts the request with this key, even if it has not reached the cluster yet. If this returns, nothing has committed
   * with the key, and nothing will while the key is retained. If the key has committed, it throws RejectedError with the
   * reason TRANSACTION_COMMITTED.
   */
  async abortKey(key: string, options: { reason?: string } = {}): Promise<void> {
    const { outcome } = await this.#askAboutKey(":abort", key, { reason: options.reason });
    if (outcome !== "aborted") throw new UnknownError(undefined, new Error(`the response to an abort says "${outcome}"`));
  }

  /** Returns the outcome of the request with this key. If nothing has committed or is in progress, it aborts the key first. */
  inquireKey<T = unknown>(key: string): Promise<KeyOutcome<T>> {
    return this.#askAboutKey(":inquire", key, {});
  }

  async #askAboutKey<T>(verb: string, key: string, request: object): Promise<KeyOutcome<T>> {
    let answer: Decision | { outcome: "undecided" };
    try {
      answer = await this.#connection.post(verb, { ...request, key: checkKey(key ?? "") });
    } catch (error) {
      const unknown = error instanceof UnavailableError || isRejection(error, "KEYS_LOST", "TXID_LOST");
      throw unknown ? new UnknownError(undefined, error) : error;
    }
    if (answer.outcome !== "committed" && answer.outcome !== "aborted") return { outcome: "undecided" };
    if (answer.outcome === "aborted" && !answer.damage) return withValues({ outcome: "aborted" }, answer.reason?.values);
    return { outcome: "committed", result: resultOf(answer, answer.value as T) };
  }

  /**
   * Runs a payload of queries for each SQL participant, in snapshots that agree with each other. Temporary failures
   * are retried for timeoutMs plus patienceMs, and then throw UnavailableError. Other failures throw RejectedError.
   */
  async read<R = Record<string, unknown>>(payloads: Record<string, unknown>, options: ReadOptions = {}): Promise<ReadResult<R>> {
    const { timeoutMs = 15_000 } = options;
    const request = { branches: branchesOf(payloads), timeout: duration(timeoutMs) };
    const call = { extraMs: timeoutMs, workMs: timeoutMs };
    const response = await this.#connection.send<{ position: number; results?: R; damaged?: string[] }>("/v1/reads", request, call);
    return { position: response.position, results: response.results ?? ({} as R), damaged: response.damaged ?? [] };
  }

  /** Runs work in a transaction on each database, commits all or none of them, and returns what work returned. */
  async transaction<O extends TransactionOptions, T>(options: O, work: Work<O, T>): Promise<T> {
    const ending = await this.#run(options, work);
    return ending.result ? ending.result.value : valueAfterAbort<T>(ending.error, ending.attempt);
  }

  /** Like transaction, but also returns the txid, the results, and whether the commit was replayed or is still owed. After tx.abort(), it throws AbortedError. */
  async transactionWithResult<O extends TransactionOptions, T>(options: O, work: Work<O, T>): Promise<Result<T>> {
    const ending = await this.#run(options, work);
    if (!ending.result) throw ending.error;
    return ending.result;
  }

  async #run<O extends TransactionOptions, T>(options: O, work: Work<O, T>): Promise<Ending<T>> {
    const [connection, settings] = this.#connectBlock(options, false);
    await admitTransaction();
    watchLoadedDrivers();
    for (let count = 1; ; count++) {
      const ending = await this.#runOnce(connection, settings, work).catch((error: unknown): Ending<T> => ({ error }));
      if (ending.result) {
        await ending.attempt?.afterCommit();
        return ending;
      }
      const { error, attempt } = ending;
      await attempt?.afterRollback(error);
      if (count >= settings.attempts || attempt?.requestedAbort || !isRetryable(error)) return ending;
      await sleep(busyCause(error)?.pauseMs(count - 1) ?? backoffMs(count));
    }
  }

  async #runOnce<O, T>(connection: Transport, settings: BlockSettings, work: Work<O, T>, wait = false): Promise<Ending<T>> {
    const protocol = new Protocol(connection, this.#templates, settings);
    wait ||= protocol.mustWait;
    const replay = await (wait ? protocol.begin() : protocol.beginWithoutWaiting());
    if (replay) return { result: resultOf(replay, replay.value as T) };

    const attempt = new Attempt(protocol, settings);
    let value: T, stored: unknown;
    try {
      await attempt.open();
      value = await attempt.run(work);
      if (settings.key !== undefined) stored = storable(value);
      await attempt.prepare();
    } catch (error) {
      const reported = attempt.withholdRerun(await attempt.fail(error));
      if (wait || !attempt.suspectsTemplate || reported instanceof DamagedError) return { error: reported, attempt };
      protocol.dropTemplate();
      await sleep(busyCause(protocol.beginError)?.pauseMs(0) ?? 0);
      return this.#runOnce(connection, settings, work, true);
    }
    let decision: Decision;
    try {
      decision = await attempt.commit(stored);
    } catch (error) {
      return { error: attempt.withholdRerun(error), attempt };
    }
    const error = errorOf(decision);
    return error ? { error, attempt } : { result: { ...resultOf(decision, value), replayed: false }, attempt };
  }

  /**
   * Runs work as part of another service's transaction, given the Decree-Transaction header of its request.
   * When this returns, the work is prepared but not committed: the other service decides later.
   */
  async join<O extends JoinOptions, T>(header: string | string[] | null | undefined, options: O, work: Work<O, T>): Promise<T> {
    const [connection, settings] = this.#connectBlock(options, true);
    const [, txid, secret] = HEADER_VALUE.exec(String(header)) ?? [];
    if (!txid || !secret) throw new RejectedError("INVALID_REQUEST", "the Decree-Transaction header is missing or malformed");
    await admitTransaction(txid);
    watchLoadedDrivers();

    const protocol = new Protocol(connection, this.#templates, settings);
    protocol.join(txid, secret);
    const attempt = new Attempt(protocol, settings);
    try {
      for (const [participant] of settings.databases) {
        protocol.branches.push(await protocol.enlist({ branch: { participant }, external: true, ...settings.branchOptions }));
      }
      await attempt.open();
      const value = await attempt.run(work);
      await attempt.prepare();
      await attempt.close();
      return value;
    } catch (error) {
      const reported = await attempt.fail(error);
      await attempt.afterRollback(reported);
      return valueAfterAbort<T>(reported, attempt);
    }
  }

  /** Closes the connections to the cluster. Idle connections do not keep the process alive, so this is optional. */
  close(): void {
    this.#cluster?.close();
  }
}

/** Returns the function's value if the attempt failed only because of tx.abort(), and throws the error otherwise. */
function valueAfterAbort<T>(error: unknown, attempt?: Attempt): T {
  if (!attempt?.requestedAbort || error !== attempt.requestedAbort.error) throw error;
  return attempt.requestedAbort.value as T;
}

function branchesOf(payloads: Record<string, unknown>): { participant: string; json: unknown }[] {
  return Object.entries(payloads).map(([participant, json]) => ({ participant, json }));
}

// A substitute for the cluster in an application's tests. It answers the library's calls as a node would, but gives no atomicity.
import { randomUUID } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { withoutRedirection } from "./ambient.js";
import type { Transport } from "./connection.js";
import { AbortedError, type AbortReason, RefusedError, RejectedError, type Values, withValues } from "./errors.js";
import type { LabelTexts } from "./labels.js";
import type { Decision } from "./outcome.js";
import type { BranchSQL } from "./templates.js";

/** Stands in for a participant. It gets the JSON form of a payload, and returns the result or calls decline(). It may be async. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- Only the test knows the type of its payloads.
export type Stub = (payload: any) => unknown;

export interface SimulationOptions {
  /** With false, blocks open no connection. An adapter then accepts a mock, and hands it to the function. */
  databases?: boolean;
}

/** The participant and the JSON form of the payload of a tx.add, a tx.prepare or a submission's branch. */
export interface SimulatedBranch {
  participant: string;
  payload: unknown;
}

/** One attempt at a block or a submission. */
export interface SimulatedTransaction {
  txid: string;
  key?: string;
  labels: Record<string, string>;
  outcome: "undecided" | "committed" | "aborted";
  reason?: AbortReason;
  /** The branches that reached decree. Outside a joined block, those of tx.add do so at the commit. */
  branches: SimulatedBranch[];
}

/** Records what the clients would have sent to decree. */
export interface Simulation extends Disposable {
  /** The branches of the transactions that committed, in order. */
  readonly committed: SimulatedBranch[];
  /** Every transaction, in the order in which they began. A replay adds none. */
  readonly transactions: SimulatedTransaction[];
  /** Ends the simulation, as the end of a `using` declaration does. */
  stop(): void;
}

type Branch = { participant: string; json?: unknown };

/** The fields of all the API's requests. */
interface Request {
  key?: string;
  secret?: string;
  labels?: LabelTexts;
  external?: string[] | boolean;
  branch?: Branch;
  branches?: Branch[];
  prepare?: boolean;
  value?: unknown;
  reason?: string;
}

interface Entry {
  record: SimulatedTransaction;
  /** The branches whose stubs run at the commit. */
  pending: SimulatedBranch[];
  /** The databases and the prepared participants, which cannot get another branch. Any other may be a broker. */
  closed: Set<string>;
  results: Record<string, unknown>;
  submitted?: Branch[];
  decision?: Decision;
  decided: PromiseWithResolvers<Decision>;
}

// This does not follow the asynchronous context, so that it also applies to a server that the test has started.
const active: SimulatedCluster[] = [];

/**
 * Makes every Client in the process run its transactions without a cluster, until the simulation is stopped. The databases commit
 * and roll back on their own. A participant needs a stub only if its result is used, or to decline.
 */
export function simulate(stubs: Record<string, Stub> = {}, options: SimulationOptions = {}): Simulation {
  for (const [name, stub] of Object.entries(stubs)) {
    if (typeof stub !== "function") throw new TypeError(`the stub for "${name}" must be a function, such as (payload) => result; options are the second argument`);
  }
  for (const [name, value] of Object.entries(options)) {
    if (name !== "databases" || typeof (value ?? true) !== "boolean") throw new TypeError("the only option of simulate() is databases, which must be true or false");
  }
  const cluster = new SimulatedCluster(stubs, options.databases ?? true);
  active.push(cluster);
  const stop = () => void (active.includes(cluster) && active.splice(active.indexOf(cluster), 1));
  return { committed: cluster.committed, transactions: cluster.transactions, stop, [Symbol.dispose]: stop };
}

/** Makes a stub vote no. The application gets an AbortedError whose reason has these fields. */
export function decline(detail = "declined", options: { values?: Values; retry?: boolean } = {}): never {
  throw new AbortedError("", withValues({ code: "vote", detail, retry: options.retry ?? false }, options.values));
}

/** Returns the simulation that was started last and has not been stopped. */
export function activeSimulation(): SimulatedCluster | undefined {
  return active.at(-1);
}

export class SimulatedCluster {
  readonly committed: SimulatedBranch[] = [];
  readonly transactions: SimulatedTransaction[] = [];
  readonly #entries = new Map<string, Entry>();
  /** The latest attempt with each key. */
  readonly #keys = new Map<string, Entry>();
  /** The keys that abortKey or inquireKey has ruled out. */
  readonly #abortedKeys = new Map<string, Decision>();

  constructor(private readonly stubs: Record<string, Stub>, readonly hasDatabases: boolean) {}

  /** Returns a replacement for the client's connection, given the statements for each database of a block. */
  connect(statements = new Map<string, BranchSQL>()): Transport {
    return {
      isOpen: false, // Blocks then wait for :begin.
      recentlyBusy: false,
      post: async <T>(path: string, request: object | string) => copy(await this.#answer(path, parse(request), statements)) as T,
      send: async <T>(_: string, request: object | string) => copy(await this.#read(parse(request))) as T,
    };
  }

  async #answer(path: string, request: Request, statements: Map<string, BranchSQL>): Promise<unknown> {
    const [txid, verb] = path.replace(/^\//, "").split(":");
    const enlisted = (entry: Entry, participant: string) => ({ branch: entry.closed.add(participant).size, sql: statements.get(participant) });
    if (!verb) return this.#start(request, (entry) => this.#submit(entry, request));
    if (verb === "begin") {
      return this.#start(request, (entry) => {
        const branches = (request.external as string[]).map((name) => enlisted(entry, name));
        return { txid: entry.record.txid, join: `${entry.record.txid}.${request.secret}`, branches };
      });
    }
    if (!txid) return this.#settleKey(request.key!, verb === "abort", request.reason);

    // A test of a joined service can make up the header of its caller.
    const entry = this.#entries.get(txid) ?? this.#open(txid);
    if (!entry.decision) Object.assign(entry.record.labels, request.labels);
    if (verb === "commit") return entry.decision ?? this.#commit(entry, request);
    if (verb === "abort") return this.#abort(entry, request.reason);
    requireUndecided(entry);
    requireOpen(entry, request.branch!.participant);
    return request.external ? enlisted(entry, request.branch!.participant) : this.#enlist(entry, request.branch!, request.prepare);
  }

  /** Runs a new transaction unless its key is settled. It first waits for an undecided attempt with that key. */
  async #start(request: Request, run: (entry: Entry) => unknown): Promise<unknown> {
    const { key = "", labels, branches } = request;
    let earlier: Entry | undefined;
    while ((earlier = this.#keys.get(key)) && !earlier.decision) await earlier.decided.promise;
    if (this.#abortedKeys.has(key)) return this.#abortedKeys.get(key);
    if (earlier?.decision) {
      if (!isDeepStrictEqual(earlier.submitted, branches)) throw new RejectedError("KEY_REUSED", `the key "${key}" was used for another request`);
      // Any abort frees the key of a block, but only a retryable one frees that of a submission.
      const { outcome, reason } = earlier.decision;
      if (outcome === "committed" || (earlier.submitted && !reason?.retry)) return { ...earlier.decision, replayed: true };
    }
    const entry = this.#open(randomUUID());
    Object.assign(entry.record, key && { key }, labels && { labels });
    if (key) this.#keys.set(key, entry);
    return run(entry);
  }

  #open(txid: string): Entry {
    const record: SimulatedTransaction = { txid, labels: {}, outcome: "undecided", branches: [] };
    const entry: Entry = { record, pending: [], closed: new Set(), results: {}, decided: Promise.withResolvers() };
    this.transactions.push(record);
    this.#entries.set(txid, entry);
    return entry;
  }

  async #submit(entry: Entry, request: Request): Promise<Decision> {
    entry.submitted = copy(request.branches);
    try {
      return await this.#commit(entry, request);
    } catch (error) {
      this.#abort(entry, "a stub failed"); // Only a block sends :abort after an error.
      throw error;
    }
  }

  async #enlist(entry: Entry, { participant, json }: Branch, prepare?: boolean): Promise<object> {
    if (!prepare) return (entry.pending.push(add(entry, { participant, json })), {});
    this.#requireStub(participant, "tx.prepare");
    entry.closed.add(participant);
    await this.#vote(entry, add(entry, { participant, json }));
    requireUndecided(entry);
    return { result: entry.results[participant] };
  }

  async #commit(entry: Entry, { branches = [], value }: Request): Promise<Decision> {
    for (const branch of branches) {
      requireOpen(entry, branch.participant);
      entry.pending.push(add(entry, branch));
    }
    for (const branch of entry.pending) if (!entry.decision) await this.#vote(entry, branch);
    if (entry.decision) return entry.decision;
    this.committed.push(...entry.record.branches);
    return decide(entry, { outcome: "committed", value, results: entry.results });
  }

  /** Stores the stub's result, or aborts if it declines. Its other errors reach the test. */
  async #vote(entry: Entry, { participant, payload }: SimulatedBranch): Promise<void> {
    try {
      const result = await this.#call(participant, payload);
      if (result !== undefined) entry.results[participant] = result;
    } catch (error) {
      if (!(error instanceof AbortedError)) throw error;
      decide(entry, { outcome: "aborted", reason: { ...error.reason, values: error.reason.values, participant } });
    }
  }

  /** A participant is another process, so its stub runs outside the block and gets its own copy of the payload. */
  async #call(participant: string, payload: unknown): Promise<unknown> {
    if (!Object.hasOwn(this.stubs, participant)) return undefined;
    return copy(await withoutRedirection(() => this.stubs[participant]!(copy(payload))));
  }

  #requireStub(participant: string, call: string): void {
    if (Object.hasOwn(this.stubs, participant)) return;
    const example = `simulate({ ${JSON.stringify(participant)}: (payload) => result })`;
    throw new RefusedError(`${call} has no result for participant "${participant}", because this test does not call decree; provide one with ${example}`);
  }

  #abort(entry: Entry, detail?: string): Decision {
    return decide(entry, { outcome: "aborted", reason: { code: "client", detail, retry: false } });
  }

  /** Answers abortKey and inquireKey. */
  #settleKey(key: string, abort: boolean, detail = "the key was aborted"): Decision | { outcome: "undecided" } {
    const entry = this.#keys.get(key);
    if (entry && !entry.decision && !abort) return { outcome: "undecided" };
    const decision = entry ? this.#abort(entry, detail) : undefined;
    if (decision?.outcome === "committed") {
      if (abort) throw new RejectedError("TRANSACTION_COMMITTED", `the key "${key}" has committed`, decision.txid);
      return decision;
    }
    const aborted: Decision = { txid: decision?.txid ?? "", outcome: "aborted", reason: { code: "client", detail, retry: false } };
    if (!this.#abortedKeys.has(key)) this.#abortedKeys.set(key, aborted);
    return decision ?? aborted;
  }

  async #read({ branches = [] }: Request): Promise<object> {
    const results: Record<string, unknown> = {};
    for (const { participant, json } of branches) {
      this.#requireStub(participant, "read");
      results[participant] = await this.#call(participant, json);
    }
    return { position: this.transactions.filter(({ outcome }) => outcome === "committed").length, results };
  }
}

/** Records the decision, unless there is one already, and returns the one that stands. */
function decide(entry: Entry, decision: Omit<Decision, "txid">): Decision {
  if (entry.decision) return entry.decision;
  entry.decision = { txid: entry.record.txid, ...decision };
  Object.assign(entry.record, copy({ outcome: decision.outcome, reason: decision.reason }));
  entry.decided.resolve(entry.decision);
  return entry.decision;
}

function add({ record }: Entry, { participant, json }: Branch): SimulatedBranch {
  const branch = { participant, payload: json };
  record.branches.push(branch);
  return branch;
}

function requireUndecided({ record: { txid, outcome } }: Entry): void {
  if (outcome !== "undecided") throw new RejectedError(`TRANSACTION_${outcome.toUpperCase()}`, `the transaction has ${outcome}`, txid);
}

function requireOpen({ closed, record }: Entry, participant: string): void {
  if (closed.has(participant)) throw new RejectedError("DUPLICATE_BRANCH", `participant "${participant}" already has a branch`, record.txid);
}

function parse(request: object | string): Request {
  return typeof request === "string" ? (JSON.parse(request) as Request) : copy(request);
}

/** Returns what would arrive over the network. */
function copy<T>(value: T): T {
  return value === undefined ? value : (JSON.parse(JSON.stringify(value)) as T);
}

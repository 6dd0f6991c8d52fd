import { Block, noteStatement, type Transaction } from "./ambient.js";
import { Branch } from "./branch.js";
import { busyCause } from "./busy.js";
import { CONCLUSIVE } from "./connection.js";
import type { BlockContext } from "./database.js";
import { AbortedError, isRejection, refusalOf, RefusedError, type RejectedError, UnknownError, unwrap, withValues } from "./errors.js";
import { type BlockSettings, LONGEST_TIMER_MS } from "./options.js";
import { type Decision, errorOf, reasonOf } from "./outcome.js";
import { noteSavepoint, refusePartialWrites } from "./partial-writes.js";
import type { Protocol } from "./protocol.js";
import { isRetryable } from "./retry.js";
import { closesAllCursors, endsTransaction } from "./sql.js";

/** The HTTP header that carries a transaction to another service. It is in lower case, as in Node's request.headers. */
export const HEADER = "decree-transaction";

// The library rolls back this long after decree's timeout. That is before decree terminates the
// connection, two seconds after the abort, which would cost Prisma 6 a slot in its pool.
const GRACE_MS = 1000;
// A reason is shortened and made valid UTF-8, so that it cannot make :abort fail.
const MAX_REASON_BYTES = 256;
// Jest's fake timers replace this method, and a block would then never end.
const nextTick = process.nextTick.bind(process);

/** One attempt at a transaction in this process, which either began it or joined it with a secret. */
export class Attempt {
  /** Whether the attempt failed before the function ran, because of a refusal or perhaps an outdated template. */
  suspectsTemplate = false;
  /** Set by tx.abort(). The attempt fails with this error once the function has returned the value. */
  requestedAbort?: { error: AbortedError; value?: unknown };

  readonly #block: Block;
  readonly #branches: Branch[] = [];
  readonly #calls: Promise<unknown>[] = [];
  /** The JSON of the branches that :commit carries. */
  readonly #added: string[] = [];
  #phase: "opening" | "running" | "ended" | "preparing" | "committing" = "opening";
  /** The first error that rules out a commit, whatever the function does. */
  #failure?: Error;
  readonly #failAndThrow = (error: unknown): never => {
    this.#failure ??= asError(error);
    throw error;
  };
  #timer?: NodeJS.Timeout;
  /** Whether the function has prepared a branch early, or has read the header with which another service can. */
  #mayHavePrepared = false;

  constructor(
    private readonly protocol: Protocol,
    private readonly settings: BlockSettings,
  ) {
    this.#block = new Block(settings, this.#failAndThrow);
    this.#failure = protocol.beginError;
    protocol.onBeginError = (error) => this.#cancel(error);
  }

  /** Takes the connections and begins the branches, in the order of their names. */
  async open(): Promise<void> {
    const { txid, joined, branches } = this.protocol;
    const limitMs = Math.min(this.settings.timeoutMs + GRACE_MS, LONGEST_TIMER_MS);
    for (const [i, [name, database]] of this.settings.databases.entries()) {
      const sql = branches[i]?.sql;
      if (sql?.dialect !== database.dialect) {
        this.suspectsTemplate = true;
        const registered = sql?.dialect ? `a ${sql.dialect} database` : "something other than a SQL database";
        throw new RefusedError(`participant "${name}" is registered as ${registered}, but its adapter is for ${database.dialect}`, txid);
      }
      this.#branches.push(new Branch(name, database, sql, txid, this.#context(i, sql.dialect, limitMs)));
    }
    // A joined block does not know the transaction's timeout, so it only replaces the limit of an ORM that has one.
    if (this.#branches.some(({ database }) => !joined || database.managed)) {
      const expire = () => this.#cancel(new AbortedError(txid, { code: "timeout", detail: "the transaction has timed out", retry: true }));
      this.#timer = setTimeout(expire, limitMs).unref();
    }

    let earlier: Promise<void> | undefined;
    const firstManaged = this.#branches.findIndex(({ database }) => database.managed);
    await allOrFirstError(this.#branches.map(async (branch, i) => {
      // A managed session arrives only after its BEGIN, so waiting for one before asking for the next would add a round trip.
      const { managed, dialect } = branch.database;
      const connected = branch.connect(earlier, managed && i > firstManaged);
      const begun = connected.then(() => branch.begin().catch((error: unknown) => {
        this.suspectsTemplate = true;
        throw this.#failure ?? error;
      }));
      // A pooler assigns the server's connection only at BEGIN, so the next branch has to wait for the response.
      earlier = dialect === "postgres" && !managed ? begun : connected;
      await begun;
    }));
  }

  /** Runs the application's function and waits for the calls that it made on tx. */
  async run<H, T>(work: (handles: H) => T | Promise<T>): Promise<T> {
    if (this.#failure) throw this.#failure;
    const checkRunning = () => {
      if (this.#phase !== "running") throw this.#tooLate();
    };
    const call = <R>(participant: string, json: unknown, prepare?: true): Promise<R> => {
      checkRunning();
      const response = this.#enlist(participant, json, prepare);
      response.catch(() => {}); // The failure is reported below if the application does not await it.
      this.#calls.push(response);
      return response as Promise<R>;
    };
    const shareHeader = () => {
      this.#mayHavePrepared = true;
      return this.protocol.header;
    };
    const tx: Transaction = {
      txid: this.protocol.txid,
      get header() {
        return shareHeader();
      },
      add: (participant, json) => call(participant, json),
      prepare: (participant, json) => call(participant, json, true),
      label: (labels) => {
        checkRunning();
        this.protocol.label(labels);
      },
      abort: (reason) => {
        checkRunning();
        const detail = reason ? String(reason) : "the application called abort()";
        this.requestedAbort ??= { error: new AbortedError(tx.txid, { code: "client", detail, retry: false }) };
      },
    };
    const handles = Object.defineProperty({}, "tx", { enumerable: true, get: () => (this.#block.onAmbientUse(), tx) });
    for (const { name, session } of this.#branches) {
      const handle = session.unwrapped ? session.handle : guard(session.handle, checkRunning);
      Object.defineProperty(handles, name, { enumerable: true, get: () => (this.#block.onHandleTaken(), handle) });
    }
    let value!: T;
    const stopIfAborted = async () => {
      if (!this.requestedAbort) return;
      this.requestedAbort.value = value;
      await Promise.allSettled(this.#calls);
      throw this.requestedAbort.error;
    };
    const runWork = async () => {
      if (work.length === 0) this.#block.onAmbientUse();
      value = await work(handles as H);
      // A query that was started but not awaited takes a few microtasks to pass through its ORM.
      await new Promise((resolve) => nextTick(resolve));
      await stopIfAborted();
    };
    const runInORMs = this.#branches.reduceRight((inner, branch) => () => branch.around(inner), runWork);
    try {
      this.#phase = "running";
      await this.#block.run(tx, this.#branches.flatMap(({ session }) => session.redirection ?? []), runInORMs);
    } catch (error) {
      // After a refusal, the function may have failed only because its connections were taken away.
      throw busyCause(this.#failure) && !this.requestedAbort ? this.#failure : unwrap(error, this.#failure);
    } finally {
      this.#phase = "ended";
    }
    await stopIfAborted(); // A before-commit hook can abort too.
    await Promise.all(this.#calls);
    for (const { block } of this.#branches) refusePartialWrites(block);
    return value;
  }

  async prepare(): Promise<void> {
    if (this.#failure) throw this.#failure;
    this.#phase = "preparing";
    clearTimeout(this.#timer);
    await allOrFirstError(this.#branches.map((branch) => branch.prepare()));
    if (this.#failure) throw this.#failure as Error;
  }

  /** Asks for the commit, and ends the ORM's transactions only afterwards, so that their hooks follow the decision. */
  async commit(value: unknown): Promise<Decision> {
    this.#phase = "committing";
    // The empty COMMIT of a managed session overlaps with the call, and nothing waits for it.
    const closeManaged = () => {
      for (const branch of this.#branches) if (branch.database.managed) void branch.close();
    };
    let decision: Decision;
    try {
      decision = await this.protocol.commit(value, this.#added, closeManaged);
    } catch (error) {
      throw await this.#failCommit(error);
    }
    this.protocol.end();
    closeManaged();
    const failure = errorOf(decision);
    this.#block.onOutcome(!failure);
    await Promise.all(this.#branches.filter(({ database }) => !database.managed).map((branch) => branch.close(failure)));
    return decision;
  }

  /** Runs the hooks of every database, even if those of one fail. */
  afterCommit(): Promise<void> {
    return allOrFirstError(this.#branches.map((branch) => branch.afterCommit()));
  }

  async afterRollback(error: unknown): Promise<void> {
    await Promise.all(this.#branches.map((branch) => branch.afterRollback(asError(error))));
  }

  /** Rolls back and aborts a transaction that this process cannot have committed, and returns the error to throw. */
  async fail(error: unknown): Promise<unknown> {
    const { txid, joined, beginError } = this.protocol;
    const failure = asError(error);
    const inLibrary = this.#phase === "opening" || this.#phase === "preparing";
    // The error's message is not sent, because it can contain the application's data.
    const reason = refusalOf(failure) ?? `${inLibrary ? `${this.#phase} a ${joined ? "joined " : ""}branch` : "the application"} failed with ${failure.name}`;
    const requested = this.requestedAbort?.error.reason.detail;
    const decision = await this.#abort(failure, requested ? Buffer.from(requested).toString("utf8", 0, MAX_REASON_BYTES) : reason);
    await this.close(failure, !this.protocol.confirmed && decision?.outcome !== "committed");
    if (isRejection(error, "TRANSACTION_ABORTED")) return this.#explain(error, decision);
    // The calling service can still commit a joined branch that may be prepared, or a joined block that has no branch to withhold.
    const callerCanCommit = joined && (this.#phase === "preparing" || (error === this.requestedAbort?.error && this.#branches.length === 0));
    if (decision ? decision.outcome === "committed" : callerCanCommit) return new UnknownError(txid, failure);
    // After an abort by decree, the library's statements report only a closed connection or a used branch.
    const abortedEarlier = inLibrary && !beginError && decision?.reason && !decision.reason.detail?.includes(reason);
    if (abortedEarlier) this.suspectsTemplate = false;
    else if (beginError && this.#phase === "opening") this.suspectsTemplate = true;
    return decision && (decision.damage || abortedEarlier) ? errorOf(decision, error) : error;
  }

  /** Replaces a retryable error with a permanent one if the block must not run again. Only decree's abort can rule that out. */
  withholdRerun(error: unknown): unknown {
    const { txid, aborted } = this.protocol;
    const unconfirmed = { code: "client", detail: "decree did not confirm the abort", retry: false, noRerun: this.#mayHavePrepared };
    const reason = aborted ? reasonOf(aborted) : unconfirmed;
    return reason.noRerun && isRetryable(error) ? new AbortedError(txid, reason, { cause: error }) : error;
  }

  /** Ends the ORM's transactions. With discard, it also rolls back the branches that are prepared. */
  async close(failure?: Error, discard = false): Promise<void> {
    this.#block.onOutcome(false); // A joined block never learns of a commit.
    clearTimeout(this.#timer);
    await Promise.all(this.#branches.map((branch) => branch.close(failure, discard)));
    this.protocol.end();
  }

  /** The rejection of a repeated :commit does not prove that the first one failed, but a confirmed abort does. */
  async #failCommit(thrown: unknown): Promise<unknown> {
    const error = isRejection(thrown, "SEALED", "TRANSACTION_COMMITTED") ? new UnknownError(this.protocol.txid, thrown) : thrown;
    if (!(error instanceof UnknownError)) return this.fail(error);
    const cause = this.protocol.translate(asError(error.cause));
    const rejected = isRejection(error.cause, "TEMPLATE_STALE", ...CONCLUSIVE);
    const decision = rejected ? await this.#abort(error, "the commit was rejected") : undefined;
    const aborted = decision?.outcome === "aborted";
    await this.close(error, aborted && !this.protocol.confirmed);
    if (decision?.damage) return errorOf(decision, cause);
    return aborted ? cause : error;
  }

  /** Rolls back first, because delivery would wait for the locks. A branch that may have to be discarded keeps its connection. */
  async #abort(failure: Error, reason: string): Promise<Decision | undefined> {
    // A managed session cannot stay, because its empty transaction holds a pooler's connection while an earlier branch may wait for one.
    const closing = this.#branches.filter(({ prepared, database }) => this.protocol.confirmed || !prepared || database.managed);
    await Promise.all(closing.map((branch) => branch.close(failure)));
    return this.protocol.abort(reason, "delivery");
  }

  async #enlist(participant: string, json: unknown, prepare?: true): Promise<unknown> {
    if (this.requestedAbort) throw new AbortedError(this.protocol.txid, this.requestedAbort.error.reason);
    if (this.#failure) throw this.#failure;
    const branch = { participant, json };
    if (!prepare && !this.protocol.joined) return void this.#added.push(JSON.stringify(branch));
    if (prepare) this.#mayHavePrepared = true;
    try {
      const { result } = await this.protocol.enlist<{ result?: unknown }>({ branch, prepare });
      return prepare && result;
    } catch (error) {
      if (!isRejection(error, "TRANSACTION_ABORTED")) throw error;
      // Delivery of the abort could wait for the locks that this process still holds.
      throw this.#explain(error, await this.protocol.abort("the transaction was already aborted", "decision"));
    }
  }

  #context(index: number, dialect: string, limitMs: number): BlockContext {
    const check = (sql?: string) => {
      if (this.#failure) throw this.#failure;
      if (this.#phase !== "opening" && this.#phase !== "running") throw this.#tooLate();
      if (sql && endsTransaction(dialect, sql)) {
        this.#failAndThrow(new RefusedError("do not send COMMIT or ROLLBACK in this transaction; return to commit it, or throw to abort it", this.protocol.txid));
      }
      if (sql && closesAllCursors(dialect, sql)) this.#branches[index]!.closedCursors = true;
      if (sql) this.#block.onStatement(dialect, sql);
      if (sql !== undefined) noteStatement(block, sql);
      if (sql) noteSavepoint(block, sql);
    };
    const { txid, joined } = this.protocol;
    const { ambient, branchOptions: { isolation } } = this.settings;
    const block = { txid, limitMs, isolation, joined, ambient, redirecting: () => this.#block.redirecting, check, fail: this.#failAndThrow };
    return block;
  }

  /** Frees the locks without waiting for the function, which may hang while decree does not know the transaction. */
  #cancel(error: Error): void {
    this.#failure ??= error;
    if (this.#phase !== "preparing" && this.#phase !== "committing") void this.close(error);
  }

  #tooLate(): Error {
    const advice = "await every call that it makes, or start background work with outsideTransaction()";
    return new RefusedError(`the transaction's function has ended; ${advice}`, this.protocol.txid);
  }

  /** Adds the reason for an abort, which a TRANSACTION_ABORTED error does not include. */
  #explain(error: RejectedError, decision?: Decision): Error {
    const explained = (decision && errorOf(decision)) ?? new AbortedError(this.protocol.txid, { code: "unknown", detail: error.message, retry: false });
    if (explained instanceof AbortedError) withValues(explained.reason, error.values); // A joined service does not get them from :abort.
    return explained;
  }
}

/**
 * Returns the ORM's object with a check before each use. Code can keep running after the function has
 * ended, for example in a Promise.all that failed, and by then the connection may belong to someone else.
 */
function guard<H extends object>(handle: H, check: () => void): H {
  const apply = (target: object, _: unknown, args: unknown[]): unknown => {
    check();
    return Reflect.apply(target as () => unknown, handle, args);
  };
  return new Proxy<H>(handle, {
    apply,
    get(_, name) {
      const member: unknown = Reflect.get(handle, name);
      if (typeof member !== "string") check(); // An after-commit hook may log an ID.
      return typeof member === "function" ? new Proxy(member, { apply }) : member;
    },
  });
}

function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error("the transaction failed", { cause: error });
}

/** Unlike Promise.all, this waits for every promise, so that no statement is still running during a rollback. */
async function allOrFirstError(promises: Promise<unknown>[]): Promise<void> {
  for (const result of await Promise.allSettled(promises)) {
    if (result.status === "rejected") throw result.reason;
  }
}

import { type Hold, holding, succeedsWithin, withoutRedirection } from "./ambient.js";
import type { BlockContext, Database, Session } from "./database.js";
import { type BranchSQL, filler } from "./templates.js";

// sql.prepare ends by opening an empty transaction for the ORM's COMMIT.
const EMPTY_TRANSACTION = /^(BEGIN|START TRANSACTION) READ ONLY$/;
// A connection that was taken out of order is held at most this long before the earlier ones have arrived.
const OUT_OF_ORDER_MS = 50;
// After that, the pools are evidently busy, and blocks keep to the order for this long.
const IN_ORDER_MS = 1000;
let inOrderUntil = 0;

/** Runs the library's statements for one database of a block. */
export class Branch {
  /** Whether the application has sent CLOSE ALL, so that the cursor which sql.prepare closes may be gone. */
  closedCursors = false;

  readonly #fill: (statement: string) => string;
  readonly #hold: Hold = { released: false };
  #session?: Session;
  /** The session in which the function ran. It stays here after it is closed, for its hooks. */
  #used?: Session;
  #state: "new" | "begun" | "preparing" | "prepared" = "new";
  /** Whether the library has to end a transaction on the connection. */
  #inTransaction = false;
  #begun?: Promise<void>;
  #closed?: Promise<void>;

  constructor(
    readonly name: string,
    readonly database: Database,
    private readonly sql: BranchSQL,
    txid: string,
    readonly block: BlockContext,
  ) {
    this.#fill = filler(sql, txid);
  }

  get prepared(): boolean {
    return this.#state === "prepared";
  }

  get session(): Session {
    return this.#session!;
  }

  /**
   * Takes a connection once the branches with earlier names have theirs, so that blocks cannot deadlock on their pools.
   * With eager set, it asks at once, and gives the connection back if the earlier ones do not arrive at about the same time.
   */
  async connect(earlier: Promise<unknown> | undefined, eager: boolean): Promise<void> {
    if (earlier && eager && performance.now() >= inOrderUntil) {
      const session = await this.#open();
      if (await succeedsWithin(earlier, OUT_OF_ORDER_MS)) {
        this.#session = session;
        return;
      }
      await quietly(() => session.close());
      await earlier;
      inOrderUntil = performance.now() + IN_ORDER_MS;
    }
    await earlier;
    this.#session = await this.#open();
  }

  #open(): Promise<Session> {
    return withoutRedirection(() => this.database.open(this.block));
  }

  begin(): Promise<void> {
    this.block.check();
    return (this.#begun = holding(this.#hold, () => this.#begin()));
  }

  async #begin(): Promise<void> {
    const { dialect, begin = [] } = this.sql;
    this.#state = "begun";
    this.#inTransaction = !this.database.managed;
    // On MySQL, sql.begin starts its own transaction.
    await this.#run(this.database.managed || dialect !== "postgres" ? begin : ["BEGIN", ...begin]);
  }

  /** Runs the application's function in the way that the ORM would. */
  around(work: () => Promise<void>): Promise<void> {
    this.#used = this.#session;
    return this.#used?.around ? this.#used.around(work) : work();
  }

  async afterCommit(): Promise<void> {
    await this.#used?.afterCommit?.();
  }

  async afterRollback(failure: Error): Promise<void> {
    await quietly(() => this.#used?.afterRollback?.(failure));
  }

  async prepare(): Promise<void> {
    const prepare = [...(this.sql.prepare ?? [])];
    if (this.closedCursors && prepare[0]?.startsWith("CLOSE ")) prepare[0] = "CLOSE ALL";
    const needsCommit = this.database.managed || !EMPTY_TRANSACTION.test(prepare.at(-1) ?? "");
    this.#state = "preparing";
    await this.#run(needsCommit ? prepare : prepare.slice(0, -1));
    this.#state = "prepared";
    this.#inTransaction &&= needsCommit;
  }

  /** Rolls back a branch that is not prepared, and frees the connection. It never fails, and can be repeated. */
  async close(failure?: Error, discard = false): Promise<void> {
    const session = this.#session;
    this.#session = undefined;
    discard &&= this.#state === "preparing" || this.#state === "prepared";
    if (session) this.#closed = this.#close(session, failure, discard);
    await this.#closed;
    // The session is already closed if it was managed, or if sql.prepare failed.
    if (discard && !session) await quietly(async () => this.#close(await this.#open(), failure, true));
  }

  async #close(session: Session, failure: Error | undefined, discard: boolean): Promise<void> {
    if (this.#state === "begun") await quietly(() => this.#begun);
    const unprepared = this.#state === "begun" || this.#state === "preparing";
    let dirty = false;
    for (const statement of [...((unprepared && this.sql.rollback) || []), ...((discard && this.sql.discard) || [])]) {
      // Some of these fail in every state, but the one that restores the session's settings must succeed.
      if (!(await quietly(() => session.execute(this.#fill(statement))))) dirty ||= statement.startsWith("SET ");
    }
    if (this.#inTransaction || (discard && !this.database.managed)) {
      if (!(await quietly(() => session.execute(failure ? "ROLLBACK" : "COMMIT")))) dirty = true;
    }
    this.#hold.released = true;
    await quietly(() => session.close(failure, dirty));
  }

  /** PostgreSQL takes several statements in one round trip and stops at the first error. MySQL drivers do not allow that. */
  async #run(statements: string[]): Promise<void> {
    for (const batch of this.sql.dialect === "postgres" ? [statements.join(";\n")] : statements) {
      if (!this.#session) throw new Error("the branch was rolled back");
      await this.#session.execute(this.#fill(batch));
    }
  }
}

/** Runs a step whose error cannot change the outcome, and reports whether it succeeded. */
async function quietly(step: () => unknown): Promise<boolean> {
  try {
    await step();
    return true;
  } catch {
    return false;
  }
}

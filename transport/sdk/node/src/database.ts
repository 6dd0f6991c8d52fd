// The adapters describe each ORM by the few members that they use. The library therefore imports
// no ORM, and each handle has the type that the application's version of the ORM gives it.

/** The SQL dialect of a database. It must be the driver with which the participant is registered. */
export type Dialect = "postgres" | "mysql";

export const ISOLATION_LEVELS = ["read committed", "repeatable read", "serializable"] as const;
export type Isolation = (typeof ISOLATION_LEVELS)[number];

/** What a block offers to an adapter. */
export interface BlockContext {
  readonly txid: string;
  /** How long the block may take, in milliseconds. It replaces any time limit that the ORM puts on a transaction. */
  readonly limitMs: number;
  /** The level that the application asked for. The library sets it. */
  readonly isolation?: Isolation;
  /** Whether the block joined another service's transaction. It then ends before the decision, so the adapter must refuse after-commit hooks. */
  readonly joined: boolean;
  /** Whether the block has `ambient: true`, so that the function's queries on the ORM's own objects must run in the branch too. */
  readonly ambient?: boolean;
  /** Whether such queries belong in the branch at this moment. Without the option, they do until the function takes a handle. */
  redirecting(): boolean;
  /**
   * Throws if a statement of the application must not run. The adapter must call it for every statement, and then give the
   * statement to the driver without awaiting anything. Nothing else keeps a late statement from committing alone.
   * The text may be omitted only if the ORM generated it and it cannot end the transaction.
   */
  check(sql?: string): void;
  /** Makes the transaction abort even if the application catches the error, and throws the error. */
  fail(error: unknown): never;
}

/** What a session does with the calls that its adapter intercepts. */
export interface Redirection {
  /** The ORM's object that identifies the database, such as its pool. */
  root: object;
  methods: Record<string, (...args: never[]) => unknown>;
  /** Whether the calling code has asked its ORM for a separate transaction. */
  suspended?(): boolean;
}

/** One connection, with the ORM's transaction object for it. */
export interface Session<H = object> {
  /** What the application's function receives. All of its statements must pass `check` and run on this connection. */
  handle: H;
  /** Whether the function gets the handle itself, whose identity hooks may compare, instead of a proxy that refuses any late use. */
  unwrapped?: boolean;
  /** How a built-in adapter takes part in an ambient block. Other adapters use `around`. */
  redirection?: Redirection;
  /**
   * Runs the library's SQL unchanged and without the check, after every statement that has passed the check. It must reject if
   * the SQL fails. On PostgreSQL the text can have several statements. Calls do not overlap.
   */
  execute(sql: string): Promise<unknown>;
  /**
   * Returns the connection to its pool, or closes it if `dirty` is set. `failure` is set unless the transaction has committed, a
   * joined block has prepared, or the session was not used. It is called once, possibly while the function is still running,
   * and its errors are ignored.
   */
  close(failure?: Error, dirty?: boolean): Promise<unknown> | void;
  /**
   * Surrounds the application's function, inside the branch. It must await `work` once and let its error propagate. This is the
   * place to set an ambient transaction before `work`, and to flush changes or run before-commit hooks after it.
   */
  around?(work: () => Promise<void>): Promise<void>;
  /**
   * Runs the ORM's after-commit hooks, once decree has confirmed the commit and the sessions are closed. It is never called
   * in a joined block. Its error reaches the application, and does not cause another attempt.
   */
  afterCommit?(): Promise<void>;
  /** Runs the ORM's rollback hooks, once the sessions are closed and the calls to decree have ended. Its errors are ignored. */
  afterRollback?(failure: Error): Promise<void>;
}

/** A database on which the application runs a branch. An adapter, such as pg(), is a function that returns one. */
export class Database<H = object> {
  readonly managed: boolean;
  readonly ambient: boolean;

  /**
   * @param open Takes a connection to the primary that is not in a transaction. If it fails, it must give the connection back.
   * The library may call it more than once for a block.
   * @param options.managed Whether the ORM sends BEGIN in `open`, and COMMIT or ROLLBACK in `close`, according to `failure`.
   * By default the library sends them, and the ORM must not. A managed session is closed before the decision.
   * @param options.ambient Whether a block may have `ambient: true`. The adapter must then redirect or refuse each write on the ORM's own objects.
   */
  constructor(
    readonly dialect: Dialect,
    readonly open: (block: BlockContext) => Promise<Session<H>>,
    options: { managed?: boolean; ambient?: boolean } = {},
  ) {
    this.managed = options.managed ?? false;
    this.ambient = options.ambient ?? false;
  }
}

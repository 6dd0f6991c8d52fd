// The adapters describe each ORM by the few members that they use. The library therefore imports
// no ORM, and each handle has the type that the application's version of the ORM gives it.

/** What a block offers to an adapter. */
export interface BlockContext {
  /** How long the block may take. */
  limitMs: number;
  /** Whether the block joined another service's transaction, and so ends before the decision. */
  joined: boolean;
  /**
   * Throws if a statement of the application must not run. The adapter calls it just before it sends each one, and
   * omits the text only if the ORM generates it. Nothing else keeps a late statement from committing alone.
   */
  check(sql?: string): void;
  /** Makes the transaction abort even if the application catches the error, and throws the error. */
  fail(error: unknown): never;
}

/** One connection, with the ORM's transaction object for it. */
export interface Session<H = object> {
  handle: H;
  /** Runs the library's SQL, after every statement that has passed the check. Calls do not overlap. */
  execute(sql: string): Promise<unknown>;
  /** Reports the commit or the failure to the ORM, and frees the connection. A dirty connection must not be reused. */
  close(failure?: Error, dirty?: boolean): Promise<unknown> | void;
}

/** A database on which the application runs a branch. Create one with pg(), knex() or prisma(). */
export class Database<H = object> {
  constructor(
    readonly dialect: string,
    readonly open: (block: BlockContext) => Promise<Session<H>>,
    /**
     * Whether the ORM sends BEGIN in open, and COMMIT or ROLLBACK in close. Otherwise the library sends them.
     * A managed session is closed before the decision, so it cannot have after-commit hooks.
     */
    readonly managed = false,
  ) {}
}

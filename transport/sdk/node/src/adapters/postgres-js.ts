// This is the part of a postgres.js transaction that Drizzle uses.
import { activeBlock, intercept } from "../ambient.js";
import { type BlockContext, Database, type Session } from "../database.js";
import { type Method, missingPrivateName, requirePrivateNames, wrapMethod } from "../private-names.js";
import { requireMethod, savepoint } from "./driver.js";

/** A query passes itself to its handler when it is first awaited. */
interface Query extends Promise<unknown> {
  handler: (query: Query) => void;
  reject(error: Error): void;
  executed: boolean;
  strings: string[];
  args: unknown[];
}

interface Client {
  unsafe(sql: string, ...args: unknown[]): Query;
}

export interface Sql extends Client {
  reserve(): Promise<Client & { release(): void }>;
  begin(run: (client: Client) => Promise<void>): Promise<unknown>;
}

interface Connection {
  client: Client;
  close: Session["close"];
  /** The options of the library's statements. */
  options?: object;
  /** Throws if those options have had no effect. */
  checkOptions?: () => void;
  /** Set once nothing may be sent any more. Version 3 would send it on the connection that it reopens for other callers. */
  lost?: Error;
}

type DriverError = Error & { code?: string; severity?: string; syscall?: string };

const IN_FAILED_TRANSACTION = "25P02";

export function postgresJs(pool: Sql): Database {
  requireMethod("drizzle", "a pool of postgres.js 3.4 or later", pool, "reserve");
  // In version 3, which has no stats, reserve() can wait forever after the pool has closed a connection.
  const managed = !("stats" in pool);
  return new Database("postgres", (block) => open(pool, managed, block), { managed, ambient: true });
}

function begin(pool: Sql, running: Set<Query>): Promise<Connection> {
  return new Promise((opened, failed) => {
    let connection: Connection | undefined;
    // The pool would take the connection back after a failed PREPARE, and the ROLLBACK would then end another caller's transaction.
    // This flag, which reserve() sets, prevents that.
    let reservation: { release?: boolean } = {};
    const onexecute = (used: { reserved: object }) => (reservation = Object.assign(used.reserved, { release: true }));
    const checkOptions = () => {
      if (reservation.release === undefined) throw missingPrivateName("postgres.js", "onexecute");
    };
    const ended = pool.begin((client) => new Promise((commit, rollback) => {
      const close = async (failure?: Error) => {
        if (connection!.lost) return;
        reservation.release = false;
        if (failure) rollback(failure);
        else commit();
        await ended;
      };
      opened((connection = { client, close, options: { onexecute }, checkOptions }));
    })).catch((error: Error) => {
      if (!connection) return failed(error);
      connection.lost = error;
      for (const query of running) query.reject(error);
    });
  });
}

async function open(pool: Sql, managed: boolean, block: BlockContext): Promise<Session> {
  // A query is not sent until it is awaited.
  const sample = pool.unsafe("");
  requirePrivateNames("postgres.js", sample, { handler: "function", reject: "function" });
  wrapMethod("postgres.js", sample, "handle", admitQuery);
  intercept("postgres.js", pool, ["unsafe"]);
  const running = new Set<Query>();
  // The pool closes a reserved connection that is released in a transaction.
  const connection: Connection = await (managed ? begin(pool, running) : pool.reserve().then((client) => ({ client, close: () => client.release() })));
  const { client } = connection;
  let lastError: Error | undefined;
  const onError = (error: DriverError) => {
    if (error.code !== IN_FAILED_TRANSACTION) lastError = error;
    if (error.severity === "FATAL" || error.syscall || error.code === "CONNECTION_CLOSED") connection.lost = error;
  };
  const checking = (query: Query, check?: () => void) => {
    const { handler } = query;
    // The query's own then method would start it.
    void Promise.prototype.then.call(query, undefined, (error: DriverError) => running.has(query) && onError(error)).then(() => running.delete(query));
    query.handler = Object.assign(() => {
      try {
        check?.();
        if (connection.lost) throw connection.lost;
      } catch (error) {
        return query.reject(error as Error);
      }
      running.add(query);
      handler(query);
    }, handler, { inBranch: true });
    return query;
  };
  // Like postgres.js, this reports the error that the application has swallowed.
  const explain = (error: DriverError) => {
    throw (error.code === IN_FAILED_TRANSACTION && lastError) || error;
  };
  const unsafe = (sql: string, ...args: unknown[]) => checking(client.unsafe(sql, ...args), () => block.check(sql));
  const handle: object = { unsafe, savepoint: (work: (client: object) => Promise<unknown>) => savepoint((sql) => unsafe(sql).catch(explain), () => work(handle)) };
  return {
    handle,
    redirection: { root: pool, methods: { unsafe } },
    execute: (sql) => checking(client.unsafe(sql, [], connection.options)).then(connection.checkOptions, explain),
    close: connection.close,
  };
}

function admitQuery(start: Method) {
  return function (this: Query): unknown {
    const admitted = this.executed || "inBranch" in this.handler ? undefined : activeBlock()?.admit("postgres", textOf(this));
    if (!admitted) return start.call(this);
    this.executed = true;
    return admitted.then(() => this.handler(this), (error: Error) => this.reject(error));
  };
}

/** Includes the fragments of a tagged query. The text of a file is not known yet. */
function textOf({ strings, args, constructor }: Query): string {
  return String.raw({ raw: strings.length > 0 ? strings : ["unknown"] }, ...args.slice(0, strings.length).map((arg) => (arg instanceof constructor ? textOf(arg as Query) : "?")));
}

// An ambient block redirects the queries on a pool. It cannot redirect a connection that was taken earlier or from another pool,
// or a tagged query of postgres.js. This file reports the writes among those, and changes nothing about how they run.
import { AsyncLocalStorage } from "node:async_hooks";
import { redirectingTxid } from "../ambient.js";
import type { BlockContext } from "../database.js";
import { warnOnce } from "../warnings.js";

type Method = (...args: unknown[]) => unknown;

/** pg keeps these on its client, and mysql2 in the connection's config. */
interface Address {
  host?: string;
  port?: number;
  socketPath?: string;
  database?: string;
}

interface TaggedQuery {
  handler?: unknown;
  strings?: string[];
}

const WRITE = /^\s*(insert|update|delete|merge|replace)\b/i;
const ADVICE = "Use the block's handle, or call outsideTransaction() if the write must commit separately.";

/** The connections that blocks hold. */
const held = new Map<object, BlockContext>();
/** The pools of postgres.js that ambient blocks use, as the handlers of their queries. */
const handlers = new Map<BlockContext, unknown>();
const observed = new WeakMap<object, Set<string>>();
const inBranch = new AsyncLocalStorage<true>();

/** Runs a branch's statement for an ORM that hides its connection, which would otherwise look like that of another pool. */
export function onHiddenConnection<T>(send: () => T): T {
  return redirectingTxid() ? inBranch.run(true, send) : send();
}

/** Records that a block holds a connection of pg or mysql2, until the returned function is called. */
export function watchConnections(connection: object, block: BlockContext, sqlOf: (query: unknown) => string | undefined): () => void {
  held.set(connection, block);
  const check = (used: object, query: unknown) => {
    const txid = held.has(used) || inBranch.getStore() ? undefined : redirectingTxid();
    if (!txid || !WRITE.test(sqlOf(query) ?? "")) return;
    if (![...held].some(([other, owner]) => owner.txid === txid && addressOf(other) === addressOf(used))) return;
    warnOnce("DECREE_COMMITS_ALONE", "an ambient block wrote to one of its databases on a connection that was opened earlier or by another pool, "
      + `so the write is not part of the transaction. ${ADVICE}`);
  };
  if (block.ambient) for (const name of ["query", "execute"]) observe(connection, name, check);
  return () => void held.delete(connection);
}

/** Records that an ambient block uses the pool of postgres.js that created this query, until the returned function is called. */
export function watchTaggedQueries(sample: TaggedQuery, block: BlockContext): () => void {
  handlers.set(block, sample.handler);
  observe(sample, "then", ({ handler, strings }: TaggedQuery) => {
    const txid = redirectingTxid();
    if (!txid || !WRITE.test(strings?.[0] ?? "") || ![...handlers].some(([owner, own]) => owner.txid === txid && own === handler)) return;
    warnOnce("DECREE_COMMITS_ALONE", `an ambient block wrote with a tagged query on the sql object of postgres.js, which commits on its own. ${ADVICE}`);
  });
  return () => void handlers.delete(block);
}

function addressOf(connection: Address & { config?: Address }): string {
  const { host, port, socketPath, database } = connection.config ?? connection;
  return [host, port, socketPath, database].join();
}

/** Calls `before` ahead of a method, for all objects of the class that defines it. Repeating the call has no effect. */
function observe(instance: object, name: string, before: (self: object, argument: unknown) => void): void {
  let owner = Object.getPrototypeOf(instance) as object | null;
  while (owner && !Object.hasOwn(owner, name)) owner = Object.getPrototypeOf(owner) as object | null;
  if (!owner || owner === Promise.prototype || observed.get(owner)?.has(name)) return;
  observed.set(owner, new Set(observed.get(owner)).add(name));
  const original = Reflect.get(owner, name) as Method;
  Reflect.set(owner, name, function (this: object, ...args: unknown[]): unknown {
    before(this, args[0]);
    return original.apply(this, args);
  });
}

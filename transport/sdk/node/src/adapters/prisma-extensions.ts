// A query extension can send an operation elsewhere, such as to a replica or a cache, unless it sees a transaction. Others, such as
// those for row-level security, do necessary work only if they see none. In an ambient block, an operation therefore first passes
// through the extensions without a transaction. A read that never reaches the client is repeated with the block's transaction.
import { AsyncLocalStorage } from "node:async_hooks";
import { warnOnce } from "../warnings.js";
import { sqlOf } from "./driver.js";

const OPERATION = Symbol("operation");
const READ = /^(find|count$|aggregate$|groupBy$)/;

export interface ExtendedRequest {
  transaction?: object;
  model?: string;
  action: string;
  args: unknown;
  clientMethod: string;
  /** Prisma copies this with the request, so it also survives an extension that changes the asynchronous context. */
  [OPERATION]?: Operation;
}

interface Operation {
  request: ExtendedRequest;
  /** The operation whose extension started this one. */
  parent?: Operation;
  /** Whether the operation, or one that an extension ran instead, has reached the block's client. */
  arrived?: boolean;
}

const current = new AsyncLocalStorage<Operation>();

/** Runs an operation of an ambient block that has no transaction yet. `send` passes it to the client's extensions. */
export async function throughExtensions(client: object, request: ExtendedRequest, transaction: object, send: (request: ExtendedRequest) => Promise<unknown>): Promise<unknown> {
  const isRead = READ.test(request.action) || (request.action === "queryRaw" && /^\s*select\b/i.test(rawSql(request)));
  const inTransaction = () => send({ ...request, transaction });
  // Prisma's own extension for replicas is known to redirect every read of a model.
  if (READ.test(request.action) && "$replica" in client) return inTransaction();

  const operation: Operation = { request, parent: current.getStore() };
  let result: unknown;
  try {
    result = await current.run(operation, () => send({ ...request, [OPERATION]: operation }));
  } catch (error) {
    // A replica can fail because it lacks the block's rows. An extension's own error, such as a denied permission, is final.
    if (isRead && !operation.arrived && (error as Error | undefined)?.name?.startsWith("PrismaClient")) return inTransaction();
    throw error;
  }
  if (operation.arrived) return result;
  if (isRead) return inTransaction();
  warnOnce("DECREE_COMMITS_ALONE", `a Prisma extension handled ${request.clientMethod} without the ambient block's client. The call `
    + "cannot see the block's writes, and its own writes commit separately. Make the call on the block's handle, or in outsideTransaction().");
  return result;
}

/** Returns the SQL of a raw operation. */
export function rawSql({ args }: ExtendedRequest): string {
  return sqlOf(Array.isArray(args) ? args[0] : args) ?? "";
}

/** Records that a request has passed all extensions and reached a client that blocks use. */
export function noteArrival(request: ExtendedRequest): void {
  for (let operation = request[OPERATION] ?? current.getStore(); operation; operation = operation.parent) {
    // An extension that logs a redirected read in another table has not run that read.
    operation.arrived ||= operation.request.model === request.model || !READ.test(operation.request.action);
  }
}

// A query extension can send an operation elsewhere, such as to a replica or a cache, unless it sees a transaction. Others, such as
// those for row-level security, do necessary work only if they see none. In an ambient block, an operation therefore first passes
// through the extensions without a transaction. A read that never reaches the client is repeated with the block's transaction.
import { AsyncLocalStorage } from "node:async_hooks";
import { isWrite } from "../sql.js";
import { sqlOf } from "./driver.js";

const READ = /^(find|count$|aggregate$|groupBy$)/;

export interface ExtendedRequest {
  transaction?: object;
  model?: string;
  action: string;
  args: unknown;
  clientMethod: string;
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
  if (isWrite("postgres", statementOf(request)) || request.action === "executeRaw") return send(request);
  const inTransaction = () => send({ ...request, transaction });
  // Prisma's own extension for replicas is known to redirect every read of a model.
  if (READ.test(request.action) && "$replica" in client) return inTransaction();

  const operation: Operation = { request, parent: current.getStore() };
  let result: unknown;
  try {
    result = await current.run(operation, send, request);
  } catch (error) {
    // A replica can fail because it lacks the block's rows. An extension's own error, such as a denied permission, is final.
    if (!operation.arrived && (error as Error | undefined)?.name?.startsWith("PrismaClient")) return inTransaction();
    throw error;
  }
  return operation.arrived ? result : inTransaction();
}

/** Returns the SQL of a raw operation. Prisma generates that of the others later, so a description stands for it. */
export function statementOf({ action, model, args }: ExtendedRequest): string {
  if (action.endsWith("Raw")) return sqlOf(Array.isArray(args) ? args[0] : args) ?? action;
  return READ.test(action) ? "SELECT" : `${action} ${model}`;
}

/** Records that a request has passed all extensions and reached the block's client. */
export function noteArrival(request: ExtendedRequest): void {
  for (let operation = current.getStore(); operation; operation = operation.parent) {
    // An extension that logs a redirected read in another table has not run that read.
    operation.arrived ||= operation.request.model === request.model || !READ.test(operation.request.action);
  }
}

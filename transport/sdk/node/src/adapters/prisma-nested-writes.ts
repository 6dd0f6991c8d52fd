// A nested write has several statements. Prisma fails it without an SQL error if a record is missing, and the error does not say
// whether an earlier statement has changed a row. The responses on the branch's connection do.
import { EventEmitter } from "node:events";
import type { BlockContext } from "../database.js";
import { allOrNothing, noteWrite, type Operation } from "../partial-writes.js";
import type { ExtendedRequest } from "./prisma-extensions.js";

const NESTED = /^(create|createMany|connect|connectOrCreate|update|updateMany|upsert|delete|deleteMany|disconnect|set)$/;
const CHANGED_ROWS = /^(INSERT \d+|UPDATE|DELETE) [1-9]/;

/** The nested writes of one branch. */
export class NestedWrites {
  readonly #responses?: EventEmitter;
  /** How many statements have changed rows. */
  #changes = 0;
  readonly #count = ({ text }: { text: string }) => {
    if (CHANGED_ROWS.test(text)) this.#changes++;
  };

  /** The client of pg is unknown in a bundle, or with Prisma's native engine. Every nested write is then assumed to have changed rows. */
  constructor(private readonly branch: BlockContext, client?: { connection?: unknown }) {
    if (client?.connection instanceof EventEmitter) this.#responses = client.connection.on("commandComplete", this.#count);
  }

  /** Sends a request that would have a transaction of its own without the block. */
  run(request: ExtendedRequest, send: () => Promise<unknown>): Promise<unknown> {
    if (!isNestedWrite(request)) return send();
    const operation: Operation = { name: `Prisma's ${request.clientMethod}() with a nested write` };
    const [forget, before] = [noteWrite(this.branch, [operation]), this.#changes];
    return allOrNothing(operation, send).catch((error: unknown) => {
      if (this.#responses && this.#changes === before) forget();
      throw error;
    });
  }

  close(): void {
    this.#responses?.off("commandComplete", this.#count);
  }
}

function isNestedWrite({ action, args }: ExtendedRequest): boolean {
  if (!/^(create|update|upsert)$/.test(action)) return false;
  const { data, create, update } = (args ?? {}) as Record<string, object | undefined>;
  const isRelation = (field: unknown) => typeof field === "object" && !ArrayBuffer.isView(field) && Object.keys(field ?? {}).some((key) => NESTED.test(key));
  return [data, create, update].some((fields) => Object.values(fields ?? {}).some(isRelation));
}

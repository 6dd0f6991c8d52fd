import { createHash } from "node:crypto";

/** The statements of a branch that the application runs. */
export interface BranchSQL {
  dialect: string;
  begin?: string[];
  prepare?: string[];
  rollback?: string[];
  discard?: string[];
  lock_name?: string;
}

/** The API's description of a branch that the application runs. */
export interface Enlisted {
  branch: number;
  sql?: BranchSQL;
}

/** The statements for every transaction with the same databases and settings. */
export interface Template {
  id: string;
  branches?: BranchSQL[];
}

// An application has few combinations of databases and settings, unless it computes its lock timeouts.
const MAX_TEMPLATES = 256;

/** A client's templates. When it is full, it drops the one that was set longest ago. */
export class Templates extends Map<string, Template> {
  override set(key: string, template: Template): this {
    this.delete(key);
    if (this.size >= MAX_TEMPLATES) this.delete(this.keys().next().value!);
    return super.set(key, template);
  }
}

/** Returns a function that replaces the placeholders of a template's branch. Other statements have no placeholders. */
export function filler({ lock_name: lockName = "" }: BranchSQL, txid: string): (statement: string) => string {
  const millis = String(parseInt(txid.slice(0, 8) + txid.slice(9, 13), 16));
  const lock = String(createHash("sha256").update(lockName.replaceAll("{txid}", txid)).digest().readBigInt64BE());
  return (statement) => statement.replaceAll("{txid}", txid).replaceAll("{millis}", millis).replaceAll("{lock}", lock);
}

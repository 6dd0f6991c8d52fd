import { Database, type Isolation, ISOLATION_LEVELS } from "./database.js";
import { RefusedError } from "./errors.js";
import { type Labels, type LabelTexts, labelTexts } from "./labels.js";

export interface ClientOptions {
  /** The HTTP URLs of the nodes. The default is the comma-separated list in DECREE_ENDPOINTS, which can also have HOST:PORT. */
  endpoints?: string[];
  /** A bearer token, which requires TLS. The default is DECREE_TOKEN. */
  token?: string;
  /** A file with the token. It is read for every call, so that it can be rotated. The default is DECREE_TOKEN_FILE. */
  tokenFile?: string;
  /** The CA certificates, as PEM text or the path of a file. The default is DECREE_CA, or else Node's own list. */
  ca?: string | Uint8Array;
  /** The client certificate, as PEM text or the path of a file. The default is DECREE_CERT. */
  cert?: string | Uint8Array;
  /** The client certificate's private key, as PEM text or the path of a file. The default is DECREE_KEY. */
  key?: string | Uint8Array;
  /** How long one call to the cluster may take, including its retries. The default is 30,000. */
  patienceMs?: number;
  /** How long to wait for one node before trying the next. The default is 10,000. */
  requestTimeoutMs?: number;
}

/** A property that holds an adapter names a participant, even if an option has the same name. */
interface BranchOptions {
  /**
   * Whether the function's queries on the ORM's own objects, such as injected repositories, are part of the transaction. If they
   * are not, their writes are refused. By default they are, unless the function takes a database's handle.
   */
  ambient?: boolean | Database;
  /** The isolation level in each database. The default is the connection's level. */
  isolation?: Isolation | Database;
  /** How long a statement may wait for a lock. The default is the participant's lock_timeout, normally 2,000. */
  lockTimeoutMs?: number | Database;
  /** Labels by which the transaction can be found. Those of a joined block are ignored. */
  labels?: Labels | Database;
}

/** Every other property names a participant and holds its adapter. */
export interface TransactionOptions extends BranchOptions {
  /** The idempotency key. If it has committed, the function does not run and its stored value is returned. */
  key?: string;
  /** The transaction aborts if it is not decided in this time. The default is 60,000. */
  timeoutMs?: number;
  /** How often the function may run if it meets a conflict or a retryable abort. The default is 1. */
  attempts?: number | Database;
  [participant: string]: Database | Labels | string | number | boolean | undefined;
}

/** Every other property names a participant and holds its adapter. */
export interface JoinOptions extends BranchOptions {
  /** How long the function may need. It only sets Prisma's time limit. The default is 60,000. */
  timeoutMs?: number;
  [participant: string]: Database | Labels | Isolation | number | boolean | undefined;
}

/** The validated options of a block. */
export interface BlockSettings {
  key?: string;
  timeoutMs: number;
  attempts: number;
  ambient?: boolean;
  labels: LabelTexts;
  /** The fields that :begin and :enlist have in common. */
  branchOptions: { isolation?: Isolation; lock_timeout?: string };
  /** Sorted by name, which is the order in which they are connected. */
  databases: [string, Database][];
}

// This is the server's default for interactive transactions.
const DEFAULT_TIMEOUT_MS = 60_000;
/** The longest delay that setTimeout accepts. */
export const LONGEST_TIMER_MS = 2 ** 31 - 1;
const JOIN_OPTIONS = ["timeoutMs", "isolation", "lockTimeoutMs", "ambient", "labels"];
const TRANSACTION_OPTIONS = [...JOIN_OPTIONS, "key", "attempts"];

export function settingsOf(options: TransactionOptions, joined: boolean): BlockSettings {
  const databases: [string, Database][] = [];
  const known = joined ? JOIN_OPTIONS : TRANSACTION_OPTIONS;
  for (const [name, value] of Object.entries(options)) {
    if (name === "tx") throw new TypeError('"tx" is reserved and cannot name a participant');
    if (value instanceof Database) databases.push([name, value]);
    else if (!known.includes(name)) {
      throw new TypeError(`"${name}" is not an option; use one of ${known.join(", ")}, or wrap a database in its adapter, such as pg() or prisma()`);
    }
  }
  const attempts = unlessDatabase(options.attempts) ?? 1;
  const isolation = unlessDatabase(options.isolation);
  const lockTimeoutMs = unlessDatabase(options.lockTimeoutMs);
  if (!Number.isInteger(attempts) || attempts < 1) throw new TypeError(`attempts must be a positive integer, not ${attempts}`);
  if (isolation !== undefined && !ISOLATION_LEVELS.includes(isolation)) {
    throw new TypeError(`isolation must be one of "${ISOLATION_LEVELS.join('", "')}", not "${isolation}"`);
  }
  const ambient = unlessDatabase(options.ambient) ?? undefined;
  if (ambient !== undefined && typeof ambient !== "boolean") throw new TypeError("ambient must be true or false");
  for (const [name, database] of databases) {
    if (ambient && !database.ambient) throw new RefusedError(`the adapter of "${name}" does not support ambient blocks; remove the option, and pass the handle to your queries`);
  }
  return {
    ambient,
    labels: labelTexts(unlessDatabase(options.labels)),
    key: joined ? undefined : checkKey(options.key),
    timeoutMs: milliseconds("timeoutMs", options.timeoutMs ?? DEFAULT_TIMEOUT_MS),
    attempts,
    branchOptions: { isolation, lock_timeout: lockTimeoutMs === undefined ? undefined : duration(lockTimeoutMs, "lockTimeoutMs") },
    databases: databases.sort(([a], [b]) => (a < b ? -1 : 1)),
  };
}

function unlessDatabase<T>(option: T | Database): T | undefined {
  return option instanceof Database ? undefined : option;
}

/** An empty key would mean no key to the server, and a retry could then commit twice. */
export function checkKey(key: string | undefined): string | undefined {
  if (key === undefined || (typeof key === "string" && /^(?! )[ -~]{1,255}(?<! )$/.test(key))) return key;
  throw new TypeError("key must be 1 to 255 printable ASCII characters, without a space at either end");
}

/** Validates a duration and returns it in the API's format. */
export function duration(ms: number, name = "timeoutMs"): string {
  return `${milliseconds(name, ms) / 1000}s`;
}

/** Validates a duration and rounds it up to whole milliseconds. */
export function milliseconds(name: string, value: number): number {
  if (!Number.isFinite(value) || value <= 0) throw new TypeError(`${name} must be a positive number, not ${value}`);
  return Math.ceil(value);
}

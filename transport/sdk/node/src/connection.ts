import { readFile } from "node:fs/promises";
import http from "node:http";
import https from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
import { Busy, BUSY_MEMORY_MS, parseMs } from "./busy.js";
import { type Endpoint, Endpoints } from "./endpoints.js";
import { RejectedError, UnavailableError, UnknownError, type Values, withValues } from "./errors.js";
import { type ClientOptions, milliseconds } from "./options.js";
import { rejectsCertificate } from "./tls.js";

export interface Call {
  /** Whether the request can commit the transaction, so that a lost response leaves the outcome unknown. */
  commits?: boolean;
  /** Whether the request is from a block whose branches may have started. It is not repeated for an overloaded participant. */
  holdsLocks?: boolean;
  /** Time that the request needs in addition to patienceMs. */
  extraMs?: number;
  /** Time that a healthy node may work on the request, in addition to requestTimeoutMs. */
  workMs?: number;
  txid?: string;
  headers?: Record<string, string>;
  /** The rejections that end the doubt after a lost response. The default is CONCLUSIVE. */
  conclusive?: string[];
  /** Whether to ask the node to respond with what it knows before the client stops waiting. */
  sendsTimeout?: boolean;
  /** Called each time that the request has been handed to the operating system. */
  onSent?: () => void;
  /** Ends the retries when it returns true. */
  abandoned?: () => boolean;
}

/** What a client needs from a cluster, or from a simulation of one. */
export type Transport = Pick<Connection, "isOpen" | "recentlyBusy" | "post" | "send">;

/** A failed request to one node. */
interface Failure {
  error: RejectedError;
  temporary: boolean;
  mayHaveRun: boolean;
  retryAfterMs?: number;
  badCertificate?: boolean;
}

// The pause between attempts doubles from the first value to the second, which is about one election.
const FIRST_PAUSE_MS = 20;
const LONGEST_PAUSE_MS = 1000;
// A node gets this share of the time that the client waits for it. Grpc-Timeout has at most eight digits.
const NODE_SHARE = 0.9;
const MAX_GRPC_TIMEOUT = 99_999_999;
// These reasons prove that a temporary failure happened before the request ran.
const NOT_RUN = ["NOT_LEADER", "BUSY", "KEY_IN_PROGRESS"];
// These rejections also settle what happened to an earlier attempt whose response was lost.
export const CONCLUSIVE = ["TRANSACTION_ABORTED", "KEY_REUSED", "UNKNOWN_PARTICIPANT", "INVALID_REQUEST", "PAYLOAD_TOO_LARGE"];

/** Sends requests to a cluster over kept-alive connections, and moves to the next node when one fails. */
export class Connection {
  readonly #patienceMs: number;
  readonly #requestTimeoutMs: number;
  readonly #endpoints: Endpoints;
  readonly #token?: string;
  readonly #tokenFile?: string;
  #busyAt = -Infinity;

  constructor(options: ClientOptions) {
    this.#token = options.token ?? (options.tokenFile ? undefined : process.env.DECREE_TOKEN);
    this.#tokenFile = options.tokenFile ?? process.env.DECREE_TOKEN_FILE;
    this.#endpoints = new Endpoints(options, Boolean(this.#token || this.#tokenFile));
    this.#patienceMs = milliseconds("patienceMs", options.patienceMs ?? 30_000);
    this.#requestTimeoutMs = milliseconds("requestTimeoutMs", options.requestTimeoutMs ?? 10_000);
  }

  /** Whether the next request can be written without connecting first. */
  get isOpen(): boolean {
    return Object.values(this.#endpoints.current.options.agent.freeSockets).some((sockets) => sockets?.some(({ writable }) => writable));
  }

  get recentlyBusy(): boolean {
    return performance.now() - this.#busyAt < BUSY_MEMORY_MS;
  }

  /** Sends a request about a transaction. A string is taken as JSON text. */
  post<T>(path: string, request: object | string, call: Call = {}): Promise<T> {
    return this.send(`/v1/transactions${path}`, request, call);
  }

  /** Posts a request, which must be safe to repeat, until a node answers it or patienceMs has passed. */
  async send<T>(path: string, request: object | string, call: Call): Promise<T> {
    const body = typeof request === "string" ? request : JSON.stringify(request);
    const token = (this.#token || (this.#tokenFile && (await readFile(this.#tokenFile, "utf8"))))?.trim();
    const headers: Record<string, string> = { "content-type": "application/json", ...call.headers };
    if (token) headers.authorization = `Bearer ${token}`;
    const deadline = performance.now() + this.#patienceMs + (call.extraMs ?? 0);
    let { txid } = call;
    let inDoubt = false;
    let minTimeoutMs = 1;
    for (let attempt = 0; ; attempt++) {
      const node = this.#endpoints.current;
      const sentAt = performance.now();
      const timeoutMs = Math.max(minTimeoutMs, Math.min(this.#requestTimeoutMs + (call.workMs ?? 0), deadline - performance.now()));
      if (call.sendsTimeout) headers["grpc-timeout"] = `${Math.min(Math.ceil(timeoutMs * NODE_SHARE), MAX_GRPC_TIMEOUT)}m`;
      const reply = await this.#attempt(node, { ...node.options, path: node.pathPrefix + path, headers }, body, timeoutMs, call.onSent);
      if ("response" in reply) return reply.response as T;

      const { error, temporary, mayHaveRun, retryAfterMs = 0 } = reply;
      txid = error.txid ?? txid;
      inDoubt ||= mayHaveRun;
      let pauseMs = Math.max(backoffMs(attempt), retryAfterMs);
      if (error instanceof Busy) {
        const now = (this.#busyAt = performance.now());
        if (!error.participant) this.#endpoints.moveOn(node); // The limit may be this node's own.
        else if (call.holdsLocks && !(call.commits && inDoubt)) throw error;
        // An attempt that the deadline interrupts would turn BUSY into an unknown outcome.
        const longestMs = deadline - now - (now - sentAt) - Math.min(this.#patienceMs / 10, 1000);
        pauseMs = longestMs > error.delayMs ? Math.ceil(Math.min(error.pauseMs(attempt), longestMs)) : Infinity;
      } else if (temporary) this.#endpoints.onFailure(node);
      // The last attempt gets time for its rejection, because one that the deadline interrupts would have an unknown outcome.
      if (reply.badCertificate) minTimeoutMs = Math.min(this.#requestTimeoutMs, this.#patienceMs) / 2;
      if (!temporary || performance.now() + pauseMs >= deadline) {
        if (call.commits && inDoubt && !(call.conclusive ?? CONCLUSIVE).includes(error.reason)) throw new UnknownError(txid, error);
        throw temporary && error.reason !== "KEY_IN_PROGRESS" ? new UnavailableError(txid, error) : error;
      }
      await sleep(pauseMs);
      if (call.abandoned?.()) throw new UnavailableError(txid, error);
    }
  }

  close(): void {
    this.#endpoints.close();
  }

  #attempt(node: Endpoint, options: http.RequestOptions, body: string, timeoutMs: number, onSent?: () => void): Promise<{ response: object } | Failure> {
    return new Promise((resolve) => {
      const request = (node.tls ? https : http).request(options);
      const timer = setTimeout(() => request.destroy(new Error(`no response in ${Math.round(timeoutMs)} ms`)), timeoutMs);
      let connected = false;
      const fail = (cause: Error & { code?: string; reason?: string }) => {
        const badCertificate = !request.reusedSocket && rejectsCertificate(cause);
        const why = badCertificate
          ? `the TLS handshake failed (${cause.reason ?? cause.message}); check that the cert is current and belongs to this cluster`
          : cause.message || cause.code;
        const error = new RejectedError("UNAVAILABLE", `cannot reach ${node.origin}: ${why}`);
        resolve({ error, temporary: true, mayHaveRun: connected && !badCertificate, badCertificate });
      };
      request.on("socket", (socket) => {
        if (request.reusedSocket) connected = true;
        else socket.once(node.tls ? "secureConnect" : "connect", () => (connected = true));
      });
      request.on("response", (response) => {
        if (response.headers["decree-follower"] === "true") this.#endpoints.moveOn(node);
        let text = "";
        response.setEncoding("utf8").on("data", (chunk: string) => (text += chunk));
        response.on("end", () => resolve(interpret(response, text))).on("error", fail);
      });
      request.on("error", fail).on("close", () => clearTimeout(timer));
      // Node also calls this after a failed write.
      request.end(body, () => connected && !request.socket?.errored && onSent?.());
    });
  }
}

/** Returns a random pause that grows with the number of earlier attempts. */
export function backoffMs(attempt: number): number {
  return Math.min(LONGEST_PAUSE_MS, FIRST_PAUSE_MS * 2 ** attempt) * (0.5 + Math.random() / 2);
}

/** Parses a response, and turns the integers that a number would round into strings. */
function parse(text: string): unknown {
  const body = JSON.parse(text) as { value?: unknown };
  if (!/(?<![\w".-])-?\d{16}/.test(text)) return body;
  const quote = (token: string) => (/^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token);
  // A replayed value is what the block's function returned, so its numbers stay numbers.
  return { ...(JSON.parse(text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g, quote)) as object), value: body.value };
}

function interpret(response: http.IncomingMessage, text: string): { response: object } | Failure {
  const status = response.statusCode ?? 0;
  let body: { reason?: string; message?: string; txid?: string; values?: Values; retry_after?: string; participant?: string } | undefined;
  try {
    body = parse(text) as typeof body;
  } catch {
    // The response comes from a proxy, and only its status is meaningful.
  }
  if (status === 200 && body) return { response: body };
  const reason = status === 501 ? "UNIMPLEMENTED" : (body?.reason ?? `HTTP_${status}`);
  const temporary = (status >= 500 && status !== 501) || [200, 408, 429, 499].includes(status) || reason === "KEY_IN_PROGRESS";
  const message = body?.message ?? `unexpected HTTP ${status} response: ${text.slice(0, 200)}`;
  const retryAfterMs = Number(response.headers["retry-after"]) * 1000 || 0; // It is rounded up to whole seconds.
  return {
    error: reason === "BUSY"
      ? new Busy(message, body?.txid, parseMs(body?.retry_after) || retryAfterMs, body?.participant)
      : withValues(new RejectedError(reason, message, body?.txid), body?.values),
    temporary,
    // After a restore, the cluster cannot determine whether a lost transaction had committed.
    mayHaveRun: (temporary && !NOT_RUN.includes(reason)) || reason === "TXID_LOST" || reason === "KEYS_LOST",
    retryAfterMs,
  };
}

import { randomUUID, randomUUIDv7 } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { Busy, busyCause } from "./busy.js";
import { backoffMs, type Call, type Transport } from "./connection.js";
import { AbortedError, isRejection, UnavailableError } from "./errors.js";
import { type Labels, type LabelTexts, labelTexts } from "./labels.js";
import type { BlockSettings } from "./options.js";
import type { Decision } from "./outcome.js";
import type { Enlisted, Template, Templates } from "./templates.js";

type Opened = { outcome?: undefined; txid: string; join: string; branches?: Enlisted[]; template?: Template };

/** Makes the calls to decree for one transaction. It starts with begin, beginWithoutWaiting or join. */
export class Protocol {
  txid = "";
  header = "";
  branches: Enlisted[] = [];
  /** Whether decree is known to have the transaction and its branches. */
  confirmed = true;
  /** The error of a :begin that was not awaited. */
  beginError?: Error;
  onBeginError?: (error: Error) => void;
  /** decree's report of the abort, once there is one. */
  aborted?: Decision;

  readonly #templateKey: string;
  #pendingBegin?: object;
  #joinSecret?: string;
  #ended = false;
  /** All labels, once they differ from those of :begin. */
  #changedLabels: LabelTexts;
  /** The latest :enlist for each participant. */
  #hasEnlisted = false;
  readonly #enlisting = new Map<string, Promise<unknown>>();

  constructor(
    private readonly connection: Transport,
    private readonly templates: Templates,
    private readonly settings: BlockSettings,
  ) {
    this.#templateKey = JSON.stringify([settings.databases.map(([name]) => name), settings.branchOptions]);
  }

  get joined(): boolean {
    return this.#joinSecret !== undefined;
  }

  get mustWait(): boolean {
    return this.settings.key !== undefined || !this.templates.has(this.#templateKey) || !this.connection.isOpen || this.connection.recentlyBusy;
  }

  join(txid: string, secret: string): void {
    this.txid = txid;
    this.header = `${txid}.${secret}`;
    this.#joinSecret = secret;
  }

  /** Opens the transaction, or returns the decision of an earlier one with the same key. */
  async begin(): Promise<Decision | undefined> {
    const known = this.templates.get(this.#templateKey);
    const response = await this.connection.post<Decision | Opened>(":begin", this.#beginRequest(known)).catch((error: unknown) => {
      this.dropTemplate();
      const keyAborted = this.settings.key !== undefined && isRejection(error, "TRANSACTION_ABORTED");
      throw keyAborted ? new AbortedError(error.txid ?? "", { code: "client", detail: error.message, retry: false }) : error;
    });
    if (response.outcome) return response;
    this.txid = response.txid;
    this.header = response.join;
    const template = this.#remember(response, known);
    // There is no template if a participant is not a database, which Attempt.open then reports.
    if (template) this.#use(template);
    else this.branches = response.branches ?? [];
  }

  /** Returns once :begin is written to its socket, so that decree enforces the timeout even if the event loop then blocks. */
  beginWithoutWaiting(): Promise<void> {
    const template = this.templates.get(this.#templateKey)!;
    const request = { ...this.#beginRequest(template), started: true };
    this.txid = request.txid!;
    this.header = `${this.txid}.${request.secret}`;
    this.confirmed = false;
    this.#pendingBegin = request;
    this.#use(template);
    return new Promise((onSent, failed) => {
      this.#deliverBegin(request, template, onSent).catch((error: Error) => {
        // A :begin that was overtaken by the end of its transaction says nothing about the template.
        if (!isRejection(error, "TRANSACTION_COMMITTED", "TRANSACTION_ABORTED")) this.dropTemplate();
        this.#pendingBegin = undefined;
        this.beginError = this.translate(error);
        this.onBeginError?.(this.beginError);
        failed(this.beginError);
      });
    });
  }

  async #deliverBegin(request: object, template: Template, onSent: () => void): Promise<void> {
    let sent = false;
    const call: Call = {
      txid: this.txid,
      holdsLocks: true,
      abandoned: () => this.#ended,
      onSent() {
        sent = true;
        onSent();
      },
    };
    for (let round = 0; !this.confirmed; round++) {
      try {
        this.#remember(await this.connection.post<Opened>(":begin", request, call), template);
        this.confirmed = true;
      } catch (error) {
        if (!(error instanceof UnavailableError) || !sent) throw error;
        await sleep(busyCause(error)?.pauseMs(round) ?? backoffMs(round), undefined, { ref: false });
        if (this.#ended) throw error;
      }
    }
    this.#pendingBegin = undefined;
    onSent();
  }

  /** Sets labels for the later calls. A joined service sends none. */
  label(labels: Labels): void {
    const current = this.#changedLabels ?? this.settings.labels;
    const texts = labelTexts(labels) ?? {};
    if (!this.joined && Object.entries(texts).some(([name, value]) => current?.[name] !== value)) this.#changedLabels = { ...current, ...texts };
  }

  /** The calls for one participant take turns, so that a broker's messages keep their order even if they are not awaited one by one. */
  enlist<T>({ branch, ...request }: { branch: { participant: string }; [field: string]: unknown }): Promise<T> {
    const members = `,"branch":${JSON.stringify(branch)}`;
    const send = async () => {
      // A joined block's first call does not append, so it fails if the service's own request is a repetition.
      const headers = { "decree-call-id": randomUUID(), "decree-append": String(this.#hasEnlisted) };
      const answer = await this.#post<T>("enlist", request, { headers }, members);
      this.#hasEnlisted = true;
      return answer;
    };
    const response = this.#enlisting.get(branch.participant)?.then(send) ?? send();
    this.#enlisting.set(branch.participant, response);
    return response;
  }

  /** Each added branch is JSON text. Parsing it again could change its numbers. */
  commit(value: unknown, added: string[], onSent: () => void): Promise<Decision> {
    const votes = this.branches.map(({ branch }) => ({ branch, vote: "commit" }));
    const members = added.length > 0 ? `,"branches":[${added.join()}]` : "";
    return this.#post("commit", { votes, value }, { commits: true, conclusive: ["TRANSACTION_ABORTED"], sendsTimeout: true, onSent }, members);
  }

  /** Returns undefined if the call fails. The transaction then aborts at its timeout. */
  async abort(reason: string, wait: "decision" | "delivery"): Promise<Decision | undefined> {
    try {
      return (this.aborted = await this.#post<Decision>("abort", { reason, wait }));
    } catch (error) {
      return isRejection(error, "TRANSACTION_COMMITTED") ? { txid: this.txid, outcome: "committed" } : undefined;
    }
  }

  dropTemplate(): void {
    this.templates.delete(this.#templateKey);
  }

  /** Stops repeating :begin. */
  end(): void {
    this.#ended = true;
  }

  #beginRequest(template?: Template) {
    const { key, timeoutMs, databases, branchOptions, labels } = this.settings;
    return {
      key,
      txid: key === undefined ? randomUUIDv7() : undefined,
      // Unlike randomBytes, randomUUID draws from a buffer. Together, these have more than 200 random bits.
      secret: (randomUUID() + randomUUID()).replaceAll("-", ""),
      timeout: `${timeoutMs / 1000}s`,
      external: databases.map(([name]) => name),
      template: template?.id,
      labels,
      ...branchOptions,
    };
  }

  #remember({ template }: Opened, known?: Template): Template | undefined {
    if (template?.id === known?.id) return known;
    if (template) this.templates.set(this.#templateKey, template);
    else this.dropTemplate();
    return template;
  }

  #use({ branches = [] }: Template): void {
    this.branches = branches.map((sql, i) => ({ branch: i + 1, sql }));
  }

  async #post<T>(verb: string, request: object, call: Call = {}, members = ""): Promise<T> {
    const body = JSON.stringify({ ...request, labels: this.#changedLabels, secret: this.#joinSecret, begin: this.#pendingBegin });
    try {
      return await this.connection.post<T>(`/${this.txid}:${verb}`, `${body.slice(0, -1)}${members}}`, { ...call, holdsLocks: true, txid: this.txid });
    } catch (error) {
      throw this.translate(error as Error);
    }
  }

  /** Reports a stale template or an overloaded participant as a retryable abort, and returns other errors unchanged. */
  translate(error: Error): Error {
    if (error instanceof Busy && error.participant) {
      return new AbortedError(this.txid, { code: "refused", participant: error.participant, detail: error.message, retry: true }, { cause: error });
    }
    if (!isRejection(error, "TEMPLATE_STALE")) return error;
    this.dropTemplate();
    // A later call that carried this request would be rejected too.
    this.#pendingBegin = undefined;
    return new AbortedError(this.txid, { code: "refused", detail: error.message, retry: true });
  }
}

import http from "node:http";
import { urlToHttpOptions } from "node:url";
import type { ClientOptions } from "./options.js";
import { Certificates, RenewingAgent } from "./tls.js";

/** One node, with its kept-alive connections. */
export interface Endpoint {
  readonly origin: string;
  readonly tls: boolean;
  readonly pathPrefix: string;
  readonly options: http.RequestOptions & { agent: http.Agent };
  failedAt: number;
}

// Nodes close idle connections after two minutes. Closing them sooner avoids sending on a dead one.
const IDLE_MS = 60_000;
// The search for the leader skips a node for this long after it has failed.
const AVOID_MS = 30_000;

/** Chooses the node for the next request. */
export class Endpoints {
  readonly #all: Endpoint[];
  current: Endpoint;

  constructor(options: ClientOptions, hasToken: boolean) {
    const certificates = new Certificates(options);
    const { ca, cert, key } = certificates.current();
    const secure = Boolean(hasToken || ca || cert);
    let urls = (options.endpoints ?? process.env.DECREE_ENDPOINTS?.split(",") ?? []).map((url) => url.trim()).filter(Boolean);
    if (urls.length === 0) throw new TypeError("no endpoints: pass endpoints or set DECREE_ENDPOINTS");
    if (!options.endpoints) urls = urls.map((url) => (url.includes("://") ? url : `${secure ? "https" : "http"}://${url}`));
    const tls = urls.some((url) => url.startsWith("https://"));
    const scheme = tls ? "https://" : "http://";
    this.#all = urls.map((text) => {
      if (!text.startsWith(scheme) || !URL.canParse(text)) {
        throw new TypeError(`invalid endpoint "${text}": use the URL of the node's HTTP API, such as ${scheme}HOST:7201`);
      }
      const url = new URL(text);
      const { hostname, port, auth } = urlToHttpOptions(url);
      const pooling = { keepAlive: true, timeout: IDLE_MS };
      const agent = tls ? new RenewingAgent(pooling, certificates) : new http.Agent(pooling);
      const pathPrefix = url.pathname.replace(/\/+$/, "");
      return { origin: url.origin, tls, pathPrefix, options: { method: "POST", hostname, port, auth, agent }, failedAt: -Infinity };
    });
    if (secure && !tls) throw new TypeError("tokens and certificates require https:// endpoints");
    if (!cert !== !key) throw new TypeError("a client certificate needs both cert and key");
    this.current = this.#all[0]!;
  }

  /** Calls that fail on the same node at the same time all move to the same next node. */
  onFailure(node: Endpoint): void {
    node.failedAt = performance.now();
    if (this.current === node) this.current = this.#after(node)[0] ?? node;
  }

  /** Leaves a node that is a follower or is busy. The search for the leader can return to it at once. */
  moveOn(node: Endpoint): void {
    if (this.current === node) this.current = this.#after(node).find(({ failedAt }) => performance.now() - failedAt > AVOID_MS) ?? node;
  }

  close(): void {
    for (const { options } of this.#all) options.agent.destroy();
  }

  #after(node: Endpoint): Endpoint[] {
    const i = this.#all.indexOf(node);
    return [...this.#all.slice(i + 1), ...this.#all.slice(0, i)];
  }
}

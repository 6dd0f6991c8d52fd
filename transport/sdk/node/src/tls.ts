import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import https from "node:https";
import { isDeepStrictEqual } from "node:util";
import type { ClientOptions } from "./options.js";

type Texts = Record<"ca" | "cert" | "key", string | undefined>;

/** Follows the files of a client's certificates. */
export class Certificates {
  readonly #read: () => Texts;
  #texts: Texts;

  constructor({ ca, cert, key }: ClientOptions) {
    const { DECREE_CA, DECREE_CERT, DECREE_KEY } = process.env;
    this.#read = () => ({ ca: pem(ca ?? DECREE_CA), cert: pem(cert ?? DECREE_CERT), key: pem(key ?? DECREE_KEY) });
    this.#texts = this.#read();
  }

  /** Reads the files again, and returns the latest contents that were usable. */
  current(): Texts {
    try {
      const latest = this.#read();
      if (isDeepStrictEqual(latest, this.#texts)) return latest;
      if (this.#texts.ca) new X509Certificate(latest.ca!); // Without a CA, Node would trust its own list.
      if (!this.#texts.cert || new X509Certificate(latest.cert!).checkPrivateKey(createPrivateKey(latest.key!))) this.#texts = latest;
    } catch {
      // A renewal has not finished writing the files.
    }
    return this.#texts;
  }
}

/** Opens each connection with the current certificates. */
export class RenewingAgent extends https.Agent {
  readonly #certificates: Certificates;

  constructor(options: https.AgentOptions, certificates: Certificates) {
    super({ ...options, maxCachedSessions: 0 }); // A resumed session would keep the previous certificate.
    this.#certificates = certificates;
  }

  override createConnection(options: https.RequestOptions): ReturnType<https.Agent["createConnection"]> {
    return super.createConnection({ ...options, ...this.#certificates.current() });
  }
}

/**
 * Reports whether a node has rejected the client's certificate, and so has not read the request. With TLS 1.3, that happens
 * after the client has finished its part of the handshake.
 */
export function rejectsCertificate(error: Error): boolean {
  return /alert (\w+ )?certificate|alert unknown ca/.test(error.message);
}

/** Returns the PEM text of a setting that is either that text or the path of a file. */
function pem(setting: string | Uint8Array | undefined): string | undefined {
  if (!setting) return undefined;
  if (typeof setting !== "string") return Buffer.from(setting).toString();
  const text = setting.includes("-----BEGIN") ? setting : readFileSync(setting, "utf8");
  if (text && !text.includes("-----BEGIN")) throw new TypeError(`"${setting}" is not a PEM file`);
  return text;
}

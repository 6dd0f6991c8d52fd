// The ORM suite tests the renewal of certificates for all languages.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Client } from "../dist/index.js";

const program = process.env.DECREE_BIN ?? fileURLToPath(new URL("../../../../bin/decree", import.meta.url));

test("a rejected client certificate leaves no doubt about the outcome", async (t) => {
  const cwd = mkdtempSync(join(tmpdir(), "decree-"));
  t.after(() => rmSync(cwd, { recursive: true }));
  for (const args of [["ca"], ["issue", "client", "web"]]) execFileSync(program, ["cert", ...args], { cwd, stdio: "pipe" });
  const child = spawn(program, ["dev", "--tls", "--port", "0", "-o", "json"], { stdio: ["ignore", "pipe", "ignore"] });
  const exited = once(child, "exit");
  t.after(() => child.kill() && exited);
  const { nodes, ca } = JSON.parse((await createInterface(child.stdout)[Symbol.asyncIterator]().next()).value);
  const [cert, key] = ["pem", "key"].map((type) => join(cwd, "certs", `client-web.${type}`));
  const client = new Client({ endpoints: nodes.map((node) => `https://${node.http}`), ca, cert, key, requestTimeoutMs: 120_000, patienceMs: 10_000 });
  const rejection = { name: "UnavailableError", message: /handshake failed.*check that the cert/ };
  await Promise.all([1, 200_000].map((size) => assert.rejects(client.submit({ "bank-a": "x".repeat(size) }), rejection)));
});

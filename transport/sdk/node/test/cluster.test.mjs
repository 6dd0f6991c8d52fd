// These tests run real clusters. DECREE_BIN names the binary, and the default is the checkout's bin/decree.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { Client } from "../dist/index.js";

const program = process.env.DECREE_BIN ?? fileURLToPath(new URL("../../../../bin/decree", import.meta.url));
// Neither the clusters nor the clients may take settings from the caller's environment.
for (const name of Object.keys(process.env)) if (name.startsWith("DECREE_")) delete process.env[name];

const dir = mkdtempSync(join(tmpdir(), "decree-node-"));
after(() => rmSync(dir, { recursive: true }));
const deposit = (amount) => ({ ops: [{ op: "add", key: "carol", amount, min: 0 }, { op: "get", key: "carol" }] });

// The fixture cannot be used here, because these tests also run against the last release.
async function startDev(t, ...flags) {
  const child = spawn(program, ["dev", ...flags, "--port", "0", "-o", "json"], { stdio: ["ignore", "pipe", "inherit"] });
  await once(child, "spawn");
  const exited = once(child, "exit");
  t.after(() => child.kill() && exited);
  return JSON.parse((await createInterface(child.stdout)[Symbol.asyncIterator]().next()).value);
}

test("a cluster runs blocks, joined blocks and submissions", async (t) => {
  const { nodes } = await startDev(t);
  const client = new Client({ endpoints: nodes.map((node) => `http://${node.http}`) });

  const work = async ({ tx }) => (await tx.prepare("bank-a", deposit(70))).carol;
  assert.equal(await client.transaction({ key: "order-1" }, work), "70");
  const replay = await client.transactionWithResult({ key: "order-1" }, assert.fail);
  assert.deepEqual([replay.value, replay.replayed], ["70", true]);
  await assert.rejects(client.transaction({}, ({ tx }) => tx.prepare("bank-a", deposit(-500))), (error) => {
    assert.deepEqual([error.name, error.reason.participant], ["AbortedError", "bank-a"]);
    return true;
  });

  await client.transaction({}, ({ tx }) => client.join(tx.header, {}, (joined) => joined.tx.add("bank-a", deposit(5))));
  await assert.rejects(client.submit({ "bank-a": deposit(-500) }), { name: "AbortedError" });
  await assert.rejects(client.submit({ missing: {} }), { name: "RejectedError", reason: "UNKNOWN_PARTICIPANT" });
  await client.abortKey("late", { reason: "gave up" });
  await assert.rejects(client.submit({ "bank-a": deposit(9) }, { key: "late" }), { name: "AbortedError", message: /gave up/ });
  await assert.rejects(client.transaction({ key: "late" }, assert.fail), { name: "AbortedError", message: /gave up/ });
  assert.deepEqual(await client.inquireKey("late"), { outcome: "aborted" });
  assert.equal((await client.inquireKey("order-1")).result.value, "70");
  await assert.rejects(client.abortKey("order-1"), { name: "RejectedError", reason: "TRANSACTION_COMMITTED" });
  for (const replayed of [false, true]) {
    const result = await client.submit({ "bank-a": deposit(1) }, { key: "order-2" });
    assert.deepEqual([result.results, result.replayed], [{ "bank-a": { carol: "76" } }, replayed]);
  }
});

test("a cluster with TLS", async (t) => {
  const report = await startDev(t, "--tls");
  const endpoints = report.nodes.map((node) => `https://${node.http}`);
  const [ca, cert, key] = [report.ca, report.certificate, report.key].map((path) => readFileSync(path));
  const submit = (client) => client.submit({ "bank-a": deposit(1) });

  await t.test("accepts a client certificate", async () => {
    assert.deepEqual((await submit(new Client({ endpoints, ca, cert, key }))).results, { "bank-a": { carol: "1" } });
  });

  await t.test("is configured from the environment", async (t) => {
    const settings = { DECREE_ENDPOINTS: endpoints.join(), DECREE_CA: report.ca, DECREE_CERT: report.certificate, DECREE_KEY: report.key };
    Object.assign(process.env, settings);
    t.after(() => Object.keys(settings).forEach((name) => delete process.env[name]));
    assert.deepEqual((await submit(new Client())).results, { "bank-a": { carol: "2" } });
  });

  await t.test("checks the token, which is read from its file for every call", async () => {
    const tokenFile = join(dir, "token");
    const client = new Client({ endpoints, ca, tokenFile });
    writeFileSync(tokenFile, "wrong\n");
    await assert.rejects(submit(client), { name: "RejectedError", reason: "UNAUTHENTICATED" });
    writeFileSync(tokenFile, `${report.token}\n`);
    assert.deepEqual((await submit(client)).results, { "bank-a": { carol: "3" } });
  });

  await t.test("takes the command line's endpoints, and paths for certificates", async (t) => {
    process.env.DECREE_ENDPOINTS = report.nodes.map((node) => node.grpc).join();
    t.after(() => delete process.env.DECREE_ENDPOINTS);
    await submit(new Client({ ca: report.ca, cert: report.certificate, key: key.toString() }));
  });

  await t.test("is not trusted without its authority", async () => {
    const client = new Client({ endpoints, token: report.token, patienceMs: 300 });
    await assert.rejects(client.submit({ "bank-a": deposit(1) }, { timeoutMs: 1 }), { name: "UnavailableError" });
  });
});

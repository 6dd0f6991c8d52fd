// These tests start a cluster with the manual's fixture. DECREE_BIN names the binary, and the default is the checkout's bin/decree.
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";
import { Client } from "../dist/index.js";
import { startDecree } from "./fixture.mjs";

const program = process.env.DECREE_BIN ?? fileURLToPath(new URL("../../../../bin/decree", import.meta.url));
for (const name of Object.keys(process.env)) if (name.startsWith("DECREE_")) delete process.env[name];

const dir = mkdtempSync(join(tmpdir(), "decree-node-"));
after(() => rmSync(dir, { recursive: true }));

test("the fixture reports a cluster that does not start", async () => {
  await assert.rejects(startDecree(join(dir, "missing.yaml"), program), /exited before it was ready/);
});

test("the fixture's cluster stores the labels of commits and aborts", async (t) => {
  const participants = join(dir, "participants.yaml");
  writeFileSync(participants, "payments: {driver: sim, result: {id: auth-1}}\ndeclining: {driver: sim, prepare_success_rate: 0}\n");
  const { endpoints, stop } = await startDecree(participants, program);
  t.after(stop);
  const client = new Client({ endpoints });
  const block = (order, work) => client.transaction({ labels: { app: "shop" } }, ({ tx }) => (tx.label({ order }), work(tx)));

  assert.deepEqual(await block(1, (tx) => tx.prepare("payments", {})), { id: "auth-1" });
  await block(2, (tx) => tx.add("payments", {}));
  await client.submit({ payments: {} }, { labels: { app: "shop", order: 3 } });
  await assert.rejects(block(4, (tx) => tx.prepare("declining", {})), { name: "AbortedError" });
  await assert.rejects(block(5, () => Promise.reject(new Error("out of stock"))), /out of stock/);
  for (const order of ["1", "2", "3", "4", "5"]) {
    const { transactions } = await (await fetch(`${endpoints[0]}/v1/transactions?labels=order=${order}`)).json();
    assert.deepEqual(transactions.map(({ labels }) => labels), [{ app: "shop", order }]);
  }

  const invalid = { "not a name": 1 };
  await assert.rejects(client.transaction({ labels: invalid }, () => {}), { reason: "INVALID_REQUEST" });
  await assert.rejects(block(6, (tx) => tx.label(invalid)), { reason: "INVALID_REQUEST" });
  await assert.rejects(block(7, (tx) => Promise.all([tx.add("payments", 1), tx.add("payments", 2)])), { reason: "DUPLICATE_BRANCH" });
  await assert.rejects(block(8, (tx) => Promise.all([tx.add("payments", {}), tx.add("payments", {})])), { reason: "DUPLICATE_BRANCH" });
  await assert.rejects(block(9, (tx) => tx.prepare("payments", {}).then(() => tx.add("payments", {}))), { reason: "DUPLICATE_BRANCH" });
  await assert.rejects(block(10, (tx) => tx.prepare("payments", {}).then(() => tx.prepare("payments", {}))), { reason: "DUPLICATE_BRANCH" });
});

// These tests cover what a rejection returns, and when a block must not run again.
import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { Client } from "../dist/index.js";
import { failure, SECRET, startNode, TXID } from "./fakes.mjs";

const header = `${TXID}.${SECRET}`;
const values = { secret: "pi_secret" };
const abortedWith = (reason) => ({ outcome: "aborted", txid: TXID, reason: { retry: false, ...reason } });
const declined = abortedWith({ code: "vote", values });
const lost = failure(504, "OUTCOME_UNKNOWN", { "retry-after": "3600" });
const prepareCard = (tx) => tx.prepare("card", {});

// Returns a client of a node that has one reply for each call.
async function clientWith(t, script) {
  const replies = { begin: { txid: TXID, join: header, template: { id: "t1" } }, enlist: {}, ...script };
  const { url } = await startNode(t, [(response) => {
    const reply = replies[response.req.url.split(":")[1] ?? "submit"];
    return typeof reply === "function" ? reply(response) : response.end(JSON.stringify(reply));
  }]);
  return new Client({ endpoints: [url] });
}

for (const [name, work, abort, expected] of [
  ["a block is not rerun if the abort forbids it", prepareCard, abortedWith({ code: "client", no_rerun: true }), 1],
  ["a block is rerun if the abort allows it", prepareCard, abortedWith({ code: "client" }), 2],
  ["a block is not rerun after a prepare and a lost abort", prepareCard, lost, 1],
  ["a block is not rerun after a possible join and a lost abort", (tx) => tx.header, lost, 1],
  ["a block that cannot have prepared early is rerun after a lost abort", (tx) => tx.add("card", {}), lost, 2],
]) {
  test(name, async (t) => {
    const client = await clientWith(t, { abort });
    const conflict = Object.assign(new Error("could not serialize access"), { code: "40001" });
    let runs = 0;
    const error = await client.transaction({ attempts: 2 }, async ({ tx }) => {
      runs++;
      await work(tx);
      throw conflict;
    }).catch((thrown) => thrown);
    assert.equal(runs, expected);
    if (expected > 1) return assert.equal(error, conflict);
    assert.deepEqual([error.name, error.reason.noRerun, error.reason.retry, error.cause], ["AbortedError", true, false, conflict]);
    assert.match(error.message, /prepare_last/);
  });
}

test("an abort has the values of the no vote, but does not print them", async (t) => {
  const enlist = (response) => response.writeHead(409).end(JSON.stringify({ reason: "TRANSACTION_ABORTED", message: "aborted", values }));
  const client = await clientWith(t, { submit: declined, commit: declined, inquire: declined, enlist, abort: abortedWith({ code: "vote" }) });
  const unconfirmed = await clientWith(t, { enlist, abort: lost });
  for (const call of [
    () => client.submit({ card: {} }),
    () => client.transaction({}, () => {}),
    () => client.transaction({}, ({ tx }) => prepareCard(tx)),
    () => client.join(header, {}, ({ tx }) => prepareCard(tx)),
    () => unconfirmed.transaction({}, ({ tx }) => prepareCard(tx)),
  ]) {
    const error = await call().catch((thrown) => thrown);
    assert.deepEqual([error.name, error.reason.values], ["AbortedError", values]);
    assert.doesNotMatch(inspect(error, { depth: null }) + JSON.stringify(error), /pi_secret/);
  }
  assert.deepEqual((await client.inquireKey("order-1")).values, values);
});

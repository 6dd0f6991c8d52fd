// These tests cover blocks that already have a template. transaction.test.mjs covers a client's first block.
import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { test } from "node:test";
import { Client, pg } from "../dist/index.js";
import { filler, Templates } from "../dist/templates.js";
import { aborted, busy, committed, disconnect, failure, fakePool, SECRET, silence, startNode, TXID } from "./fakes.mjs";

const sql = { dialect: "postgres", begin: ["MARK"], prepare: ["PREPARE", "BEGIN READ ONLY"], discard: ["DISCARD"] };
const begun = { txid: TXID, join: `${TXID}.${SECRET}`, template: { id: "t1", branches: [sql] } };
const defaults = { begin: begun, commit: committed, abort: { outcome: "aborted", txid: TXID }, enlist: { branch: 1, sql } };

// Returns a client that has run one block, and so has a template. The script lists the next replies for each call.
async function setUp(t, script = {}) {
  let replies = {};
  const log = [], calls = { begin: [], commit: [], abort: [], enlist: [] };
  const node = await startNode(t, [(response) => {
    const verb = response.req.url.split(":")[1];
    const count = calls[verb].push({ ...node.requests.at(-1), headers: response.req.headers });
    const reply = replies[verb]?.[count - 1] ?? defaults[verb];
    return typeof reply === "function" ? reply(response) : response.end(JSON.stringify(reply));
  }]);
  const client = new Client({ endpoints: [node.url], requestTimeoutMs: 20_000 });
  const orders = pg(fakePool(log));
  const run = (work, options) => client.transaction({ orders, ...options }, work);
  await run(() => {});
  for (const list of [log, ...Object.values(calls)]) list.length = 0;
  replies = script;
  return { client, orders, run, calls, log };
}

// Returns a pool, and a promise that resolves when its connection is released.
function watchedPool() {
  let orders;
  const released = new Promise((resolve) => (orders = pg(fakePool({ push: (step) => step === "release" && resolve() }))));
  return { orders, released };
}

test("a block waits only for :commit, which carries :begin and the added branches", async (t) => {
  const { run, calls, log } = await setUp(t, { begin: [silence] });
  await run(async ({ tx }) => {
    const payload = { id: 1 };
    await tx.add("events", payload);
    payload.id = 2;
  });
  const [{ begin, branches, headers }] = calls.commit;
  assert.deepEqual([begin.started, begin.template, headers["grpc-timeout"]], [true, "t1", "18000m"]);
  assert.deepEqual(branches, [{ participant: "events", json: { id: 1 } }]);
  assert.deepEqual(log, ["BEGIN;\nMARK", "PREPARE", "release"]);
});

test(":begin is written before the function runs", async (t) => {
  const { run } = await setUp(t);
  let last;
  const record = ({ request }) => (last = request);
  subscribe("http.client.request.start", record);
  t.after(() => unsubscribe("http.client.request.start", record));
  await run(() => assert.deepEqual([last.path, last.writableFinished, last.socket.writableLength], ["/v1/transactions:begin", true, 0]));
});

test("a lost :begin is repeated while the function runs", async (t) => {
  const begin = [disconnect];
  const repeated = new Promise((resolve) => begin.push(resolve));
  const { run, calls } = await setUp(t, { begin });
  await run(() => repeated);
  assert.deepEqual(calls.begin[1], calls.begin[0]);
});

for (const [name, reply, timeoutMs, error] of [
  ["a rejected :begin", failure(403, "PERMISSION_DENIED"), 60_000, { reason: "PERMISSION_DENIED" }],
  ["a timeout that decree does not know of", silence, 1, { name: "AbortedError", message: /timed out/ }],
]) {
  test(`${name} frees the connection of a function that hangs`, async (t) => {
    const { run, calls } = await setUp(t, { begin: [reply] });
    const { orders, released } = watchedPool();
    await assert.rejects(run(() => released, { orders, timeoutMs }), error);
    assert.deepEqual(calls.commit, []);
  });
}

test("an overload frees the connection of a running function, and later blocks wait for :begin", async (t) => {
  const { run, calls } = await setUp(t, { begin: [busy("orders")] });
  const { orders, released } = watchedPool();
  const reason = { code: "refused", participant: "orders", detail: "busy", retry: true };
  await assert.rejects(run(() => released.then(() => assert.fail("no connection")), { orders }), { name: "AbortedError", reason });
  assert.deepEqual([calls.commit, calls.abort[0].reason], [[], "decree refused a call: busy"]);
  for (let i = 0; i < 2; i++) await run(() => {});
  assert.deepEqual(calls.begin.map(({ started }) => started), [true, undefined, undefined]);
});

test("a prepared block is discarded after an overload, but not after a rate limit or a lost response", async (t) => {
  for (const [commit, expected] of [[[busy("orders")], 2], [[busy()], 1], [[disconnect, busy("orders")], 1]]) {
    const { run, log } = await setUp(t, { begin: [silence], commit });
    let runs = 0;
    await run(() => ++runs, { attempts: 2 });
    assert.deepEqual([runs, log.includes("DISCARD")], [expected, expected === 2]);
  }
});

test("a refused branch ends the block before it prepares", async (t) => {
  const { run, calls, log } = await setUp(t, { enlist: [busy("card")] });
  await assert.rejects(run(({ tx }) => tx.prepare("card", {})), { name: "AbortedError", message: /by card/ });
  assert.deepEqual([calls.enlist.length, log.includes("PREPARE"), log.at(-1)], [1, false, "release"]);
});

test("a stale template is dropped, and its prepared branch is discarded", async (t) => {
  const { run, calls, log } = await setUp(t, { begin: [silence], commit: [failure(409, "TEMPLATE_STALE")] });
  await run(() => {}, { attempts: 2 });
  assert.deepEqual(log.slice(1, 5), ["PREPARE", "DISCARD", "ROLLBACK", "release"]);
  assert.deepEqual(calls.begin.map(({ template }) => template), ["t1", undefined]);
});

test("a rejected :commit is reported and discarded only if the transaction cannot commit", async (t) => {
  const [rejected, tooLate] = [failure(404, "UNKNOWN_PARTICIPANT"), failure(409, "TRANSACTION_COMMITTED")];
  for (const [commit, abort, name] of [
    [[disconnect, rejected], aborted(), "RejectedError"],
    [[disconnect, failure(409, "TEMPLATE_STALE")], aborted(), "AbortedError"],
    [[disconnect, rejected], failure(404, "NOT_FOUND"), "UnknownError"],
    [[disconnect, rejected], tooLate, "UnknownError"],
    [[rejected], tooLate, "UnknownError"],
    [[failure(409, "SEALED")], aborted(), "UnknownError"],
  ]) {
    const { run, log } = await setUp(t, { begin: [silence], commit, abort: [abort] });
    await assert.rejects(run(() => {}), { name });
    assert.deepEqual([log.includes("DISCARD"), log.at(-1)], [name !== "UnknownError", "release"]);
  }
});

test("a joined block that may have prepared is unknown unless its abort is confirmed", async (t) => {
  const { client } = await setUp(t, { abort: [failure(401, "UNAUTHENTICATED")] });
  const join = () => client.join(begun.join, { orders: pg(fakePool([], "PREPARE")) }, () => {});
  await assert.rejects(join(), { name: "UnknownError" });
  await assert.rejects(join(), { name: "Error", message: "PREPARE failed" });
});

test("if sql.begin fails, the block starts once more and waits", async (t) => {
  const { run, calls } = await setUp(t);
  await assert.rejects(run(assert.fail, { orders: pg(fakePool([], "BEGIN;\nMARK")) }), /MARK failed/);
  assert.deepEqual(calls.begin.map(({ started }) => started), [true, undefined]);
});

test("if sql.begin fails because decree has aborted, the abort is reported", async (t) => {
  const { run } = await setUp(t, { abort: [aborted()] });
  await assert.rejects(run(assert.fail, { orders: pg(fakePool([], "BEGIN;\nMARK")) }), { name: "AbortedError", reason: aborted().reason });
});

test("a payload that is not JSON aborts, even if the error is caught", async (t) => {
  const { run, calls } = await setUp(t);
  await assert.rejects(run(({ tx }) => tx.add("bank", 5n).catch(() => {})), TypeError);
  assert.deepEqual(calls.commit, []);
});

test("each add for one participant is its own branch of :commit, and the server may reject it", async (t) => {
  const { run, calls } = await setUp(t, { commit: [committed, failure(409, "DUPLICATE_BRANCH")] });
  const twice = ({ tx }) => Promise.all([tx.add("events", 1), tx.add("events", 2)]);
  await run(twice);
  assert.deepEqual(calls.commit[0].branches, [1, 2].map((json) => ({ participant: "events", json })));
  await assert.rejects(run(twice), { reason: "DUPLICATE_BRANCH" });
  assert.deepEqual(calls.abort.map(({ reason }) => reason), ["decree rejected a call with DUPLICATE_BRANCH"]);
});

test("a joined block's adds for one participant keep their order when the first is retried", async (t) => {
  const { client, calls } = await setUp(t, { enlist: [disconnect] });
  await client.join(begun.join, {}, ({ tx }) => {
    for (const payload = { n: 1 }; payload.n <= 3; payload.n++) tx.add("events", payload);
  });
  assert.deepEqual(calls.enlist.map(({ branch }) => branch.json.n), [1, 1, 2, 3]);
  assert.deepEqual(calls.enlist.map(({ headers }) => headers["decree-append"]), ["false", "false", "true", "true"]);
});

test("labels go with :begin, and with each later call only after a change", async (t) => {
  const { run, calls } = await setUp(t, { begin: [silence] });
  await run(async ({ tx }) => {
    tx.label({ order: "4711" });
    await tx.prepare("stock", {});
    tx.label({ app: "till", total: 10n, coupon: null });
    await tx.prepare("payments", {});
  }, { labels: { app: "shop", order: 4711, user: undefined } });
  const changed = { app: "till", order: "4711", total: "10" };
  assert.deepEqual([...calls.enlist, ...calls.commit].map(({ labels }) => labels), [undefined, changed, changed]);
  assert.deepEqual(calls.commit[0].begin.labels, { app: "shop", order: "4711" });
});

test(":abort carries the labels as valid text, and another attempt starts without them", async (t) => {
  const { run, calls } = await setUp(t);
  let count = 0;
  await run(({ tx }) => ++count === 1 && (tx.label({ note: "\ud83c" }), Promise.reject({ code: "40001" })), { attempts: 2, labels: {} });
  assert.deepEqual([calls.abort[0].labels, calls.commit[0].labels, calls.begin[0].labels], [{ note: "\ufffd" }, undefined, undefined]);
});

test("a joined block accepts labels and sends none", async (t) => {
  const { client, orders, calls } = await setUp(t);
  await client.join(begun.join, { orders, labels: { app: "billing" } }, ({ tx }) => (tx.label({ order: 1 }), tx.add("events", {})));
  assert.deepEqual(calls.enlist.map(({ labels }) => labels), [undefined, undefined]);
});

test("labels must be an object, unless they name a participant", async (t) => {
  const { client, orders, run } = await setUp(t);
  for (const labels of ["order=1", ["order"], new Map([["order", 1]]), null]) {
    await assert.rejects(run(assert.fail, { labels }), /labels must be an object/);
    await assert.rejects(run(({ tx }) => tx.label(labels)), /labels must be an object/);
    await assert.rejects(client.submit({}, { labels }), /labels must be an object/);
  }
  await client.transaction({ labels: orders }, ({ labels }) => labels.query("SELECT 1"));
});

test("only conflicts are retried, and the last error is thrown unchanged", async (t) => {
  const { run } = await setUp(t);
  for (const [cause, expected] of [[{ code: "40P01" }, 2], [{ errno: 1205 }, 2], [{ code: "23505" }, 1]]) {
    const error = new Error("the query failed", { cause });
    let runs = 0;
    await assert.rejects(run(() => ++runs && Promise.reject(error), { attempts: 2 }), (thrown) => thrown === error);
    assert.equal(runs, expected);
  }
});

test("settings reach :begin and :enlist, and a repeated :enlist keeps its ID", async (t) => {
  const { client, orders, run, calls } = await setUp(t, { enlist: [disconnect] });
  const options = { orders, isolation: "serializable", lockTimeoutMs: 1500 };
  await run(({ tx }) => client.join(tx.header, options, (joined) => joined.tx.add("events", {})), options);
  for (const [call] of [calls.begin, calls.enlist]) assert.deepEqual([call.isolation, call.lock_timeout, call.template], ["serializable", "1.5s", undefined]);
  const [first, repeated, second] = calls.enlist.map(({ headers }) => headers["decree-call-id"]);
  assert.ok(first === repeated && first !== second);
});

test("a participant can have the name of an option", async (t) => {
  const { client, orders, run } = await setUp(t);
  for (const name of ["attempts", "isolation", "lockTimeoutMs"]) {
    await client.transaction({ [name]: orders }, (handles) => handles[name].query("INSERT"));
    await assert.rejects(run(assert.fail, { [name]: 0 }), new RegExp(`${name} must be`));
  }
});

test("the client looks for the leader among the nodes that have not failed", async (t) => {
  const follower = (response) => response.writeHead(200, { "decree-follower": "true" }).end(JSON.stringify(committed));
  const nodes = await Promise.all([[disconnect], [follower, committed], [follower]].map((replies) => startNode(t, replies)));
  const client = new Client({ endpoints: nodes.map(({ url }) => url) });
  for (let i = 0; i < 4; i++) await client.submit({});
  assert.deepEqual(nodes.map(({ requests }) => requests.length), [1, 3, 1]);
});

test("placeholders are replaced, and the number of templates is bounded", () => {
  assert.equal(filler({ lock_name: "a{txid}" }, TXID)("{txid} {millis} {lock}"), `${TXID} 1688096058518 6282991161092605074`);
  const templates = new Templates();
  for (let i = 0; i < 300; i++) templates.set(String(i), begun.template);
  assert.equal(templates.size, 256);
});

// The scenario program that cmd/internal/tests/orm drives: node scenario.mjs [MODULE] STACK.
// It reads one JSON request per line, runs it through the ORM and the installed library, and
// prints one JSON response per line. MODULE is the path of a file that exports stacks, as stacks.mjs does.
import { AsyncResource } from "node:async_hooks";
import { subscribe } from "node:diagnostics_channel";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { setImmediate as nextTurn } from "node:timers/promises";
import { pathToFileURL } from "node:url";

// The pools are small so that sessions are reused. A hook needs the second connection.
const POOL_SIZE = 2;

const stacksURL = process.argv.length > 3 ? pathToFileURL(process.argv[2]) : new URL("stacks.mjs", import.meta.url);
const { stacks } = await import(stacksURL);
// The library must be the copy that the stack's adapter uses.
const decree = await import(pathToFileURL(createRequire(stacksURL).resolve("@decree-tx/client")));

class UserError extends Error {}
class Interruption extends Error {}

const outcomes = [
  [UserError, "user_error"],
  [Interruption, "interrupted"],
  [decree.AbortedError, "aborted"],
  [decree.UnknownError, "unknown"],
  [decree.DamagedError, "damaged"],
  [decree.RejectedError, "rejected"],
  [decree.UnavailableError, "rejected"],
  [decree.RefusedError, "refused"],
  [Object, "database_error"],
];

const open = stacks[process.argv.at(-1)];
if (!open) throw new Error(`usage: node scenario.mjs [MODULE] ${Object.keys(stacks).join("|")}`);
const databases = {};
let poolSize;
async function openDatabases(max) {
  poolSize = max;
  for (const name of ["orders", "billing"]) {
    const url = process.env[`${name.toUpperCase()}_URL`];
    if (url) databases[name] = await open(url, { max });
  }
}
const closeDatabases = () => Promise.all(Object.values(databases).map((database) => database.close()));
await openDatabases(POOL_SIZE);
const ambient = Object.values(databases).some((database) => database.ambient);
const client = new decree.Client();
const print = (message) => console.log(JSON.stringify(message));

// An interruption makes the function reject at once, while its steps keep running.
let interrupt, resume;
process.on("SIGUSR2", () => {
  print({ interrupted: true });
  interrupt?.(new Interruption("the time limit has passed"));
  resume?.();
});

// A late write starts when the library sends :commit, which is after PREPARE and before the ORM's COMMIT.
let onCommit;
subscribe("http.client.request.start", ({ request }) => {
  if (!request.path.endsWith(":commit")) return;
  onCommit?.();
  onCommit = undefined;
});

async function readNote(name, id, handle = databases[name].root) {
  return (await databases[name].read(handle, id))?.note ?? null;
}

// These are the ways to write that cmd/internal/tests/orm/escapes_test.go describes.
const onRoot = (name, id) => databases[name].insert(databases[name].root, id, "escape");
const inTransaction = (name, id) => databases[name].plain((handle) => databases[name].insert(handle, id, "escape"));
const routes = {
  named: (id) => onRoot("orders", id),
  second: (id) => inTransaction("orders", id),
  unnamed: (id) => onRoot("billing", id),
  "unnamed/transaction": (id) => inTransaction("billing", id),
  nested(id) {
    const { adapter, root, insert } = databases.billing;
    return client.transaction({ billing: adapter(root) }, ({ billing }) => insert(billing, id, "escape"));
  },
  submit: (id) => client.submit({ orders: { name: "insert", args: [id] } }),
  "child/timer": (id) => nextTurn().then(() => onRoot("orders", id)),
  read: (id) => Promise.all([readNote("billing", id), readNote("orders", id), databases.orders.plain((handle) => readNote("orders", id, handle))]),
  bystander: (id, _, { beforeBlock }) => beforeBlock(() => onRoot("orders", id)),
  outlive: (id, _, { pending, blockEnded }) => void pending.push(blockEnded.then(() => onRoot("orders", id))),
  ...(databases.orders?.hook && { hook: (id, handles) => databases.orders.hook(handles.orders, () => onRoot("orders", id)) }),
  ...Object.fromEntries(Object.keys(databases.orders?.routes ?? {}).map((name) => [name, (id) => databases.orders.routes[name](id)])),
};

async function runStep(step, handles, state) {
  const { response, offset, pending, afterBlock } = state;
  const { op, participant, json } = step;
  const id = (step.id ?? 0) + offset;
  const database = databases[step.db];
  // In an ambient block, the steps use nothing that the function receives.
  const tx = handles.tx && ambient ? decree.currentTransaction() : handles.tx;
  const handle = tx && ambient ? database?.root : handles[step.db];
  switch (op) {
    case "insert":
      return database.insert(handle, id, step.note_from ? String(response.prepared.at(-1)[step.note_from]) : (step.note ?? ""));
    case "read":
      return response.reads.push(await readNote(step.db, id, handle));
    case "sql":
      return database.raw(handle, step.sql);
    case "query": {
      const [first = {}] = await database.rows(handle, step.sql);
      return response.reads.push(Object.values(first)[0]?.toString() ?? null);
    }
    case "swallow":
      return database.insert(handle, id, "duplicate").catch(() => {});
    case "raise":
      throw new UserError("the application's own error");
    case "abort":
      response.outcome = "aborted";
      return tx.abort();
    case "add":
      return tx.add(participant, json);
    case "prepare":
      return response.prepared.push((await tx.prepare(participant, json)) ?? null);
    case "hook": {
      const hook = async () => response.hooks.push(await readNote(step.db, id));
      return database.afterCommit ? pending.push(database.afterCommit(handle, hook)) : afterBlock.push(hook);
    }
    case "late_write":
      onCommit = AsyncResource.bind(() => pending.push(database.insert(handles[step.db], id, "late").then(() => "accepted", () => "rejected").then((late) => {
        response.late = late;
      })));
      return;
    case "escape": {
      const take = () => routes[step.route](id, handles, state);
      return step.outside ? decree.outsideTransaction(take) : take();
    }
    case "pause":
      print({ paused: tx.header, txid: tx.txid });
      return new Promise((resolve) => (resume = resolve));
    default:
      throw new Error(`unknown op ${op}`);
  }
}

async function runBlock(request, steps, state) {
  const { response } = state;
  if (request.read) return { outcome: "read", ...(await client.read(request.read)) };
  const names = request.databases ?? [];
  const runSteps = async (handles) => {
    const run = ++response.runs;
    state.afterBlock = [];
    response.ran = true;
    response.txid = handles.tx.txid;
    for (const step of steps) {
      try {
        if (!step.run || step.run === run) await runStep(step, handles, state);
      } catch (error) {
        if (!step.catch) throw error;
      }
    }
    return request.value;
  };
  const interrupted = new Promise((_, reject) => (interrupt = reject));
  interrupted.catch(() => {}); // The function may not be running.
  const work = request.repeat ? runSteps : (handles) => {
    const running = runSteps(handles);
    state.pending.push(running);
    return Promise.race([interrupted, running]);
  };
  if (request.plain) {
    response.ran = true;
    for (const name of names) {
      await databases[name].plain(async (handle) => {
        for (const step of steps.filter(({ db }) => db === name)) await runStep(step, { [name]: handle }, state);
      });
    }
    return { outcome: "committed" };
  }
  if (steps[0]?.op === "nested") {
    const name = names[0] ?? "orders";
    await databases[name].plain((handle) => client.transaction({ [name]: databases[name].adapter(handle) }, () => (response.ran = true)));
    return { outcome: "committed" };
  }
  const options = Object.fromEntries(names.map((name) => [name, databases[name].adapter(databases[name].root)]));
  options.timeoutMs = request.timeout_ms || undefined;
  if (request.attempts) options.attempts = request.attempts;
  if (request.isolation) options.isolation = request.isolation;
  if (request.lock_timeout_ms) options.lockTimeoutMs = request.lock_timeout_ms;
  if (ambient) options.ambient = true;
  if (request.join) return { value: await client.join(request.join, options, work), outcome: response.outcome ?? "joined" };
  const { txid, value, replayed } = await client.transactionWithResult({ ...options, key: request.key || undefined }, work);
  for (const hook of state.afterBlock) await hook();
  return { outcome: "committed", txid, value, replayed };
}

async function runOnce(request, offset) {
  const response = { ran: false, runs: 0, replayed: false, reads: [], hooks: [], prepared: [] };
  let endBlock;
  const state = { response, offset, pending: [], afterBlock: [] };
  if (request.steps?.some(({ op }) => op === "escape")) {
    state.beforeBlock = AsyncResource.bind((work) => work());
    state.blockEnded = new Promise((resolve) => (endBlock = resolve));
  }
  try {
    Object.assign(response, await runBlock(request, request.steps ?? [], state));
  } catch (error) {
    const [, outcome] = outcomes.find(([type]) => error instanceof type);
    Object.assign(response, { outcome, error: error.message, values: error.reason?.values, txid: error.txid ?? response.txid });
  }
  onCommit = interrupt = undefined;
  endBlock?.();
  await Promise.allSettled(state.pending);
  for (const step of request.after ?? []) {
    const run = (handle) => runStep(step, { [step.db]: handle }, state);
    await (step.op === "read" ? run() : databases[step.db].plain(run)).catch((error) => {
      if (!step.catch) Object.assign(response, { outcome: "database_error", error: `after the block: ${error.message}` });
    });
  }
  return response;
}

// Returns the response of the last order, or of the first one that did not commit.
async function repeat(request) {
  const clients = request.clients || 1;
  if (clients > poolSize) {
    await closeDatabases();
    await openDatabases(clients);
  }
  const start = performance.now();
  let next = 0, last, failed;
  await Promise.all(Array.from({ length: clients }, async () => {
    while (next < request.repeat && !failed) {
      last = await runOnce(request, next++);
      if (last.outcome !== "committed") failed ??= last;
    }
  }));
  return { ...(failed ?? last), seconds: (performance.now() - start) / 1000 };
}

// An empty line resumes a paused function. The program also ends if its input closes during a pause.
let responded = Promise.resolve();
print({ ready: true, routes: Object.keys(routes) });
for await (const line of createInterface({ input: process.stdin })) {
  const request = line && JSON.parse(line);
  if (request) responded = responded.then(() => (request.repeat ? repeat(request) : runOnce(request, 0))).then(print);
  else resume?.();
}
resume?.();
await responded;
client.close();
await closeDatabases();

// The state that the nodes report once a second, and the samples of the last hour.

import { access } from "./access.js";
import { events, get, now, session } from "./api.js";
import { time } from "./dom.js";
import { released } from "./hold.js";

const HOUR = 3600 * 1000;
const SILENCE = 5000; // without a message for so long, the connection is taken for dead
const POLL = 2000;
const listeners = new Set();

export const live = {
  state: "connecting", // live, lost, denied
  problem: undefined,
  views: [],
  troubles: [], // the worst first
  notes: [],
  summary: "", // such as "All is well.", if there are no troubles
  participants: [], // the state of each
  health: undefined, // the checks of each member
  tolerance: "", // how many more nodes can fail, in words
  at: undefined,
  history: [], // samples, oldest first; replaced, never modified
  get own() { return this.views[0]; },
  get leader() { return this.views.find((v) => v.leading); },
  get halted() { return Boolean((this.leader ?? this.own)?.status?.lost_log?.halted); },
  subscribe(f, signal) {
    listeners.add(f);
    signal.addEventListener("abort", () => listeners.delete(f));
    f();
  },
};

let due;
function tell() {
  due ??= released().then(() => {
    due = undefined;
    listeners.forEach((f) => f());
  });
}

// A busy node can miss a poll, and elections take seconds, so these problems are shown only if they persist.
const LASTING = { node: 3000, replication: 2000, majority: 3000, election: 15000 };
const since = new Map();

function lasting(troubles) {
  const keys = new Set(troubles.map((t) => t.kind));
  for (const kind of since.keys()) if (!keys.has(kind)) since.delete(kind);
  return troubles.filter(({ kind }) => {
    if (!since.has(kind)) since.set(kind, performance.now());
    return performance.now() - since.get(kind) >= (LASTING[kind] ?? 0);
  });
}

// lastHour appends samples and drops the expired ones. Charts need ascending times, and a clock can step back.
function lastHour(known, added) {
  const all = [...known, ...added].sort((a, b) => time(a.time) - time(b.time));
  const start = time(all.at(-1)?.time) - HOUR;
  return all.filter((sample) => time(sample.time) >= start);
}

// take applies a message. The first message of a stream has the whole history.
function take({ views = [], troubles = [], notes = [], summary = "", participants = [], health, tolerance = "", history = [] }, first) {
  Object.assign(live, { views, notes, summary, participants, health, tolerance });
  live.troubles = lasting(troubles);
  live.at = performance.now();
  live.state = "live";
  if (first || history.length > 0) live.history = lastHour(first ? [] : live.history, history);
  tell();
}

// statuses replaces the stream for a caller who may read only this node's status.
async function* statuses(signal) {
  for (;;) {
    const status = await get("/v1/cluster", { signal });
    yield { views: [{ node: status.node, status }] };
    await new Promise((r) => setTimeout(r, POLL));
  }
}

let attempt;

async function follow() {
  attempt?.abort();
  const mine = (attempt = new AbortController());
  for (let failures = 0; !mine.signal.aborted; failures++) {
    const call = new AbortController();
    mine.signal.addEventListener("abort", () => call.abort());
    let watch = setTimeout(() => call.abort(), SILENCE);
    try {
      let first = true;
      const feed = access.allows("Live/WatchCluster") ? events("/v1/live:watch?history=true&checks=true", call.signal) : statuses(call.signal);
      for await (const message of feed) {
        failures = 0;
        clearTimeout(watch);
        watch = setTimeout(() => call.abort(), SILENCE);
        take(message, first);
        first = false;
      }
      live.problem = undefined;
    } catch (e) {
      live.problem = e;
    } finally {
      clearTimeout(watch);
    }
    if (mine.signal.aborted) return;
    const denied = live.problem?.status === 401 || live.problem?.status === 403;
    live.state = denied ? "denied" : "lost";
    tell();
    if (denied) return;
    await new Promise((r) => setTimeout(r, Math.min(5000, 250 * 2 ** Math.min(failures, 5)) * (0.5 + Math.random())));
  }
}

// The next identity must not see the data of the previous one.
session.onChange(() => {
  attempt?.abort();
  Object.assign(live, { state: "connecting", views: [], troubles: [], notes: [], summary: "", participants: [], health: undefined, history: [] });
});
access.onChange(follow);

// The oldest unfinished transaction, and its age in ms.
export function oldest() {
  const v = live.leader ?? live.own;
  const since = time(v?.oldest);
  return since === undefined ? undefined : { txid: v.oldest_txid, key: v.oldest_key, age: Math.max(0, now() - since) };
}

// Shows the node's judgements of the cluster and of a transaction. They come from transport/troubles, as do those of the
// command line, and the web UI makes none of its own.

import { get, query } from "./api.js";
import { abridged, h } from "./dom.js";

const MAX_VERDICTS = 100; // the API's limit for one call

// withVerdicts returns the current state of some transactions, each with its verdict. It leaves out unknown txids.
export async function withVerdicts(txids, signal) {
  const all = [];
  for (let from = 0; from < txids.length; from += MAX_VERDICTS) {
    const { transactions, verdicts } = await get(`/v1/verdicts${query({ txids: txids.slice(from, from + MAX_VERDICTS) })}`, { signal });
    all.push(...transactions.map((x, i) => ({ ...x, verdict: verdicts[i] })));
  }
  return all;
}

// renewed returns transactions with their current states and verdicts, or unchanged if the request fails.
export async function renewed(some, signal) {
  const current = new Map((await withVerdicts(some.map((x) => x.txid), signal).catch(() => [])).map((x) => [x.txid, x]));
  // After a restore, only a lookup by key knows the key.
  return some.map((x) => (current.has(x.txid) ? { ...current.get(x.txid), key: x.key } : x));
}

// stuck reports whether a verdict blames a participant that is failing.
export const stuck = (verdict) => verdict?.kind === "participant";

// halt reports whether a trouble says that the cluster has halted.
export const halt = (t) => t.kind === "lost-log" && t.subject === "halted";

// alarm labels damage and a halt with a word and a symbol, so that they do not depend on colour. It is false for other troubles.
export const alarm = (t) => (t.kind === "damage" || halt(t)) && [h("strong", { class: "damage-label" }, halt(t) ? "Halted" : "Damage"), " "];

// place is where a trouble of the cluster can be looked at.
export const place = ({ kind, subject }) => (kind === "damage" || kind === "transaction" ? `#/tx/${subject}` : ["participant", "lock", "failover", "prepared", "dsn", "paused", "finding"].includes(kind) ? `#/participants/${encodeURIComponent(subject)}`
  : kind === "delivery" ? `#/deliveries/${encodeURIComponent(subject)}` : "#/cluster");

// told is a trouble in its three sentences.
export const told = (t) => [alarm(t), h("a", { href: place(t), title: t.problem }, abridged(t.problem)), ` ${t.lost} ${t.remedy}`];

// headlines splits troubles into those for the banner and the rest. The banner has the first
// trouble, and also the first damage, which a node that is down must not hide.
export function headlines(troubles) {
  const first = [...new Set([troubles[0]?.kind === "lost-log" && troubles[0], troubles.find((t) => t.kind === "damage"), troubles[0]])].filter(Boolean);
  return [first, troubles.filter((t) => !first.includes(t))];
}

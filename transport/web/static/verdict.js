// Explains a transaction's state in three sentences: what is wrong and where, whether anything
// is lost, and what to do. The wording follows transport/troubles.

import { access } from "./access.js";
import { now } from "./api.js";
import { abridged, and, h, spoken, time, word } from "./dom.js";
import { live } from "./live.js";

const ended = (b) => b.acknowledged !== undefined || b.earlier || (b.receipt && b.receipt !== "RECEIPT_UNSPECIFIED");
const left = (b) => b.vote === "VOTE_READ_ONLY" || (b.resolved && b.resolved !== "OUTCOME_UNSPECIFIED");
// These three patterns match the ones in transport/troubles.
const silent = /refused$|unreachable|no such host|deadline|time(d )?out|reset by peer|EOF|no answer|starting or stopping|go on once|cannot resolve the host|no route to host|socket does not exist|^no such file or directory$/i;
const wrapping = /^.*(desc = |Error while dialing: |: connect: |: write: |: read: |: lookup \S+ on \S+: |open participant "[^"]*": |check commits: |\w+ [0-9a-f-]{36}\/\d+: )/;
const grpcCode = / \([A-Z][A-Za-z]+\)$/;

const of = (branches) => and([...new Set(branches.map((b) => b.participant))]);
const haveOrHas = (branches) => (new Set(branches.map((b) => b.participant)).size === 1 ? "has" : "have");

// verdict reads a transaction, from a list or with what a timeline adds to its branches.
// It is undefined of one that went well.
export function verdict(x, branches = x.branches) {
  const damaged = branches.filter((b) => /HEURISTIC/.test(b.receipt ?? b.outcome ?? ""));
  const held = branches.filter((b) => b.waits_for_database);
  const dropped = branches.find((b) => b.resolved === "OUTCOME_ABORTED");
  if (held.length > 0 && dropped && damaged.every(left)) return stranded(held, dropped);
  if (damaged.length > 0) return damage(damaged, branches);
  if (!x.finished && live.troubles.some((t) => t.kind === "lost-log" && t.subject === "halted")) return halted;
  if (x.finished && x.branches_unknown) return recovered;
  switch (x.state) {
    case "STATE_ACTIVE": return { problem: `The application has kept this transaction open for ${waited(x.staged)}.`, ...undecided };
    case "STATE_PREPARING": return preparing(x, branches);
    case "STATE_COMMITTING": return delivering(x, branches, "commit", "committed");
    case "STATE_ABORTING": return delivering(x, branches, "abort", "rolled back");
    case "STATE_ABORTED": return aborted(x.reason);
    default: return unconfirmed(branches.filter((b) => b.unconfirmed));
  }
}

const unconfirmed = (gone) => (gone.length === 0 ? undefined : {
  problem: `The commit at ${of(gone)} is unconfirmed, because no instance acknowledged it before the branch was gone.`,
  lost: 'It counts as committed, as "missing: committed" allows.', remedy: "No action is needed, unless the resource has lost data.",
});

function heldBack(branches) {
  const held = branches.filter((b) => b.waits_for_database);
  return held.length ? ` The delivery to ${of(held)} waits until the databases have the commit.` : "";
}

const mayResolve = (b) => access.allows("Operations/ResolveBranch") && access.manages(b.participant);

const stranded = (held, dropped) => ({
  problem: `The delivery to ${of(held)} is held back, because the branch at ${dropped.participant} was resolved as aborted.`,
  lost: "It may announce a change that does not exist.",
  remedy: held.every(mayResolve) ? "To discard it, resolve it as committed. To send it anyway, select Resend." : "Ask an operator to discard it or send it anyway.",
});

const halted = { problem: "The cluster has halted.", lost: "This transaction may have gone further than the log shows.", remedy: "It waits until an operator recovers the cluster." };

const recovered = {
  problem: "This commit was recovered after its record was lost, so it may have more branches than decree has found.",
  lost: "decree commits its prepared branches, but sends no forgotten requests or messages.", remedy: "See decree cluster recovery-report",
};

const undecided = { lost: "Nothing has been committed yet.", remedy: "The transaction aborts automatically if it times out." };

const waited = (stamp) => spoken(now() - (time(stamp?.time) ?? now()));

function preparing(x, branches) {
  const open = branches.filter((b) => !b.answered && !b.waits_for && (!b.vote || b.vote === "VOTE_UNSPECIFIED"));
  const waits = [...new Set(branches.map((b) => b.waits_for).filter(Boolean))].map((why) => {
    const queued = branches.filter((b) => b.waits_for === why);
    return queued.length === 1 ? `The prepare at ${of(queued)} waits for ${why}.` : `The prepares at ${of(queued)} wait for ${why}.`;
  });
  if (!x.staged) return { ...undecided, problem: [...waits, "The transaction is not in the log yet."].join(" "), remedy: "It is refused or aborted if it cannot finish in time." };
  if (open.length) waits.unshift(`Waiting for ${of(open)} to vote (${waited(x.staged)} so far).`);
  return { problem: waits.join(" ") || "All participants have voted, and the decision is being logged.", ...undecided };
}

function delivering(x, branches, what, done) {
  const owed = branches.filter((b) => !ended(b) && !left(b));
  const loads = new Map((live.leader?.loads ?? []).map((l) => [l.participant, l]));
  const failing = owed.filter((b) => b.error || b.last_error);
  const troubled = failing.length ? failing : owed.filter((b) => loads.get(b.participant)?.failures > 0);
  const confirmed = branches.filter(ended);
  const lost = (confirmed.length ? `Nothing is lost: ${of(confirmed)} ${haveOrHas(confirmed)} ${done}.` : `Nothing is lost: the decision to ${what} is logged.`) + heldBack(branches);
  if (troubled.length === 0) {
    const problem = owed.length ? `Waiting for ${of(owed)} to acknowledge the ${what} (${waited(x.decided)} so far).` : `All participants have acknowledged the ${what}.`;
    return { problem, lost, remedy: "decree finishes the transaction automatically." };
  }
  // Each participant has its own error and its own outage, so describe the one that began first.
  // An outage can be much older than a transaction that has just joined the queue.
  const since = (b) => Math.min(time(x.decided?.time) ?? now(), time(loads.get(b.participant)?.failing_since) ?? Infinity);
  const first = troubled.reduce((a, b) => (since(b) < since(a) ? b : a));
  const error = cause(first.error || first.last_error || loads.get(first.participant)?.last_error || "");
  const away = !error || silent.test(error);
  const remedy = error.startsWith("no instance of the application")
    ? `Run an instance of the application that can reach both ${first.participant} and decree; it finishes the branches automatically.`
    : `${away ? "Start" : "Fix"} ${first.participant}; decree retries automatically.`;
  const others = troubled.filter((b) => b.participant !== first.participant);
  return {
    problem: `${first.participant} has been ${away ? "unreachable" : "failing"} for ${spoken(now() - since(first))}${error && `: ${error}`}.${others.length ? ` Delivery to ${of(others)} is also failing.` : ""}`,
    lost, remedy, participant: first.participant,
  };
}

// cause returns the last part of an error, like troubles.Cause. It keeps the quotes that belong
// to the cause, which may end in a command for the operator to copy.
export function cause(error) {
  const trim = (text) => text.replace(/^[. ]+|[. ]+$/g, "");
  const text = trim(error.replace(/[«»]/g, "").replace(wrapping, "").replace(grpcCode, ""));
  const quotes = text.replaceAll('\\"', "").split('"').length - 1;
  // An odd quote at the end closed a gRPC description whose beginning was removed.
  return trim(quotes % 2 === 1 ? text.replace(/"$/, "") : text.replace(/^"([^"]*)"$/, "$1"));
}

const reasons = {
  ABORT_CODE_VOTE: (who) => `${who} voted no`,
  ABORT_CODE_UNAVAILABLE: (who) => `${who} did not return a valid vote`,
  ABORT_CODE_TIMEOUT: () => "The transaction timed out",
  ABORT_CODE_CLIENT: () => "The application aborted the transaction",
  ABORT_CODE_PRESUMED: () => "The transaction was presumed aborted, because its outcome was requested before it was logged",
  ABORT_CODE_REFUSED: () => "decree rejected the transaction after it had started",
  ABORT_CODE_OPERATOR: () => "An operator aborted the transaction",
};

// deadlocked reports whether an abort ended a deadlock, as txn.Reason.Deadlock does.
export const deadlocked = (reason) => Boolean(reason?.retry && reason.detail?.startsWith("deadlock: "));

function aborted(reason) {
  if (!reason) return undefined;
  if (deadlocked(reason)) {
    return {
      problem: `The transaction was aborted to end a ${reason.detail.replace(/\.$/, "")}.`, lost: "No changes were committed.",
      remedy: "decree normally retries it under a new ID. A client that chose its own ID must submit it again.",
    };
  }
  const words = reasons[reason.code]?.(reason.participant || "A participant") ?? word(reason.code, "ABORT_CODE");
  return {
    problem: `${words}${reason.detail ? `: ${reason.detail.replace(/\.$/, "")}` : ""}.`, lost: "No changes were committed.",
    remedy: reason.retry ? "The transaction may succeed if you retry it." : "",
  };
}

const damages = {
  RECEIPT_HEURISTIC_ABORT: ["rolled back or lost a branch that should have committed", "That participant is missing the change."],
  RECEIPT_HEURISTIC_COMMIT: ["committed a branch that should have been rolled back", "That participant has a change that it should not have."],
  RECEIPT_HEURISTIC_HAZARD: ["cannot determine the outcome of a prepared branch: it was ended manually, the data was restored, or an application stopped while finishing it", "The change may be lost at that participant."],
};

const unknownRequest = ["may or may not have carried out a request", "decree has kept the request but does not retry it."];

function damage(damaged, branches) {
  const open = damaged.filter((b) => !left(b));
  const b = open[0] ?? damaged[0];
  const [problem, lost] = b.resendable && b.receipt === "RECEIPT_HEURISTIC_HAZARD" ? unknownRequest : damages[b.receipt] ?? damages[b.outcome] ?? damages.RECEIPT_HEURISTIC_HAZARD;
  const remedy = b.resendable
    ? `Check the service's records, then ${mayResolve(b) ? "select Resend, or Resolve to record the outcome" : "ask an operator to resend or resolve the request"}.`
    : `Repair the data at ${b.participant}, then ${mayResolve(b) ? "select Resolve" : "ask an operator"} to record the outcome.`;
  return {
    problem: `${b.participant} ${problem}${b.evidence ? ` (${b.evidence})` : ""}.`, lost: lost + heldBack(branches),
    remedy: open.length ? remedy : "An operator has resolved the branch.", damaged: open.length > 0,
  };
}

// place is where a trouble of the cluster can be looked at.
export const place = ({ kind, subject }) => (kind === "damage" || kind === "transaction" ? `#/tx/${subject}` : ["participant", "lock", "failover", "prepared", "dsn", "paused", "finding"].includes(kind) ? `#/participants/${encodeURIComponent(subject)}`
  : kind === "delivery" ? `#/deliveries/${encodeURIComponent(subject)}` : "#/cluster");

// damageLabel marks damage with a word and a symbol, so that it does not depend on colour.
export const damageLabel = () => [h("strong", { class: "damage-label" }, "Damage"), " "];

// told is a trouble in its three sentences.
export const told = (t) => [t.kind === "damage" && damageLabel(), h("a", { href: place(t), title: t.problem }, abridged(t.problem)), ` ${t.lost} ${t.remedy}`];

// headlines splits troubles into those for the banner and the rest. The banner has the first
// trouble, and also the first damage, which a node that is down must not hide.
export function headlines(troubles) {
  const first = [...new Set([troubles[0]?.kind === "lost-log" && troubles[0], troubles.find((t) => t.kind === "damage"), troubles[0]])].filter(Boolean);
  return [first, troubles.filter((t) => !first.includes(t))];
}

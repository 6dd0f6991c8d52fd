// What somebody who was woken up wants to know, a sentence each: what is wrong and where,
// whether anything is lost, and what to do. decree status says it in the same words.

import { now } from "./api.js";
import { and, h, spoken, time, word } from "./dom.js";
import { live } from "./live.js";

const ended = (b) => b.acknowledged !== undefined || b.earlier || (b.receipt && b.receipt !== "RECEIPT_UNSPECIFIED");
const left = (b) => b.vote === "VOTE_READ_ONLY" || (b.resolved && b.resolved !== "OUTCOME_UNSPECIFIED");
// These three are those of transport/troubles.
const silent = /refused$|unreachable|no such host|deadline|time(d )?out|reset by peer|EOF|no answer|starting or stopping|go on once/i;
const wrapping = /^.*(desc = |Error while dialing: |: connect: |: write: |: read: |: lookup \S+ on \S+: |open participant "[^"]*": |\w+ [0-9a-f-]{36}\/\d+: )/;
const grpcCode = /"? \([A-Z][A-Za-z]+\)$/;

const of = (branches) => and([...new Set(branches.map((b) => b.participant))]);
const haveOrHas = (branches) => (new Set(branches.map((b) => b.participant)).size === 1 ? "has" : "have");

// verdict reads a transaction, from a list or with what a timeline adds to its branches.
// It is undefined of one that went well.
export function verdict(x, branches = x.branches) {
  const damaged = branches.filter((b) => /HEURISTIC/.test(b.receipt ?? b.outcome ?? ""));
  if (damaged.length > 0) return damage(damaged);
  switch (x.state) {
    case "STATE_ACTIVE": return { problem: `Its application adds branches, for ${waited(x.staged)}.`, lost: "Nothing is changed yet.", remedy: "It aborts by itself when its time is over." };
    case "STATE_PREPARING": return preparing(x, branches);
    case "STATE_COMMITTING": return delivering(x, branches, "commit", "committed");
    case "STATE_ABORTING": return delivering(x, branches, "abort", "rolled back");
    case "STATE_ABORTED": return aborted(x.reason);
    default: return undefined;
  }
}

const waited = (stamp) => spoken(now() - (time(stamp?.time) ?? now()));

function preparing(x, branches) {
  const open = branches.filter((b) => !b.answered && (!b.vote || b.vote === "VOTE_UNSPECIFIED"));
  return {
    problem: open.length ? `The vote of ${of(open)} is awaited, for ${waited(x.staged)}.` : "Every vote is there, and the decision is being written.",
    lost: "Nothing is changed yet.", remedy: "It aborts by itself when its time is over.",
  };
}

function delivering(x, branches, what, done) {
  const owed = branches.filter((b) => !ended(b) && !left(b));
  const loads = new Map((live.leader?.loads ?? []).map((l) => [l.participant, l]));
  const failing = owed.filter((b) => b.error || b.last_error);
  const troubled = failing.length ? failing : owed.filter((b) => loads.get(b.participant)?.failures > 0);
  const told = branches.filter((b) => ended(b));
  const lost = told.length ? `Nothing is lost: ${of(told)} ${haveOrHas(told)} ${done}.` : `Nothing is lost: the decision to ${what} stands.`;
  if (troubled.length === 0) return { problem: `${[...new Set(owed.map((b) => b.participant))].join(" or ") || "Nobody"} is still to confirm the ${what}, for ${waited(x.decided)}.`, lost, remedy: "decree goes on by itself." };
  const error = troubled.map((b) => b.error || b.last_error || loads.get(b.participant)?.last_error).find(Boolean) ?? "";
  const away = !error || silent.test(cause(error));
  return {
    problem: `${of(troubled)} ${haveOrHas(troubled)} not ${away ? "answered" : done} for ${waited(x.decided)}${error && `: ${cause(error)}`}.`,
    lost, remedy: `${away ? "Start" : "Mend"} ${of(troubled)}; decree goes on by itself.`, participant: troubled[0].participant,
  };
}

// cause is the end of an error, without the call that it came of.
export const cause = (error) => error.replace(wrapping, "").replace(grpcCode, "").replace(/^[". ]+|[". ]+$/g, "");

const reasons = {
  ABORT_CODE_VOTE: (who) => `${who} voted no`,
  ABORT_CODE_UNAVAILABLE: (who) => `${who} did not answer, or not clearly`,
  ABORT_CODE_TIMEOUT: () => "Its time ran out",
  ABORT_CODE_CLIENT: () => "Its application ended it",
  ABORT_CODE_PRESUMED: () => "It was asked about before it was known",
  ABORT_CODE_REFUSED: () => "decree refused it after it had begun",
  ABORT_CODE_OPERATOR: () => "An operator ended it",
};

// deadlocked reports whether an abort ended a deadlock, as txn.Reason.Deadlock does.
export const deadlocked = (reason) => Boolean(reason?.retry && reason.detail?.startsWith("deadlock: "));

function aborted(reason) {
  if (!reason) return undefined;
  if (deadlocked(reason)) {
    return {
      problem: `It was aborted to end a ${reason.detail.replace(/\.$/, "")}.`, lost: "Nothing was changed anywhere.",
      remedy: "decree normally runs it again under a new txid. A client that chose the txid must submit it again.",
    };
  }
  const words = reasons[reason.code]?.(reason.participant || "A participant") ?? word(reason.code, "ABORT_CODE");
  return {
    problem: `${words}${reason.detail ? `: ${reason.detail.replace(/\.$/, "")}` : ""}.`, lost: "Nothing was changed anywhere.",
    remedy: reason.retry ? "The same may commit when it is submitted again." : "",
  };
}

const damages = {
  RECEIPT_HEURISTIC_ABORT: ["has rolled back what was to be committed", "That change is lost there."],
  RECEIPT_HEURISTIC_COMMIT: ["has committed what was to be rolled back", "A change is there that should not be."],
  RECEIPT_HEURISTIC_HAZARD: ["can't tell what became of a prepared branch: somebody ended it by hand, or restored it", "Its change may be lost there."],
};

function damage(branches) {
  const open = branches.filter((b) => !left(b));
  const b = open[0] ?? branches[0];
  const [problem, lost] = damages[b.receipt] ?? damages[b.outcome] ?? damages.RECEIPT_HEURISTIC_HAZARD;
  return {
    problem: `${b.participant} ${problem}${b.evidence ? ` (${b.evidence})` : ""}.`, lost,
    remedy: open.length ? `Mend the data at ${b.participant}, then take note of it with Resolve.` : "An operator has taken note of it.",
  };
}

// place is where a trouble of the cluster can be looked at.
export const place = ({ kind, subject }) => (kind === "damage" || kind === "transaction" ? `#/tx/${subject}` : kind === "participant" || kind === "lock" ? `#/participants/${encodeURIComponent(subject)}` : "#/cluster");

// told is a trouble in its three sentences.
export const told = (t) => [h("a", { href: place(t) }, t.problem), ` ${t.lost} ${t.remedy}`];

// One transaction, as it came to where it is.

import { access } from "./access.js";
import { exactNumbers, get, query } from "./api.js";
import { abort, examine, operator, resendBranch, resolve, showRequest } from "./actions.js";
import { abridged, clock, count, day, h, passage, show, span, time, update, word } from "./dom.js";
import { labelLinks } from "./labels.js";
import { against, draw, plot, waitKinds, waitLabels } from "./timeline.js";
import { alarm, place, stuck } from "./verdict.js";
import { listAddress } from "./visits.js";

const PACE = 1000; // of asking again, while it is unfinished
const FINISHED_PACE = 3000;

const titles = {
  active: "Open for new branches", preparing: "Preparing", committing: "Committed, delivery pending",
  aborting: "Aborted, delivery pending", committed: "Committed", aborted: "Aborted",
};

export function transaction(main, signal, txid) {
  const head = h("div", {});
  const figure = h("figure", { class: "card drawing" });
  const table = h("section", { class: "card" });
  const caption = h("figcaption", {});
  const canvas = h("div", { class: "canvas-box" });
  figure.append(canvas, caption);
  show(main, head, figure, table);
  const examined = new Map(); // the result of the last status check or resend, by branch
  let answer;
  let malformed = false;
  let asked; // when it came, by this browser's clock

  function picture() {
    if (!answer) return;
    const fromAsOf = performance.now() - asked;
    const asOf = Math.max(0, ...(answer.recordings ?? []).map((r) => time(r.as_of) ?? 0));
    const p = plot(answer, asOf ? asOf + fromAsOf : undefined);
    const { svg, linear } = draw(p, Math.max(300, canvas.clientWidth));
    update(canvas, svg);
    update(caption, legend(p), h("p", { class: "dim" },
      linear ? "The time axis is linear. " : "The time axis is not to scale: long waits are compressed. ",
      recorded(p, answer)));
    return p;
  }

  function all() {
    const p = picture();
    if (answer.transaction.key) document.title = `${answer.transaction.key} · Transactions · decree`;
    update(head, heading(p, answer, refresh));
    update(table, branches(p, answer.transaction, refresh, examined), members(answer));
  }

  async function refresh() {
    try {
      answer = await get(`/v1/transactions/${encodeURIComponent(txid)}/timeline?unstaged=true`, { signal, reviver: exactNumbers });
      asked = performance.now();
      figure.hidden = table.hidden = false;
      all();
    } catch (e) {
      if (e.name === "AbortError") return;
      malformed = e.status === 400;
      if (!answer || e.status === 404) {
        figure.hidden = table.hidden = true;
        update(head, h("div", { class: "head" }, h("h1", {}, e.status === 404 || e.status === 400 ? "Transaction not found" : "Cannot load this transaction")), h("p", { class: "empty" }, e.message), h("p", {}, h("a", { href: "#/tx" }, "All transactions")));
      }
    }
  }

  async function keep() {
    if (!answer || !document.hidden) await refresh();
    // A finished transaction changes too, for example when its database loses the commit.
    if (!signal.aborted && !malformed) setTimeout(keep, answer?.transaction.finished ? FINISHED_PACE : PACE);
  }
  keep();
  const size = new ResizeObserver(() => answer && picture());
  size.observe(canvas);
  signal.addEventListener("abort", () => size.disconnect());
}

const members = ({ members: all = [], members_partial: partial }) => (all.length > 0 || partial) && [
  h("h2", { class: "members" }, "Members"), h("ul", {}, all.map((txid) => h("li", {}, h("a", { href: `#/tx/${txid}` }, h("code", {}, txid))))),
  partial && h("p", { class: "dim" }, "There may be more members, because only the transactions closest in time were searched.")];

const mayAbort = (x) => x.owner === access.caller?.identity || x.branches.every((b) => access.uses(b.participant));

function heading(p, answer, refresh) {
  const x = answer.transaction;
  const name = word(x.state, "STATE");
  const bad = /HEURISTIC/.test(x.damage ?? "");
  const v = answer.verdict;
  const labels = labelLinks(x);
  const copy = h("button", { class: "quiet", onclick: async ({ currentTarget: pressed }) => {
    await navigator.clipboard?.writeText(x.txid);
    pressed.textContent = "Copied";
    setTimeout(() => { pressed.textContent = "Copy ID"; }, 1200);
  } }, "Copy ID");
  const facts = [
    p.decidedAt !== undefined && ["Time to decision", span(p.decidedAt - p.start)],
    p.over && ["Total time", span(p.finished.at - p.start)],
    !p.over && p.asOf !== undefined && ["Elapsed", span(p.asOf - p.start)],
    !p.decided && p.deadline !== undefined && p.asOf !== undefined && ["Times out in", span(Math.max(0, p.deadline - p.asOf))],
    ["Started", `${day(p.start)} ${clock(p.start)}`],
    x.owner && ["Owner", h("a", { href: `#/tx${query({ owner: x.owner })}` }, x.owner)],
    ["Type", x.interactive ? "interactive" : x.batch === x.txid ? "batch" : "one-shot"],
    x.batch && x.batch !== x.txid && ["Batch", h("a", { href: `#/tx/${x.batch}` }, x.batch)],
    p.decided && ["Decision", `log entry ${p.decided.index}, epoch ${p.decided.epoch}`],
  ].filter(Boolean);
  return [
    h("p", { class: "crumb" }, h("a", { href: listAddress() }, "Transactions"), " / ", h("code", {}, x.txid), " ", copy),
    h("div", { class: "head" }, h("h1", { class: `outcome ${bad ? "damaged" : name}${stuck(v) ? " stuck" : ""}` }, x.key && [h("span", { class: "tx-key" }, x.key), ": "], bad ? `${titles[name] ?? name}, damaged` : titles[name] ?? name),
      !p.decided && mayAbort(x) && operator("Transactions/Abort", "Abort…", async () => { if (await abort(x)) refresh(); }, { class: "danger-quiet" })),
    said(v),
    labels.length > 0 && h("p", { class: "labels" }, h("span", { class: "dim" }, "Labels"), labels),
    h("dl", { class: "facts" }, facts.map(([k, v]) => h("div", {}, h("dt", {}, k), h("dd", {}, v)))),
  ];
}

const said = (v) => v?.problem && h("p", { class: `verdict${alarm(v) ? " damage" : ""}` }, alarm(v), h("strong", { title: v.problem }, abridged(v.problem)), ` ${v.lost} `,
  stuck(v) ? h("a", { href: place(v) }, v.remedy) : v.remedy);

function legend(p) {
  const key = (cls, words) => h("span", { class: `key ${cls}` }, words);
  return h("p", { class: "legend" }, key("prepare", "prepare"), key("holds", "prepared, holding locks"), key("log", "Raft replication"),
    waitKinds(...p.branches).map((kind) => key(kind, waitLabels[kind])),
    p.abort ? key("abort", "abort") : key("commit", "commit"),
    p.branches.some((b) => b.tries.some((t) => t.ok === false)) && key("failed", "attempt failed"), p.branches.some((b) => b.next !== undefined) && key("next", "next attempt"));
}

function recorded(p, answer) {
  const all = p.recordings;
  if (all.length === 0) return "Only the times in the Raft log are available. The leader that recorded the details has stopped, or has replaced them with those of newer transactions.";
  const words = `Recorded by ${all.map((r) => `${r.node} in epoch ${r.epoch}`).join(", then ")}.`;
  const before = all[0].taken_over ? " Details from before it became the leader are not available." : "";
  return words + before + (answer.leading ? "" : " The current leader is unreachable and may have more details.");
}

// settled is what an operator said of a branch, or the way to say it: where the decision
// is still owed to it, or it ended against the decision.
function settled(p, b, tx, refresh, asked) {
  if (b.resolved && b.resolved !== "OUTCOME_UNSPECIFIED") return h("div", { class: "detail" }, `resolved by an operator: ${word(b.resolved, "OUTCOME")}`);
  const owed = b.acknowledged === undefined && !b.earlier && b.answered !== "VOTE_READ_ONLY";
  const damaged = b.outcome && b.outcome !== "RECEIPT_DONE";
  if (!p.decided || !owed && !damaged || !access.manages(b.participant)) return undefined;
  const delivery = { txid: tx.txid, branch: b.number, participant: b.participant, wait_reason: b.waits_for_database ? "database" : "" };
  const report = (work) => async () => {
    const result = await work();
    if (result) asked.set(b.number, result);
    refresh();
  };
  return h("div", { class: "row" }, b.resendable || b.waits_for_database ? [
    operator("Deliveries/GetDelivery", "Show request…", () => showRequest(delivery), { "aria-label": `Show request of branch ${b.number}` }),
    operator("Deliveries/UpdateDeliveries", "Resend…", report(() => resendBranch(delivery)), { "aria-label": `Resend branch ${b.number}` }),
  ] : operator("Operations/ExamineBranch", "Check status", report(() => examine(tx, b.number, b.participant)), { "aria-label": `Check status of branch ${b.number} at ${b.participant}` }),
    operator("Operations/ResolveBranch", "Resolve…", async () => { if (await resolve(tx, b.number, b.participant)) refresh(); },
    { class: "danger-quiet", "aria-label": `Resolve branch ${b.number}` }),
    asked.has(b.number) && h("p", { class: "told", role: "status" }, asked.get(b.number)));
}

const hasResult = (b) => b.result !== undefined && b.result !== null;

function branches(p, tx, refresh, asked) {
  const at = (t) => (t === undefined ? h("span", { class: "dim" }, "–") : h("span", { title: clock(t) }, `+${span(t - p.start)}`));
  const failing = p.branches.some((b) => b.error || b.next !== undefined);
  const results = p.branches.some(hasResult);
  const rows = p.branches.map((b) => {
    const prepare = b.prepares[0];
    const next = b.next !== undefined && b.acknowledged === undefined && p.asOf !== undefined ? (b.next > p.asOf ? `in ${span(b.next - p.asOf)}` : "due now (queued)") : "";
    const fields = [
      ["Branch", h("strong", {}, `${b.number}\u00a0`, h("a", { href: `#/tx?at=${encodeURIComponent(b.participant)}` }, b.participant))],
      ["Prepare sent", [at(prepare?.sent), b.prepares.length > 1 && h("span", { class: "dim" }, ` (${b.prepares.length} times)`), b.waits_for && h("div", { class: "detail" }, `waits for ${b.waits_for}`), waitKinds(b).map((kind) => h("div", { class: "detail" }, waitLabels[kind]))]],
      ["Vote", [b.answered ? h("span", { class: `vote-word ${word(b.answered, "VOTE")}` }, word(b.answered, "VOTE")) : h("span", { class: "dim" }, "–"), b.votedAt !== undefined && [" at ", at(b.votedAt)], b.detail && passage(b.detail, "detail")]],
      ["Delivery", b.attempts ? (b.attempts === 1 ? ["1 attempt, at ", at(b.first)] : [`${count(b.attempts)} attempts, from `, at(b.first), " to ", at(b.last)]) : h("span", { class: "dim" }, "–")],
      ["Acknowledged", [b.unconfirmed ? "unconfirmed" : b.earlier ? h("span", { class: "dim" }, "yes, time not recorded") : b.waits_for_database ? "waits for a database" : at(b.acknowledged), b.outcome && b.outcome !== "RECEIPT_DONE" && passage(`${against[b.outcome]}${b.evidence ? `: ${b.evidence}` : ""}`, "detail bad"), settled(p, b, tx, refresh, asked)]],
      results && ["Result", hasResult(b) ? h("pre", { class: "result", tabindex: 0 }, JSON.stringify(b.result)) : h("span", { class: "dim" }, "none")],
      failing && ["Last error", b.error ? passage(b.error, "detail") : h("span", { class: "dim" }, "none")],
      failing && ["Next attempt", next || h("span", { class: "dim" }, "–")],
    ].filter(Boolean);
    return h("tr", {}, fields.map(([label, content]) => h("td", { data: { label } }, h("div", {}, content))));
  });
  const columns = ["Branch", "Prepare sent", "Vote", "Delivery", "Acknowledged", ...(results ? ["Result"] : []), ...(failing ? ["Last error", "Next attempt"] : [])];
  return [h("h2", {}, "Branches"), p.branches.length === 0 ? h("p", { class: "empty" }, tx.branches_unknown ? "No branches have been found since the restore." : p.decided ? "There are no branches, because the transaction was aborted before any were added." : "No branches have been added yet.")
    : h("div", { class: "scroll" }, h("table", { class: "cards" }, h("thead", {}, h("tr", {}, columns.map((x) => h("th", { scope: "col" }, x)))), h("tbody", {}, rows)))];
}

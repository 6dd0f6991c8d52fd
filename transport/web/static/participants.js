// Who takes part, and how they are.

import { access } from "./access.js";
import { get, now } from "./api.js";
import { check, firstTransaction, operator, removeParticipant } from "./actions.js";
import { abridged, clock, count, duration, h, show, span, time, update } from "./dom.js";
import { live } from "./live.js";

const PACE = 3000;
const MAX_NAMED = 3; // A server can have hundreds of participants.

// The node's states of a participant, the worst first, with their signs and names.
const states = {
  unreachable: ["bad", "Unreachable"], failing: ["bad", "Failing"], paused: ["warn", "Paused"], "needs-attention": ["warn", "Needs attention"],
  reachable: ["good", "Reachable"], unknown: ["idle", "Unknown"],
};
const WORKING = Object.keys(states).indexOf("reachable");
const rank = ({ state }) => Math.min(WORKING, Object.keys(states).indexOf(state));

const transactions = (n) => `${count(n)} ${n === 1 ? "transaction" : "transactions"}`;

const fact = (k, v, more) => h("div", {}, h("dt", {}, k), h("dd", {}, v, more && h("small", {}, ` ${more}`)));
const share = (used, limit) => (limit ? `${count(used)} of ${count(limit)}` : count(used));

// pressure lists the transactions that a participant or a server keeps from starting.
const pressure = (p) => [
  p?.waiting > 0 && fact("Waiting to start", count(p.waiting), `for up to ${span(duration(p.wait))}`),
  Number(p?.refused) > 0 && fact("BUSY responses", count(p.refused), "from this leader")];

function serverCard(s) {
  const more = s.participants.length - MAX_NAMED;
  return h("article", { class: "card", id: `server-${s.name}` },
    h("div", { class: "head" }, h("h2", {}, s.pressure?.bottleneck && h("span", { class: "dot warn" }), s.name), h("span", { class: "tag" }, "server")),
    h("p", { class: "dim" }, s.participants.slice(0, MAX_NAMED).join(", "), more > 0 && ` and ${count(more)} more`),
    s.pressure?.bottleneck && h("p", { class: "told" }, h("strong", {}, "Needs attention"), ": its prepared slots are a bottleneck"),
    h("dl", { class: "facts" },
      fact("Connections", share(s.connections, s.connection_budget)),
      s.prepared_slots > 0 && fact("Reserved slots", share(s.prepared_slots_in_use, s.prepared_slots)),
      pressure(s.pressure)));
}

// stalledLink leads to the deliveries that do not succeed.
// A healthy participant's deliveries can be held up by another participant.
function stalledLink(name, l) {
  const n = l?.stalled;
  return n > 0 && h("p", { class: "stalled" }, h("a", { href: `#/deliveries/${encodeURIComponent(name)}` },
    `${count(n)} ${l.failures > 0 || l.set_aside > 0 ? "failing" : "delayed"} ${n === 1 ? "delivery" : "deliveries"}`));
}

// findings names what the last fitness check has found. The card's first line gives the details of one.
const findings = (all = []) => all.length > 0 && h("p", { class: "dim" }, "Findings: ",
  all.slice(0, MAX_NAMED).map((f, i) => [i > 0 && ", ", h("code", { title: f.detail }, f.name), f.accepted ? " (accepted)" : " (not accepted)"]),
  all.length > MAX_NAMED && ` and ${count(all.length - MAX_NAMED)} more`);

const unbroken = (command) => command.split(" ").map((word, i) => [i > 0 && " ", h("span", {}, word)]); // a line does not end in an option

// firstSteps begin with a button: the page does not know the nodes' gRPC addresses, which commands need.
export const firstSteps = (why) => h("section", { class: "card empty first" }, h("h2", {}, why), !access.allows("Participants/Put") ? h("p", {}, "An operator registers participants, and applications then submit transactions to them.") : [
  operator("Participants/Put", "Run a test transaction…", firstTransaction, { class: "primary" }),
  h("p", {}, "Or run these commands in a terminal. Set ", h("code", {}, "DECREE_ENDPOINTS"), " first, unless the nodes run on the same machine on the default ports."),
  h("pre", {}, unbroken(`decree participant put hello --driver sim --config '{"success_rate": 1}'`), "\n", unbroken("decree tx submit --branch 'hello={}'")),
  h("p", {}, "To register a PostgreSQL database, whose connection string the nodes have in ", h("code", {}, "ORDERS_DSN"), ":"),
  h("pre", {}, unbroken("decree participant put orders --driver postgres --dsn env:ORDERS_DSN --raw-sql"))]);

export function participants(main, signal, wanted) {
  const box = h("section", { class: "grid" });
  show(main, h("div", { class: "head" }, h("h1", {}, "Participants")), box);
  let all = [];
  const chosen = wanted;
  const checks = new Map(); // what a check told, by name

  function render() {
    const lead = live.leader;
    const loads = new Map((lead?.loads ?? []).map((l) => [l.participant, l]));
    if (all.length === 0) {
      update(box, firstSteps(access.partial ? "None of your participants is registered" : "No participants are registered"));
      return;
    }
    const diagnoses = new Map(live.participants.map((d) => [d.name, d]));
    const diagnosis = (p) => diagnoses.get(p.name) ?? { state: "unknown" };
    const servers = (full) => (lead?.servers ?? []).filter((s) => Boolean(s.pressure?.bottleneck) === full).map(serverCard);
    const used = box.querySelector("article:focus-within");
    const place = [...box.children].indexOf(used);
    update(box, servers(true), all.toSorted((a, b) => rank(diagnosis(a)) - rank(diagnosis(b))).map((p) => card(p, loads.get(p.name), diagnosis(p))), servers(false));
    if (used && box.children[place] !== used) used.scrollIntoView({ block: "nearest" }); // A failed test moves its card to the top.
    if (wanted) document.getElementById(`participant-${wanted}`)?.scrollIntoView({ block: "center" });
    wanted = undefined;
  }

  function card(p, l, diagnosis) {
    const [sign, state] = states[diagnosis.state];
    const address = p.config?.target ?? p.config?.url; // a database's is a secret
    const told = checks.get(p.name);
    // p.unfinished also counts transactions that are done here and wait for another participant.
    const unfinished = live.leader ? l?.unfinished ?? 0 : undefined;
    return h("article", { class: `card${p.name === chosen ? " chosen" : ""}`, id: `participant-${p.name}` },
      h("div", { class: "head" }, h("h2", {}, h("span", { class: `dot ${sign}` }), p.name), h("span", { class: "tag" }, p.driver)),
      address && h("p", { class: "address" }, h("code", {}, address)),
      rank(diagnosis) < WORKING ? h("p", { class: "told health", title: diagnosis.detail }, h("strong", {}, state), abridged(diagnosis.detail))
        : h("p", { class: "dim health" }, diagnosis.detail ? `${state}: ${diagnosis.detail}` : state),
      findings(told?.reachable ? told.findings : l?.findings),
      stalledLink(p.name, l),
      h("dl", { class: "facts" },
        fact("Unfinished", unfinished === undefined ? "unknown" : unfinished === 0 ? transactions(0)
          : h("a", { id: `open-${p.name}`, href: `#/tx?state=unfinished&at=${encodeURIComponent(p.name)}` }, transactions(unfinished))),
        l && fact("Active prepares", count(l.preparing), l.prepares_waiting ? `+ ${count(l.prepares_waiting)} queued` : ""),
        l && fact("Active deliveries", count(l.delivering), l.deliveries_waiting ? `+ ${count(l.deliveries_waiting)} queued` : ""),
        pressure(l?.pressure),
        l?.pressure?.bottleneck && fact("Prepare limit", count(l.prepare_limit)),
        l?.set_aside > 0 && fact("Set aside", count(l.set_aside)),
        duration(l?.pace) > 0 && fact("Prepare time", span(duration(l.pace))),
        l?.scanned && fact("Orphaned branches", count(l.orphans), `as of ${clock(time(l.scanned)).slice(0, 8)}`)),
      told && h("p", { class: `told ${told.reachable ? "" : "bad"}`, role: "status" }, `Tested at ${clock(told.at).slice(0, 8)}. `, told.reachable
        ? `Connection OK. ${(told.warnings ?? []).join(" ")} ${told.recovers ? `Prepared branches: ${count(told.prepared)}.` : "This participant cannot list its prepared branches."}` : `Connection failed: ${told.error}`,
        told.promise && h("small", {}, ` decree relies on this guarantee from the service: ${told.promise}.`)),
      h("div", { class: "row" },
        operator("Participants/Check", "Test connection", async () => {
          checks.set(p.name, { ...await check(p.name).catch((e) => ({ reachable: false, error: e.message })), at: now() });
          render();
        }, { id: `check-${p.name}` }),
        operator("Participants/Delete", "Remove…", async () => { if (await removeParticipant(p.name)) load(); }, { class: "danger-quiet", id: `remove-${p.name}` })));
  }

  async function load() {
    try {
      all = (await get("/v1/participants", { signal })).participants;
      render();
    } catch (e) {
      if (e.name !== "AbortError" && all.length === 0) update(box, h("p", { class: "empty" }, e.message));
    }
  }
  async function keep() {
    await load();
    if (!signal.aborted) setTimeout(keep, PACE);
  }
  keep();
  live.subscribe(() => all.length && render(), signal);
}

// The nodes: who leads, how far each has come, and what room its disk has.

import { get } from "./api.js";
import { handOver, operator, removeNode } from "./actions.js";
import { abridged, bytes, clock, count, day, h, passage, show, time, update } from "./dom.js";
import { live } from "./live.js";

export function cluster(main, signal) {
  const told = h("p", { class: "led dim" });
  const box = h("section", { class: "grid" });
  const summary = h("div", {});
  const trail = h("section", { class: "card", hidden: true });
  show(main, h("div", { class: "head" }, h("h1", {}, "Cluster"), told), summary, box, trail);
  keepTrail(trail, signal);
  live.subscribe(() => {
    const own = live.own;
    if (!own) return;
    const leader = live.leader;
    const st = (leader ?? own).status;
    update(told, h("code", {}, st.cluster), `${st.group ? ` · group ${st.group.number} of ${st.group.of}` : ""} · epoch ${st.epoch} · cluster time ${day(time(st.cluster_time))} ${clock(time(st.cluster_time))}`);
    update(summary, tolerance());
    const order = [...live.views].sort((a, b) => (a.node < b.node ? -1 : 1));
    update(box, order.map((v) => card(v, own, leader)));
  }, signal);
}

// tolerance says how many more failures the cluster can take, followed by the notes.
export function tolerance() {
  const single = live.health?.members.length === 1;
  const colour = live.health?.failure_tolerance > 0 ? "good" : single ? "" : "warn";
  return h("div", { class: "tolerance" },
    !live.halted && h("p", {}, h("span", { class: `dot ${colour}` }), `Failure tolerance: ${live.tolerance}`),
    live.notes.map((note) => h("p", { class: "dim" }, abridged(note))));
}

const CHECKS = { replicating: "Replicating", can_lead: "Could lead", can_restart: "Could restart" };
const RESULTS = { HEALTH_STATE_OK: "yes", HEALTH_STATE_PENDING: "checking" };
const failed = (check) => check?.state === "HEALTH_STATE_FAILED";
const result = (check) => (failed(check) ? h("strong", { class: "bad" }, "no") : RESULTS[check?.state] ?? "unknown");

function card(v, own, leader) {
  const fact = (k, value, more) => h("div", {}, h("dt", {}, k), h("dd", {}, value, more && h("small", {}, ` ${more}`)));
  const member = (leader ?? own).status.nodes.find((n) => n.id === v.node);
  const role = v.leading ? "leader" : member && !member.voter ? "catching up" : "follower";
  const behind = leader && v.status ? Math.max(0, Number(leader.status.commit_index) - Number(v.status.applied_index)) : undefined;
  const health = live.health?.members.find((m) => m.id === v.node);
  const checks = Object.entries(CHECKS).map(([key, label]) => [label, health?.[key]]);
  const faults = checks.map(([, check]) => check).filter(failed);
  return h("article", { class: `card node${v.leading ? " leads" : ""}`, data: { key: v.node } },
    h("div", { class: "head" }, h("h2", {}, h("span", { class: `dot ${v.error || live.halted ? "bad" : faults.length ? "warn" : "good"}` }), v.node), h("span", { class: `tag${v.leading ? " strong" : ""}` }, v.error ? "unreachable" : live.halted ? `${role}, halted` : role)),
    h("p", { class: "dim" }, member?.raft_address, v === own && " · serving this page"),
    v.error ? passage(`Cannot reach this node: ${v.cause}.`, "told") : h("dl", { class: "facts" },
      checks.map(([label, check]) => fact(label, result(check))),
      fact("Applied index", count(v.status.applied_index)), fact("Commit index", count(v.status.commit_index)), fact("Last log index", count(v.status.last_index)),
      behind !== undefined && !v.leading && fact("Lag", count(behind), behind === 1 ? "entry" : "entries"),
      fact("Disk", v.status.disk_low ? h("strong", { class: "bad" }, bytes(v.status.disk_free)) : bytes(v.status.disk_free), "free"),
      fact("History size", bytes(v.status.history_bytes)), fact("Disk reserve", bytes(v.status.disk_reserve)), fact("Version", v.status.version || "–")),
    !v.error && faults.map((check) => passage(`Failed check: ${check.detail}.`, "told")),
    leader && h("div", { class: "row" },
      !v.leading && !v.error && role === "follower" && operator("Cluster/TransferLeadership", "Make leader…", () => handOver(v.node), { id: `lead-${v.node}` }),
      !v.leading && operator("Cluster/RemoveNode", "Remove…", () => removeNode(v.node), { class: "danger-quiet", id: `remove-${v.node}` })));
}

const TRAIL = 5000;

// keepTrail shows what operators did last, to who may see it.
async function keepTrail(trail, signal) {
  try {
    const { records } = await get("/v1/audit?page_size=20", { signal });
    trail.hidden = records.length === 0;
    update(trail, h("h2", {}, "Audit log"), h("div", { class: "scroll" }, h("table", { class: "cards" },
      h("thead", {}, h("tr", {}, ["Time", "User", "Action", "Reason"].map((x) => h("th", { scope: "col" }, x)))),
      h("tbody", {}, records.map((r) => h("tr", {},
        h("td", { data: { label: "Time" } }, h("span", {}, `${day(time(r.time))} ${clock(time(r.time)).slice(0, 8)}`)),
        h("td", { data: { label: "User" } }, h("div", {}, r.who || "unknown")),
        h("td", { data: { label: "Action" } }, h("div", {}, h("strong", {}, r.action), " ", r.target, r.refused && h("div", { class: "detail bad" }, "rejected"))),
        h("td", { data: { label: "Reason" } }, h("div", r.reason ? {} : { class: "dim" }, r.reason || "none"))))))));
  } catch { /* not for this reader, or the banner says it */ }
  if (!signal.aborted) setTimeout(() => keepTrail(trail, signal), TRAIL);
}

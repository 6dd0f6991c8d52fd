// The overview screen: current figures, the last hour's charts and the latest transactions.

import { access } from "./access.js";
import { get } from "./api.js";
import { charts } from "./charts.js";
import { tolerance } from "./cluster.js";
import { count, duration, h, inUse, short, show, span, update } from "./dom.js";
import { live, oldest } from "./live.js";
import { firstSteps } from "./participants.js";
import { about, identity, state, took } from "./transactions.js";
import { headlines, renewed, told } from "./verdict.js";

export function overview(main, signal) {
  const tile = (name) => {
    const value = h("strong", {}, "–");
    const more = h("small", {});
    return { value, more, box: h("div", { class: "tile" }, h("span", {}, name), value, more) };
  };
  const t = { rate: tile("Transactions/s"), p50: tile("Median latency"), p99: tile("p99 latency"), aborts: tile("Aborted"), open: tile("Unfinished"), oldest: tile("Oldest unfinished") };
  const led = h("p", { class: "led" });
  const summary = h("p", { class: "summary" });
  const attention = h("div", {});
  const monitors = access.allows("Live/WatchCluster");
  const figures = !monitors ? [] : [h("section", { class: "tiles", "aria-label": "Current figures" }, Object.values(t).map((x) => x.box)), charts(signal)];
  const latest = h("div", {});
  show(main,
    h("div", { class: "head" }, h("h1", {}, "Overview"), summary, led),
    limits(monitors), attention, figures, latest);

  live.subscribe(() => {
    const own = live.own;
    if (!own) return;
    const leader = live.leader;
    const p = leader?.pulse;
    const some = p && Number(p.transactions) > 0;
    const leading = monitors ? leader?.node : own.status.leader;
    update(summary, live.state === "live" && live.summary);
    summary.classList.toggle("well", live.summary === "All is well.");
    update(led, live.halted ? [h("span", { class: "dot bad" }), "Halted", h("span", { class: "dim" }, ` · connected to ${own.node}`)]
      : leading ? [h("span", { class: "dot good" }), `${leading} is the leader, epoch ${(leader ?? own).status.epoch}`, h("span", { class: "dim" }, ` · connected to ${own.node}`)]
      : [h("span", { class: "dot bad" }), "No leader", h("span", { class: "dim" }, ` · connected to ${own.node}`)]);
    if (!monitors) return;
    update(t.rate.value, p ? rate(p.per_second) : "–");
    update(t.rate.more, p && duration(p.window) ? `over the last ${span(duration(p.window))}` : "");
    update(t.p50.value, some ? span(duration(p.p50)) : "–");
    update(t.p50.more, "from commit request to decision");
    update(t.p99.value, some ? span(duration(p.p99)) : "–");
    update(t.p99.more, "from commit request to decision");
    update(t.aborts.value, some ? `${(100 * (p.abort_share ?? 0)).toFixed(p.abort_share < 0.1 ? 1 : 0)}%` : "–");
    update(t.aborts.more, some ? `of ${count(p.transactions)} decided` : "");
    const view = leader ?? own;
    update(t.open.value, count(view.status.unfinished));
    update(t.open.more, `of ${count(view.status.retained)} stored`);
    const old = oldest();
    update(t.oldest.value, old ? span(old.age) : "none");
    update(t.oldest.more, old && h("a", { href: `#/tx/${old.txid}` }, old.key || short(old.txid)));
    update(attention, tolerance(), others());
  }, signal);

  let rows = [];
  const list = async () => {
    try {
      const page = await get("/v1/transactions?page_size=8", { signal });
      const held = rows.length > 0 && inUse(latest); // rows stay under a pointer or a focus
      rows = await renewed(held ? rows : page.transactions, signal);
      const fresh = rows.length === 0 && !page.next_page_token;
      for (const f of figures) f.hidden = fresh;
      update(latest, fresh ? firstSteps("No transactions yet")
        : rows.length === 0 ? h("p", { class: "empty" }, "None of the cluster's latest transactions is yours. ", h("a", { href: "#/tx" }, "Search older ones"))
        : h("section", { class: "card" }, h("h2", {}, "Latest transactions"), h("ul", { class: "latest" }, rows.map((x) => h("li", { data: { key: x.txid } }, h("a", { href: `#/tx/${x.txid}` },
          state(x), identity(x), h("span", { class: "names" }, x.branches.map((b) => b.participant || "?").join(", ")),
          about(x), h("span", { class: "took dim" }, took(x))))))));
    } catch (e) {
      if (e.name !== "AbortError" && e.status) update(latest, h("p", { class: "empty" }, e.message));
    }
    if (!signal.aborted) setTimeout(list, 2000);
  };
  if (access.allows("Transactions/List")) list();
}

// limits says which part of the cluster the caller sees, unless it sees everything.
function limits(monitors) {
  if (!access.partial) return undefined;
  const { identity: who, limited, participants = [], max_timeout: cap } = access.caller;
  const names = participants.map((x) => x.replace("*", "every other").replace(":catalogue", " (catalogue statements only)"));
  const sees = monitors ? "sees only its participants and their transactions. The rates, latencies and counts are those of the whole cluster."
    : access.allows("Transactions/List") ? "sees only the transactions that it started. Charts and the state of participants need a reader or operator token."
    : "cannot list transactions. Sign in with a client, reader or operator token to see them.";
  return h("section", { class: "card limits" }, h("h2", {}, "Your access"), h("p", {}, `${who} ${sees}`),
    limited && h("p", {}, h("span", { class: "dim" }, "Participants: "), names.join(", ") || "none"),
    cap && h("p", {}, h("span", { class: "dim" }, "Longest timeout: "), span(duration(cap))));
}

const rate = (n) => (n >= 100 ? count(Math.round(n)) : Number(n ?? 0).toFixed(n >= 10 ? 0 : 1));

// others lists the problems that are not in the banner.
function others() {
  const [, rest] = headlines(live.troubles);
  return rest.length > 0 && h("section", { class: "card concerns" }, h("h2", {}, "Other problems"), h("ul", {}, rest.map((x) => h("li", {}, told(x)))));
}

// What goes on now.

import { get } from "./api.js";
import { count, duration, h, inUse, short, show, span, update } from "./dom.js";
import { live, oldest } from "./live.js";
import { firstSteps } from "./participants.js";
import { renewed, state, took, why } from "./transactions.js";
import { told } from "./verdict.js";

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

// recent is what the charts span, in seconds: all that is known, and half a minute at least.
function recent() {
  const { t } = live.history;
  const end = t.at(-1) ?? Date.now() / 1000;
  return [Math.min(t[0] ?? end, end - 30), end];
}

// backwards are the moments at which the time axis is labelled: round times before its end.
function backwards(u, axis, from, end) {
  const step = [5, 10, 30, 60].find((s) => ((end - from) / s) * 60 < u.width - 70) ?? 120;
  return Array.from({ length: Math.ceil((end - from) / step) }, (_, i) => end - i * step).reverse();
}

const ago = (seconds) => {
  const s = Math.round(seconds);
  return s === 0 ? "now" : s % 60 === 0 ? `−${s / 60} min` : `−${s} s`;
};

function chart(box, title, series, format) {
  const axis = () => ({ stroke: colour("--dim"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui", size: 56 });
  const make = () => new uPlot({
    width: Math.max(240, box.clientWidth), height: 190, title: undefined, legend: { show: false }, cursor: { y: false, drag: { x: false, y: false } },
    scales: { x: { time: true, range: recent }, y: { range: (u, min, max) => [0, Math.max(max * 1.15, 1)] } },
    axes: [
      { ...axis(), size: 28, splits: backwards, values: (u, at) => at.map((t) => ago(u.scales.x.max - t)), grid: { show: false } },
      { ...axis(), values: (u, all) => all.map(format) },
    ],
    series: [{}, ...series.map((x) => ({ label: x.name, stroke: colour(x.colour), width: 2, dash: x.dash, fill: x.fill && colour(x.fill), points: { show: false }, spanGaps: false }))],
  }, [[]], box);
  let plot = make();
  return {
    set(data) { plot.setData(data); },
    again(data) { plot.destroy(); plot = make(); plot.setData(data); },
    destroy() { plot.destroy(); },
    legend: h("figcaption", {}, title, series.length > 1 && series.map((x) => h("span", { class: `key ${x.cls}` }, x.name))),
  };
}

export function overview(main, signal) {
  const tile = (name) => {
    const value = h("strong", {}, "–");
    const more = h("small", {});
    return { value, more, box: h("div", { class: "tile" }, h("span", {}, name), value, more) };
  };
  const t = { rate: tile("Decided per second"), p50: tile("Median"), p99: tile("99th percentile"), aborts: tile("Aborted"), open: tile("Unfinished"), oldest: tile("The oldest") };
  const rateBox = h("div", { class: "plot", role: "img", "aria-label": "Transactions decided per second, the last five minutes" });
  const latencyBox = h("div", { class: "plot", role: "img", "aria-label": "Time to the decision, median and 99th percentile, the last five minutes" });
  const rateFigure = h("figure", { class: "card" });
  const latencyFigure = h("figure", { class: "card" });
  const led = h("p", { class: "led" });
  const attention = h("div", {});
  const figures = [h("section", { class: "tiles", "aria-label": "Now" }, Object.values(t).map((x) => x.box)), h("section", { class: "charts" }, rateFigure, latencyFigure)];
  const latest = h("div", {});
  show(main,
    h("div", { class: "head" }, h("h1", {}, "Overview"), led),
    attention, figures, latest);
  const rates = chart(rateBox, "Decided per second", [{ name: "per second", colour: "--blue", fill: "--blue-soft", cls: "blue" }], (v) => count(v));
  const times = chart(latencyBox, "Time to the decision", [
    { name: "median", colour: "--blue", cls: "blue" },
    { name: "99th percentile", colour: "--orange", dash: [6, 4], cls: "orange" }], (v) => span(v));
  rateFigure.append(rates.legend, rateBox);
  latencyFigure.append(times.legend, latencyBox);

  const data = () => {
    const x = live.history;
    return [[x.t, x.rate], [x.t, x.p50, x.p99]];
  };
  const redraw = () => { const [a, b] = data(); rates.again(a); times.again(b); };
  const sizes = new ResizeObserver(redraw);
  sizes.observe(rateBox);
  addEventListener("themechange", redraw, { signal });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw, { signal });
  signal.addEventListener("abort", () => { sizes.disconnect(); rates.destroy(); times.destroy(); });

  live.subscribe(() => {
    const own = live.own;
    if (!own) return;
    const leader = live.leader;
    const p = leader?.pulse;
    const some = p && Number(p.transactions) > 0;
    update(led, leader
      ? [h("span", { class: "dot good" }), `${leader.node} leads, epoch ${leader.status.epoch}`, h("span", { class: "dim" }, ` · seen from ${own.node}`)]
      : [h("span", { class: "dot bad" }), "no leader", h("span", { class: "dim" }, ` · seen from ${own.node}`)]);
    update(t.rate.value, p ? rate(p.per_second) : "–");
    update(t.rate.more, p && duration(p.window) ? `over the last ${span(duration(p.window))}` : "");
    update(t.p50.value, some ? span(duration(p.p50)) : "–");
    update(t.p50.more, "to the decision");
    update(t.p99.value, some ? span(duration(p.p99)) : "–");
    update(t.p99.more, "to the decision");
    update(t.aborts.value, some ? `${(100 * (p.abort_share ?? 0)).toFixed(p.abort_share < 0.1 ? 1 : 0)} %` : "–");
    update(t.aborts.more, some ? `of ${count(p.transactions)}` : "");
    const view = leader ?? own;
    update(t.open.value, count(view.status.unfinished));
    update(t.open.more, `of ${count(view.status.retained)} known`);
    const old = oldest();
    update(t.oldest.value, old ? span(old.age) : "none");
    update(t.oldest.more, old && h("a", { href: `#/tx/${old.txid}` }, short(old.txid)));
    update(attention, others());
    const [a, b] = data();
    rates.set(a);
    times.set(b);
  }, signal);

  let rows = [];
  const list = async () => {
    try {
      const page = await get("/v1/transactions?page_size=8", { signal });
      const held = rows.length > 0 && inUse(latest); // rows stay under a pointer or a focus
      rows = held ? await Promise.all(rows.map((x) => renewed(x, signal))) : page.transactions;
      const fresh = rows.length === 0;
      for (const f of figures) f.hidden = fresh;
      update(latest, fresh ? firstSteps("No transactions yet")
        : h("section", { class: "card" }, h("h2", {}, "Latest transactions"), h("ul", { class: "latest" }, rows.map((x) => h("li", { data: { key: x.txid } }, h("a", { href: `#/tx/${x.txid}` },
          state(x), h("code", {}, short(x.txid)), h("span", { class: "grow" }, x.branches.map((b) => b.participant).join(" + ")),
          why(x) && h("span", { class: "why" }, why(x)), h("span", { class: "dim" }, took(x))))))));
    } catch (e) {
      if (e.name !== "AbortError" && e.status) update(latest, h("p", { class: "empty" }, e.message));
    }
    if (!signal.aborted) setTimeout(list, 2000);
  };
  list();
}

const rate = (n) => (n >= 100 ? count(Math.round(n)) : Number(n ?? 0).toFixed(n >= 10 ? 0 : 1));

// others are the troubles after the first, which stands above every screen.
const others = () => live.troubles.length > 1 && h("section", { class: "card concerns" }, h("h2", {}, "Also"), h("ul", {}, live.troubles.slice(1).map((x) => h("li", {}, told(x)))));

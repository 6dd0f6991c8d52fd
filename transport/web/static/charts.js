// The overview's charts. They draw the samples that the node recorded in the last hour.

import { clock, count, duration, h, span, time, update } from "./dom.js";
import { live } from "./live.js";

const MIN_SPAN = 60; // seconds
const STEPS = [15, 30, 60, 120, 300, 600, 900, 1800]; // seconds between labels on the time axis
const COUNTS = [1, 10, 100, 1e3, 1e4, 1e5, 1e6].flatMap((n) => [n, 2 * n, 5 * n]); // a backlog has no fractions

const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
const seconds = (sample) => time(sample.time) / 1000;

// A value is null, and its line has a gap, where no leader measured it.
const perSecond = (share) => ({ pulse }) => (pulse ? (pulse.per_second ?? 0) * share(pulse.abort_share ?? 0) : null);
const latency = (field) => ({ pulse }) => (Number(pulse?.transactions) > 0 ? duration(pulse[field]) : null);

const definitions = [
  { id: "throughput", title: "Commits per second", format: count, series: [{ colour: "green", value: perSecond((aborted) => 1 - aborted) }] },
  { id: "aborts", title: "Aborts per second", format: count, series: [{ colour: "violet", value: perSecond((aborted) => aborted) }] },
  { id: "backlog", title: "Backlog (unfinished transactions)", format: count, steps: COUNTS, series: [{ colour: "blue", value: (sample) => Number(sample.unfinished ?? 0) }] },
  { id: "latency", title: "Commit request to decision", format: span, series: [
    { name: "median", colour: "blue", value: latency("p50") },
    { name: "99th percentile", colour: "orange", dash: [6, 4], value: latency("p99") }] },
];

// failovers lists the samples in which a new epoch first appears, each with the previous leader.
function failovers() {
  const led = live.history.filter((sample) => sample.leader);
  return led.slice(1).flatMap((sample, i) => (Number(sample.epoch) > Number(led[i].epoch) ? [{ ...sample, previous: led[i].leader }] : []));
}

function timeRange() {
  const end = live.history.length ? seconds(live.history.at(-1)) : Date.now() / 1000;
  return [Math.min(live.history.length ? seconds(live.history[0]) : end, end - MIN_SPAN), end];
}

// timeLabels places the labels at round intervals before the latest sample.
function timeLabels(u, axis, from, end) {
  const step = STEPS.find((s) => ((end - from) / s) * 70 < u.width - 70) ?? STEPS.at(-1);
  return Array.from({ length: Math.ceil((end - from) / step) }, (_, i) => end - i * step).reverse();
}

function ago(elapsed) {
  const s = Math.round(elapsed);
  return s === 0 ? "now" : s % 60 === 0 ? `−${s / 60} min` : `−${s} s`;
}

function drawFailovers(u) {
  const { ctx, bbox } = u;
  ctx.save();
  ctx.strokeStyle = colour("dim");
  ctx.lineWidth = 1.5 * devicePixelRatio;
  ctx.setLineDash([2 * devicePixelRatio, 3 * devicePixelRatio]);
  ctx.beginPath();
  for (const sample of failovers()) {
    const x = u.valToPos(seconds(sample), "x", true);
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
  }
  ctx.stroke();
  ctx.restore();
}

function chart({ id, title, format, steps, series }) {
  const box = h("div", { class: "plot", role: "img" });
  const axis = () => ({ stroke: colour("dim"), grid: { stroke: colour("line"), width: 1 }, ticks: { show: false }, font: "12px system-ui", size: 60 });
  let plot;
  return {
    figure: h("figure", { class: "card", id: `chart-${id}` },
      h("figcaption", {}, title, series.length > 1 && series.map((x) => h("span", { class: `key ${x.colour}` }, x.name))), box),
    // create builds the plot for the current width and theme.
    create() {
      plot?.destroy();
      plot = new uPlot({
        width: Math.max(240, box.clientWidth), height: 150, legend: { show: false }, cursor: { show: false },
        scales: { x: { time: true, range: timeRange }, y: { range: (u, min, max) => [0, Math.max(max * 1.15, 1)] } },
        axes: [
          { ...axis(), size: 28, splits: timeLabels, values: (u, at) => at.map((t) => ago(u.scales.x.max - t)), grid: { show: false } },
          { ...axis(), ...(steps && { incrs: steps }), values: (u, all) => all.map(format) },
        ],
        series: [{}, ...series.map((x) => ({ stroke: colour(x.colour), width: 2, dash: x.dash, fill: series.length === 1 ? colour(`${x.colour}-soft`) : undefined, points: { show: false } }))],
        hooks: { draw: [drawFailovers] },
      }, [[], ...series.map(() => [])], box);
      this.draw();
    },
    draw() {
      const values = series.map((x) => live.history.map(x.value));
      plot?.setData([live.history.map(seconds), ...values]);
      box.setAttribute("aria-label", `${title} in the last hour. The peak was ${format(Math.max(0, ...values.flat()))}.`);
    },
    destroy() { plot?.destroy(); },
  };
}

const FAILOVERS_LISTED = 5;

function failoverSummary() {
  const all = failovers().reverse();
  if (all.length === 0) return "No failovers were recorded in the last hour.";
  const listed = all.slice(0, FAILOVERS_LISTED).map((x) => `${x.previous === x.leader ? `${x.leader} re-elected` : `${x.previous} to ${x.leader}`} at ${clock(time(x.time)).slice(0, 8)}`);
  return [h("span", { class: "key failover" }, `${all.length} ${all.length === 1 ? "failover" : "failovers"} in the last hour:`), ` ${listed.join(", ")}${all.length > listed.length ? ", …" : ""}`];
}

// charts returns the section with all charts, and keeps it current until signal aborts.
export function charts(signal) {
  const all = definitions.map(chart);
  const summary = h("p", { class: "failovers" });
  const section = h("section", { class: "charts", "aria-label": "The last hour" }, all.map((c) => c.figure), summary);
  const create = () => all.forEach((c) => c.create());
  const sizes = new ResizeObserver(create);
  sizes.observe(section);
  addEventListener("themechange", create, { signal });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", create, { signal });
  signal.addEventListener("abort", () => { sizes.disconnect(); all.forEach((c) => c.destroy()); });
  let drawn;
  live.subscribe(() => {
    if (drawn === live.history) return;
    drawn = live.history;
    all.forEach((c) => c.draw());
    update(summary, failoverSummary());
  }, signal);
  return section;
}

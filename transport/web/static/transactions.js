// All transactions: found, filtered, and scrolled through without end. Only the rows that
// can be seen are in the document.

import { access } from "./access.js";
import { get, now, query } from "./api.js";
import { become, clock, count, day, h, inUse, moment, short, show, span, time, update, word } from "./dom.js";
import { released } from "./hold.js";
import { labelLink, rowLabels } from "./labels.js";
import { live } from "./live.js";
import { firstSteps } from "./participants.js";
import { Search } from "./search.js";
import { renewed, stuck } from "./verdict.js";
import { replaceAddress, visit } from "./visits.js";

const ROW = 48; // pixels
const REFRESH = 2000;
const MARGIN = 8; // rows beyond those that can be seen

// state is a transaction's, as a sign and a word: colour is never all there is.
export function state(x) {
  const name = word(x.state, "STATE");
  const damaged = /HEURISTIC/.test(x.damage ?? "");
  return h("span", { class: `state ${damaged ? "damaged" : name}${stuck(x.verdict) ? " stuck" : ""}` }, damaged ? "damaged" : name);
}

// identity leads with the idempotency key, because that is the name the application knows.
export const identity = (x) => h("span", { class: "identity", title: x.key ? `${x.key} (${x.txid})` : x.txid },
  x.key && h("strong", {}, x.key), x.batch === x.txid && h("em", {}, "batch"), h("code", {}, short(x.txid)));

// about is the second line of a row: the labels, and the reason for the transaction's state.
export const about = (x) => h("span", { class: "about" }, rowLabels(x), x.verdict?.problem ? h("span", { class: "why", title: x.verdict.problem }, x.verdict.problem) : undefined);

// took is from staging to the end: the stamps of one log entry are the same.
export function took(x) {
  const from = time(x.staged?.time);
  const to = time(x.finished?.time);
  return from === undefined || to === undefined ? "" : span(to - from);
}

const ages = [["", "Any age"], ["10", "Older than 10 seconds"], ["60", "Older than 1 minute"], ["3600", "Older than 1 hour"], ["86400", "Older than 1 day"]];
const states = ["active", "preparing", "committing", "aborting", "committed", "aborted"];

// timeField edits an RFC 3339 time in the browser's time zone.
function timeField(id, utc) {
  const ms = Date.parse(utc);
  return h("input", { id, type: "datetime-local", step: 1, max: "9999-12-31T23:59:59", value: Number.isNaN(ms) ? "" : moment(ms).replace(" ", "T") });
}

const iso = (ms) => (Number.isFinite(ms) ? new Date(ms).toISOString() : "");

const started = (ms) => (ms === undefined || day(ms) === day(now()) ? clock(ms)
  : `${new Date(ms).toLocaleDateString("en-US", { month: "short", day: "numeric" })}, ${clock(ms).slice(0, 5)}`);

// extent says how many rows there are. It calls that a total only if the search has reached the oldest transaction.
function extent(search, filtered) {
  const n = count(search.rows.length);
  if (search.exact) return `${n} with exactly this ${search.exact}`;
  if (search.token === null) return `${n} total`;
  if (search.token && search.words) return `${n} found in the latest ${count(search.examined)}, back to ${moment(search.reached)}`;
  if (search.token && search.paused) return `${n} found, back to ${moment(search.reached)}`;
  const retained = access.partial || filtered ? 0 : Number((live.leader ?? live.own)?.status?.retained ?? 0);
  return `${n}${retained ? ` of ${count(retained)}` : ""} loaded`;
}

export function transactions(main, signal) {
  const asked = new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
  const find = h("input", { id: "find", type: "search", placeholder: "order=4711, key, ID, participant or reason", "aria-label": "Search by label, key, ID, participant or reason", spellcheck: "false", autocomplete: "off", value: asked.get("find") ?? "" });
  const kind = h("select", { "aria-label": "State" }, h("option", { value: "" }, "All states"), h("option", { value: "unfinished" }, "unfinished"), states.map((x) => h("option", { value: x }, x)));
  const option = (name) => h("option", { value: name }, name);
  // The address may name a participant that has been removed, or that the caller may not list.
  const where = h("select", { "aria-label": "Participant" }, h("option", { value: "" }, "All participants"), asked.get("at") ? option(asked.get("at")) : undefined);
  const owner = h("input", { id: "owner", type: "search", list: "owners", placeholder: "Owner (role/name)", "aria-label": "Owner", spellcheck: "false", autocomplete: "off", value: asked.get("owner") ?? "" });
  const owners = h("datalist", { id: "owners" }); // suggests the owners of the rows loaded so far
  const age = h("select", { "aria-label": "Age" }, ages.map(([v, words]) => h("option", { value: v }, words)));
  const since = timeField("since", asked.get("since"));
  const until = timeField("until", asked.get("until"));
  const damaged = h("input", { type: "checkbox", id: "damaged", checked: asked.has("damaged") });
  const told = h("span", { class: "dim", role: "status" });
  const advice = h("div", { class: "advice" });
  const top = h("button", { class: "top-button", hidden: true, onclick: () => { list.scrollTop = 0; list.focus(); if (newer) reload(); } }, "Back to top");
  const canvas = h("div", { class: "canvas" });
  const none = h("div", {});
  const list = h("div", { class: "list", tabindex: 0, role: "region", "aria-label": "Transactions" }, canvas, none);
  const columns = h("div", { class: "trow thead", "aria-hidden": "true" },
    Object.entries({ outcome: "State", name: "Key or ID", names: "Participants", owner: "Owner", when: "Started", took: "Duration" }).map(([cls, x]) => h("span", { class: `column-${cls}` }, x)));
  const table = h("div", { class: "tablebox" }, columns, list, top);
  show(main, h("div", { class: "head" }, h("h1", {}, "Transactions"), told),
    h("form", { class: "filters", role: "search", onsubmit: (e) => e.preventDefault() }, find, h("label", { class: "check" }, damaged, "Damaged only"), kind, where, age, owner, owners,
      h("div", { class: "range" }, h("label", {}, "From", since), h("label", {}, "To", until))),
    advice, table);
  where.value = asked.get("at") ?? "";
  kind.value = asked.get("state") ?? "";
  age.value = asked.get("age") ?? "";

  const memory = visit();
  const addresses = new Map(); // of participants, by name
  if (access.allows("Participants/List")) {
    get("/v1/participants", { signal }).then((all) => {
      for (const p of all.participants) addresses.set(p.name, p.config?.target ?? p.config?.url);
      where.append(...[...addresses.keys()].filter((name) => name !== asked.get("at")).map(option));
      if (search.words.includes(":") && search.addresses.size === 0) reload();
    }, () => {});
  }

  let search;
  let running; // ends the requests of the search
  let busy; // the search's request in progress, as a promise
  let ownedBy = owner.value.trim(); // the owner filter in force, which is not one that is half typed
  let chosen = -1;
  let newer = 0; // what came while somebody points at the rows
  let labelNames = []; // of the labels whose value is the text that was typed
  const shown = new Map(); // the row of a txid
  const current = new Map(); // the latest state and verdict of each row that is shown, by txid
  signal.addEventListener("abort", () => running.abort());

  // The node evaluates all of these, so a rare match costs one request.
  const filter = () => ({
    states: kind.value === "unfinished" ? ["STATE_ACTIVE", "STATE_PREPARING", "STATE_COMMITTING", "STATE_ABORTING"] : kind.value ? [`STATE_${kind.value.toUpperCase()}`] : [],
    participant: where.value, owner: ownedBy, damaged: damaged.checked || undefined, since: iso(Date.parse(since.value)),
    until: iso(Math.min(until.value ? Date.parse(until.value) : Infinity, age.value ? now() - age.value * 1000 : Infinity)),
  });

  // run gives the search one task at a time.
  function run(task) {
    const mine = running;
    busy ??= task(mine.signal).catch(() => { /* the banner says it */ }).then(() => {
      if (mine.signal.aborted) return;
      busy = undefined;
      render();
    });
    return busy;
  }

  function more() {
    const done = run(async (stop) => {
      const mine = search;
      await mine.more(stop, () => stop.aborted || render());
      const names = mine.text && mine.labels.length === 0 ? await mine.matchingLabels(stop) : [];
      if (!stop.aborted) labelNames = names;
    });
    render();
    return done;
  }

  function reload() {
    if (signal.aborted) return; // the address is another screen's
    running?.abort();
    running = new AbortController();
    ownedBy = owner.value.trim();
    search = memory.search = new Search(find.value.trim(), filter, new Map(addresses));
    busy = undefined;
    chosen = -1;
    newer = 0;
    labelNames = [];
    list.scrollTop = 0;
    const asking = query({ find: search.text, state: kind.value, at: where.value, owner: ownedBy, age: age.value, since: iso(Date.parse(since.value)), until: iso(Date.parse(until.value)) });
    replaceAddress(`#/tx${damaged.checked ? (asking ? `${asking}&damaged` : "?damaged") : asking}`);
    more();
  }

  // refresh brings the newest in, while they can be seen, and renews the rows that are shown. Under a pointer or
  // a focus the rows stay where they are, and what is new waits.
  async function refresh() {
    if (!document.hidden) {
      const held = () => search.rows.length > 0 && (inUse(canvas) || list.scrollTop >= ROW * 4);
      if (list.scrollTop < ROW * 4 && !busy) {
        await run(async (stop) => {
          const txid = search.rows[chosen]?.txid;
          const waiting = await search.refresh(stop, held);
          if (!stop.aborted && !held()) chosen = search.rows.findIndex((x) => x.txid === txid);
          if (!stop.aborted) newer = waiting;
        });
      }
      await renew(() => true);
    }
    if (!signal.aborted) setTimeout(refresh, REFRESH);
  }

  // renew asks for the state and the verdict of some of the rows that are shown. A list has no verdicts.
  let renewing = false;
  async function renew(wanted) {
    const some = renewing ? [] : inView().rows.filter(wanted).map((x) => current.get(x.txid) ?? x);
    if (some.length === 0) return;
    renewing = true;
    for (const x of await renewed(some, signal)) current.set(x.txid, x);
    renewing = false;
    render();
  }

  function inView() {
    const from = Math.max(0, Math.floor(list.scrollTop / ROW) - MARGIN);
    const to = Math.min(search.rows.length, Math.ceil((list.scrollTop + list.clientHeight) / ROW) + MARGIN);
    return { from, to, rows: search.rows.slice(from, to) };
  }

  // continued runs a step of the search after the one in progress.
  const continued = (prepare) => async () => {
    const mine = search;
    await busy;
    if (mine !== search) return;
    prepare?.();
    more();
  };

  function advise() {
    const partial = search.paused && !search.problem;
    const hint = partial && search.words && labelNames.length === 0 && search.labelNames.size > 0;
    update(advice,
      labelNames.length > 0 && h("p", {}, "Search the whole history for the label ", labelNames.map((name) => labelLink(name, search.text))),
      partial && h("p", {}, "Older transactions have not been searched. ", h("button", { id: "older", onclick: continued() }, "Search older ones"),
        hint && [" To search the whole history at once, type a label as ", h("code", {}, "name=value"), "."]),
      search.exact === "key" && h("p", {}, h("button", { id: "loosen", onclick: continued(() => search.loosen()) }, "Show other matches")));
  }

  function row(i) {
    const x = current.get(search.rows[i].txid) ?? search.rows[i];
    const began = time(x.staged?.time ?? x.decided?.time);
    const names = x.branches.map((b) => b.participant || "?").join(", ");
    return h("a", { class: `trow${i === chosen ? " chosen" : ""}`, href: `#/tx/${x.txid}`, tabindex: -1, data: { row: i, txid: x.txid } },
      state(x), identity(x),
      h("span", { class: "names", title: names }, names), h("span", { class: "owner", title: x.owner }, x.owner),
      h("span", { class: "when", title: began && moment(began) }, started(began)), h("span", { class: "took" }, took(x)),
      about(x));
  }

  function render() {
    if (signal.aborted) return;
    const total = search.rows.length;
    canvas.style.height = `${total * ROW}px`;
    list.dataset.total = search.token === null ? total : "";
    const { from, to, rows } = inView();
    const seen = new Set(rows.map((x) => x.txid));
    for (const txid of current.keys()) if (!seen.has(txid)) current.delete(txid);
    for (const [txid, node] of shown) {
      if (!seen.has(txid)) {
        node.remove();
        shown.delete(txid);
      }
    }
    for (let i = from; i < to; i++) {
      const { txid } = search.rows[i];
      if (shown.has(txid)) become(shown.get(txid), row(i));
      else {
        shown.set(txid, row(i));
        canvas.append(shown.get(txid));
      }
      shown.get(txid).style.transform = `translateY(${i * ROW}px)`;
    }
    for (const x of rows) {
      if (x.owner && ![...owners.options].some((o) => o.value === x.owner)) owners.append(option(x.owner));
    }
    // A cluster without authentication has no owners, so it needs neither the column nor the filter.
    table.classList.toggle("owned", owners.options.length > 0);
    owner.hidden = access.state === "open" && owners.options.length === 0 && !asked.get("owner");
    top.hidden = newer === 0 && list.scrollTop < ROW * 20;
    top.textContent = newer === 0 ? "Back to top" : `${newer < 100 ? newer : "100 or more"} new`;
    const filtered = search.text || Object.values(filter()).some((x) => x?.length > 0 || x === true);
    const loading = total === 0 && search.token !== null && !search.paused;
    update(told, (total > 0 && search.problem) || (loading && !search.examined ? "Loading…" : total === 0 && (search.token === null || search.problem) ? "" : extent(search, filtered)));
    update(none, total === 0 && !loading && (search.problem || filtered || search.paused
      ? h("p", { class: "empty" }, search.problem || (search.paused ? "No match so far." : "No transactions match.")) : firstSteps("No transactions yet")));
    advise();
    Object.assign(memory, { top: list.scrollTop, chosen, labelNames });
    renew((x) => !current.has(x.txid));
    if (search.token !== null && !search.paused && !busy && to > total - 200) more();
  }

  let frame;
  list.addEventListener("scroll", () => {
    frame ??= requestAnimationFrame(() => { frame = undefined; render(); });
  });
  const size = new ResizeObserver(render);
  size.observe(list);
  signal.addEventListener("abort", () => size.disconnect());

  const choose = (i) => {
    if (search.rows.length === 0) return;
    chosen = Math.max(0, Math.min(search.rows.length - 1, i));
    const y = chosen * ROW;
    if (y < list.scrollTop) list.scrollTop = y;
    else if (y + ROW > list.scrollTop + list.clientHeight) list.scrollTop = y + ROW - list.clientHeight;
    render();
    shown.get(search.rows[chosen].txid)?.focus({ preventScroll: true });
  };
  async function last() {
    while (search.token !== null && !search.paused && !signal.aborted) await more();
    choose(search.rows.length - 1);
  }
  addEventListener("keydown", (e) => {
    if (/^(INPUT|SELECT|TEXTAREA)$/.test(e.target.tagName) || e.ctrlKey || e.metaKey || document.querySelector("dialog[open]")) return;
    const page = Math.max(1, Math.floor(list.clientHeight / ROW) - 1);
    const act = {
      j: () => choose(chosen + 1), k: () => choose(chosen - 1), ArrowDown: () => choose(chosen + 1), ArrowUp: () => choose(chosen - 1),
      PageDown: () => choose(Math.max(chosen, 0) + page), PageUp: () => choose(chosen - page), Home: () => choose(0), End: last,
      Enter: () => { if (chosen >= 0 && document.activeElement === list) location.hash = `#/tx/${search.rows[chosen].txid}`; else return false; },
    }[e.key];
    if (act && act() !== false) e.preventDefault();
  }, { signal });

  let typing;
  for (const field of [find, owner]) {
    field.addEventListener("input", () => {
      clearTimeout(typing);
      if (field === owner && !/^$|.\/./.test(owner.value.trim())) return; // The node rejects a role without a name.
      typing = setTimeout(() => released().then(reload), 200);
    });
  }
  owner.addEventListener("change", () => owner.value.trim() !== ownedBy && released().then(reload));
  for (const x of [kind, where, age, since, until, damaged]) x.addEventListener("change", reload);
  if (memory.search && !memory.search.problem) {
    ({ search, chosen, labelNames } = memory);
    search.filter = filter;
    running = new AbortController();
    canvas.style.height = `${search.rows.length * ROW}px`;
    list.scrollTop = memory.top;
    render();
  } else {
    reload();
  }
  setTimeout(refresh, REFRESH);
}

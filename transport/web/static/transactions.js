// All transactions: found, filtered, and scrolled through without end. Only the rows that
// can be seen are in the document.

import { access } from "./access.js";
import { get, query } from "./api.js";
import { become, clock, count, day, h, inUse, short, show, span, time, update, word } from "./dom.js";
import { released } from "./hold.js";
import { live } from "./live.js";
import { firstSteps } from "./participants.js";
import { verdict } from "./verdict.js";

const ROW = 48; // pixels
const PAGE = 500;
const REFRESH = 2000;
const SEARCHED = 10000; // the latest transactions, for words: no index has them
const TAIL = 6; // characters of a txid that tell it from others; fewer are in many by chance
const RANDOM = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{16,}/gi; // so it is with any UUID or hash
const EMPTY_PAGES = 25; // in a row, before a search gives up
const MARGIN = 8; // rows beyond those that can be seen

// state is a transaction's, as a sign and a word: colour is never all there is.
export function state(x) {
  const name = word(x.state, "STATE");
  const damaged = /HEURISTIC/.test(x.damage ?? "");
  return h("span", { class: `state ${damaged ? "damaged" : name}${verdict(x)?.participant ? " stuck" : ""}` }, damaged ? "damaged" : name);
}

// identity leads with the idempotency key, because that is the name the application knows.
export const identity = (x) => h("span", { class: "identity", title: x.key ? `${x.key} (${x.txid})` : x.txid },
  x.key && h("strong", {}, x.key), x.batch === x.txid && h("em", {}, "batch"), h("code", {}, short(x.txid)));

// why is the reason for a transaction's state, in a sentence.
export function why(x) {
  return verdict(x)?.problem ?? "";
}

// took is from staging to the end: the stamps of one log entry are the same.
export function took(x) {
  const from = time(x.staged?.time);
  const to = time(x.finished?.time);
  return from === undefined || to === undefined ? "" : span(to - from);
}

// renewed is a transaction as it is now, or unchanged if the request fails.
export const renewed = async (x, signal) => (x.finished ? x : get(`/v1/transactions/${x.txid}`, { signal }).then((a) => a.transaction, () => x));

// cursors are txids: those below one are older. They begin with their time.
const hex = (digits) => [digits.slice(0, 8), digits.slice(8, 12), digits.slice(12, 16), digits.slice(16, 20), digits.slice(20)].join("-");

export function afterPrefix(prefix) {
  const most = "ffffffffffff7fffbfffffffffffffff";
  return hex(prefix + most.slice(prefix.length));
}

// sought is what was typed or pasted: a txid, with what is around it or as this page shortens
// it, or words. A txid begins with a time, and so with 0: "db" and "4711" are words.
export function sought(text) {
  const whole = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/i.exec(text)?.[0] ?? text.trim();
  const [, head, tail = ""] = /^(0[0-9a-f]{7}[0-9a-f-]*)(?:(?:…|\.\.\.)([0-9a-f]*))?$/i.exec(whole) ?? [];
  return head ? { prefix: head.toLowerCase().replaceAll("-", ""), tail: tail.toLowerCase(), words: "" } : { prefix: "", tail: "", words: whole };
}

const mentions = (text, words) => (words.length < TAIL ? text.replace(RANDOM, " ") : text).toLowerCase().includes(words.toLowerCase());

export const olderThan = (ms) => hex(`${Math.max(0, Math.floor(ms)).toString(16).padStart(12, "0")}70008000000000000000`.padEnd(32, "0"));

const ages = [["", "Any age"], ["10", "Older than 10 seconds"], ["60", "Older than 1 minute"], ["3600", "Older than 1 hour"], ["86400", "Older than 1 day"]];
const states = ["active", "preparing", "committing", "aborting", "committed", "aborted"];

export function transactions(main, signal) {
  const asked = new URLSearchParams(location.hash.split("?")[1] ?? "");
  const find = h("input", { id: "find", type: "search", placeholder: "Key, ID, participant or reason", "aria-label": "Search by key, ID, participant or reason", spellcheck: "false", autocomplete: "off", value: asked.get("find") ?? "" });
  const kind = h("select", { "aria-label": "State" }, h("option", { value: "" }, "All states"), h("option", { value: "unfinished" }, "unfinished"), states.map((x) => h("option", { value: x }, x)));
  const option = (name) => h("option", { value: name }, name);
  // The address may name a participant that has been removed, or that the caller may not list.
  const where = h("select", { "aria-label": "Participant" }, h("option", { value: "" }, "All participants"), asked.get("at") ? option(asked.get("at")) : undefined);
  const owner = h("input", { id: "owner", type: "search", list: "owners", placeholder: "Owner (role/name)", "aria-label": "Owner", spellcheck: "false", autocomplete: "off", value: asked.get("owner") ?? "" });
  const owners = h("datalist", { id: "owners" }); // suggests the owners of the rows loaded so far
  const age = h("select", { "aria-label": "Age" }, ages.map(([v, words]) => h("option", { value: v }, words)));
  const damaged = h("input", { type: "checkbox", id: "damaged", checked: asked.has("damaged") });
  const told = h("span", { class: "dim", role: "status" });
  const top = h("button", { class: "top-button", hidden: true, onclick: () => { list.scrollTop = 0; list.focus(); if (newer) reload(); } }, "Back to top");
  const canvas = h("div", { class: "canvas" });
  const none = h("div", {});
  const list = h("div", { class: "list", tabindex: 0, role: "region", "aria-label": "Transactions" }, canvas, none);
  const columns = h("div", { class: "trow thead", "aria-hidden": "true" },
    Object.entries({ outcome: "State", name: "Key or ID", names: "Participants", owner: "Owner", when: "Started", took: "Duration" }).map(([cls, x]) => h("span", { class: `column-${cls}` }, x)));
  const table = h("div", { class: "tablebox" }, columns, list, top);
  show(main, h("div", { class: "head" }, h("h1", {}, "Transactions"), told),
    h("form", { class: "filters", role: "search", onsubmit: (e) => e.preventDefault() }, find, h("label", { class: "check" }, damaged, "Damaged only"), kind, where, age, owner, owners),
    table);
  where.value = asked.get("at") ?? "";
  kind.value = asked.get("state") ?? "";
  age.value = asked.get("age") ?? "";

  const addresses = new Map(); // of participants, by name
  if (access.allows("Participants/List")) {
    get("/v1/participants", { signal }).then((all) => {
      for (const p of all.participants) addresses.set(p.name, p.config?.target ?? p.config?.url);
      where.append(...[...addresses.keys()].filter((name) => name !== asked.get("at")).map(option));
      if (sought(find.value).words) reload();
    }, () => {});
  }

  let ownedBy = ""; // the owner filter in force, which is not one that is half typed
  let rows = [];
  let token;
  let loading;
  let chosen = -1;
  let generation = 0;
  let problem = "";
  let searched = 0;
  let emptyPages = 0;
  let newer = 0; // what came while somebody points at the rows
  const shown = new Map(); // the row of a txid

  // The node evaluates all of these, so a rare match costs one request.
  const filter = () => ({
    states: kind.value === "unfinished" ? ["STATE_ACTIVE", "STATE_PREPARING", "STATE_COMMITTING", "STATE_ABORTING"] : kind.value ? [`STATE_${kind.value.toUpperCase()}`] : [],
    participant: where.value, owner: ownedBy, damaged: damaged.checked || undefined,
  });
  function start() {
    const { prefix } = sought(find.value);
    if (prefix) return afterPrefix(prefix);
    return age.value ? olderThan(Date.now() - Number(age.value) * 1000) : undefined;
  }
  const mine = ({ prefix, tail, words }) => (x) => (words
    ? x.txid.startsWith(words) || [...x.branches.flatMap((b) => [b.participant, words.includes(":") ? addresses.get(b.participant) : ""]), x.txid, x.key, why(x)]
      .some((t) => t && mentions(t, words))
    : x.txid.replaceAll("-", "").startsWith(prefix) && x.txid.endsWith(tail));

  async function more() {
    if (loading || token === null) return;
    const mineGeneration = generation;
    loading = true;
    try {
      const what = sought(find.value);
      const key = find.value.trim(); // which may look like anything, a txid too
      const keyed = key && searched === 0 ? (await get(`/v1/transactions${query({ ...filter(), key, page_size: PAGE, unstaged: true })}`, { signal })).transactions : [];
      if (mineGeneration !== generation) return;
      if (what.prefix.length === 32 && keyed.length === 0) {
        const { transaction } = await get(`/v1/transactions/${hex(what.prefix)}/timeline?unstaged=true`, { signal });
        if (mineGeneration !== generation) return;
        rows = [transaction];
        token = null;
      } else if (keyed.length > 0) {
        rows = keyed;
        token = null;
      } else {
        const page = await get(`/v1/transactions${query({ ...filter(), page_size: PAGE, page_token: token })}`, { signal });
        if (mineGeneration !== generation) return;
        rows.push(...page.transactions.filter(mine(what)));
        searched += page.transactions.length;
        const passed = what.words ? searched >= SEARCHED : page.transactions.some((x) => !x.txid.replaceAll("-", "").startsWith(what.prefix));
        token = passed ? null : page.next_page_token || null;
        emptyPages = page.transactions.length === 0 ? emptyPages + 1 : 0;
      }
      problem = "";
      if (token !== null && emptyPages >= EMPTY_PAGES) {
        token = null;
        problem = "The search stopped before it reached the oldest transaction. Use decree tx list --before to search older ones.";
      }
    } catch (e) {
      if (e.name === "AbortError") return;
      problem = e.status === 404 ? "" : e.message;
      token = null;
    } finally {
      if (mineGeneration === generation) {
        loading = false;
        render();
      }
    }
    if (mineGeneration === generation && token !== null && rows.length < PAGE) more(); // what was looked at held nothing
  }

  function reload() {
    if (signal.aborted) return; // the address is another screen's
    generation++;
    ownedBy = owner.value.trim();
    rows = [];
    token = start();
    loading = false;
    chosen = -1;
    newer = searched = emptyPages = 0;
    list.scrollTop = 0;
    const asking = query({ find: find.value.trim(), state: kind.value, at: where.value, owner: ownedBy, age: age.value });
    history.replaceState(null, "", `#/tx${damaged.checked ? (asking ? `${asking}&damaged` : "?damaged") : asking}`);
    more();
  }

  // fresh brings the newest in, while they can be seen, and renews the other rows that are shown.
  async function fresh() {
    const mineGeneration = generation;
    let newest = [];
    if (!find.value.trim() && !age.value && list.scrollTop < ROW * 4 && !loading && !document.hidden) {
      try {
        const page = await get(`/v1/transactions${query({ ...filter(), page_size: 100 })}`, { signal });
        newest = page.transactions;
        if (mineGeneration === generation && list.scrollTop < ROW * 4) merge(page.transactions, page.next_page_token);
      } catch { /* the banner says it */ }
    }
    if (!document.hidden) await renew(rows.filter((x) => !x.finished && shown.has(x.txid) && !newest.includes(x)));
    if (!signal.aborted) setTimeout(fresh, REFRESH);
  }

  async function renew(some) {
    if (some.length === 0) return;
    const by = new Map((await Promise.all(some.map((x) => renewed(x, signal)))).map((x) => [x.txid, x]));
    rows = rows.map((x) => by.get(x.txid) ?? x);
    render();
  }

  // merge adds what is new. Under a pointer or a focus the rows stay where they are, and
  // what is new waits.
  function merge(newest, next) {
    if (newest.length === 0 && next) return; // The node has not reached the first match, so the rows stand.
    if (rows.length > 0 && inUse(canvas)) {
      const by = new Map(newest.map((x) => [x.txid, x]));
      rows = rows.map((x) => by.get(x.txid) ?? x);
      newer = newest.filter((x) => x.txid > rows[0].txid).length;
      render();
      return;
    }
    newer = 0;
    const seam = newest.length ? rows.findIndex((x) => x.txid === newest[newest.length - 1].txid) : -1;
    if (!next || seam < 0) { // without a next page, what is not among them has left the filter
      chosen = newest.findIndex((x) => x.txid === rows[chosen]?.txid);
      rows = newest;
      token = next || null;
    } else {
      const grown = newest.length - (seam + 1);
      rows = [...newest, ...rows.slice(seam + 1)];
      if (chosen >= 0) chosen += Math.max(0, grown);
    }
    render();
  }

  function row(i) {
    const x = rows[i];
    const began = time(x.staged?.time ?? x.decided?.time);
    const names = x.branches.map((b) => b.participant || "?").join(", ");
    return h("a", { class: `trow${i === chosen ? " chosen" : ""}`, href: `#/tx/${x.txid}`, tabindex: -1, data: { row: i, txid: x.txid } },
      state(x), identity(x),
      h("span", { class: "names", title: names }, names), h("span", { class: "owner", title: x.owner }, x.owner),
      h("span", { class: "when", title: day(began) }, clock(began)), h("span", { class: "took" }, took(x)),
      h("span", { class: "why", title: why(x) }, why(x)));
  }

  function render() {
    const total = rows.length;
    canvas.style.height = `${total * ROW}px`;
    list.dataset.total = token === null ? total : "";
    const from = Math.max(0, Math.floor(list.scrollTop / ROW) - MARGIN);
    const to = Math.min(total, Math.ceil((list.scrollTop + list.clientHeight) / ROW) + MARGIN);
    const seen = new Set(rows.slice(from, to).map((x) => x.txid));
    for (const [txid, node] of shown) {
      if (!seen.has(txid)) {
        node.remove();
        shown.delete(txid);
      }
    }
    for (let i = from; i < to; i++) {
      const { txid } = rows[i];
      if (shown.has(txid)) become(shown.get(txid), row(i));
      else {
        shown.set(txid, row(i));
        canvas.append(shown.get(txid));
      }
      shown.get(txid).style.transform = `translateY(${i * ROW}px)`;
    }
    for (const x of rows.slice(from, to)) {
      if (x.owner && ![...owners.options].some((o) => o.value === x.owner)) owners.append(option(x.owner));
    }
    // A cluster without authentication has no owners, so it needs neither the column nor the filter.
    table.classList.toggle("owned", owners.options.length > 0);
    owner.hidden = access.state === "open" && owners.options.length === 0 && !asked.get("owner");
    top.hidden = newer === 0 && list.scrollTop < ROW * 20;
    top.textContent = newer === 0 ? "Back to top" : `${newer < 100 ? newer : "100 or more"} new`;
    const retained = access.partial ? 0 : Number((live.leader ?? live.own)?.status?.retained ?? 0);
    told.textContent = problem ? problem : loading && total === 0 ? "Loading…" : total === 0 ? "" : token === null ? `${count(total)} total` : `${count(total)}${retained ? ` of ${count(retained)}` : ""} loaded`;
    const filtered = find.value.trim() || kind.value || where.value || ownedBy || age.value || damaged.checked;
    update(none, total === 0 && !loading && (problem || filtered ? h("p", { class: "empty" }, problem || "No transactions match.") : firstSteps("No transactions yet")));
    if (token !== null && !loading && to > total - 200 && total > 0) more();
  }

  let frame;
  list.addEventListener("scroll", () => {
    frame ??= requestAnimationFrame(() => { frame = undefined; render(); });
  });
  const size = new ResizeObserver(render);
  size.observe(list);
  signal.addEventListener("abort", () => size.disconnect());

  const choose = (i) => {
    if (rows.length === 0) return;
    chosen = Math.max(0, Math.min(rows.length - 1, i));
    const y = chosen * ROW;
    if (y < list.scrollTop) list.scrollTop = y;
    else if (y + ROW > list.scrollTop + list.clientHeight) list.scrollTop = y + ROW - list.clientHeight;
    render();
    shown.get(rows[chosen].txid)?.focus({ preventScroll: true });
  };
  async function last() {
    while (token !== null && !signal.aborted) {
      await more();
      if (loading) await new Promise((r) => setTimeout(r, 20));
    }
    choose(rows.length - 1);
  }
  addEventListener("keydown", (e) => {
    if (/^(INPUT|SELECT|TEXTAREA)$/.test(e.target.tagName) || e.ctrlKey || e.metaKey || document.querySelector("dialog[open]")) return;
    const page = Math.max(1, Math.floor(list.clientHeight / ROW) - 1);
    const act = {
      j: () => choose(chosen + 1), k: () => choose(chosen - 1), ArrowDown: () => choose(chosen + 1), ArrowUp: () => choose(chosen - 1),
      PageDown: () => choose(Math.max(chosen, 0) + page), PageUp: () => choose(chosen - page), Home: () => choose(0), End: last,
      Enter: () => { if (chosen >= 0 && document.activeElement === list) location.hash = `#/tx/${rows[chosen].txid}`; else return false; },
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
  for (const x of [kind, where, age, damaged]) x.addEventListener("change", reload);
  if (sessionStorage.getItem("find")) {
    sessionStorage.removeItem("find");
    find.focus();
  }
  reload();
  setTimeout(fresh, REFRESH);
}

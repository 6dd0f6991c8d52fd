// Elements, made from trusted names and untrusted text: whatever comes from a node goes
// into text nodes and attributes that are no code, never into markup.

const SVG = "http://www.w3.org/2000/svg";

// What an element does when something happens to it, so that an update can change it.
const handlers = new WeakMap();

function listen(e, name, f) {
  if (!handlers.has(e)) handlers.set(e, {});
  const all = handlers.get(e);
  if (!(name in all)) e.addEventListener(name, (event) => all[name]?.(event));
  all[name] = f;
}

function fill(e, props, children) {
  for (const [k, v] of Object.entries(props ?? {})) {
    if (v === undefined || v === null || v === false) continue;
    if (k.startsWith("on")) listen(e, k.slice(2), v);
    else if (k === "data") Object.assign(e.dataset, v);
    else e.setAttribute(k, v === true ? "" : String(v));
  }
  e.append(...children.flat(9).filter((c) => c !== undefined && c !== null && c !== false).map((c) => (c instanceof Node ? c : String(c))));
  return e;
}

export const h = (tag, props, ...children) => fill(document.createElement(tag), props, children);
export const s = (tag, props, ...children) => fill(document.createElementNS(SVG, tag), props, children);

export const show = (parent, ...children) => parent.replaceChildren(...children.flat(9).filter(Boolean));

// update makes what parent holds like children, which are new and used up by it. It changes
// what has changed and leaves the rest alone, so that focus, selection and scrolling stay.
// An id or a data-key tells which element is which where others come and go beside it.
export const update = (parent, ...children) => reconcile(parent, children.flat(9).filter(Boolean).map((c) => (c instanceof Node ? c : new Text(c))));

const keyOf = (node) => node.id || node.dataset?.key || "";
const alike = (a, b) => a.nodeName === b.nodeName && a.namespaceURI === b.namespaceURI && keyOf(a) === keyOf(b);
const theirs = new Set(["style", "open"]); // set by scripts and readers

function reconcile(parent, wanted) {
  const keys = new Set(wanted.map(keyOf).filter(Boolean));
  const known = new Map([...parent.childNodes].map((e) => [keyOf(e), e]));
  let at = parent.firstChild;
  for (const want of wanted) {
    let old = keyOf(want) ? known.get(keyOf(want)) : at;
    while (old && !alike(old, want)) old = keyOf(want) ? undefined : old.nextSibling;
    if (!old) {
      parent.insertBefore(want, at);
      continue;
    }
    while (at && at !== old && !keys.has(keyOf(at))) {
      const gone = at;
      at = at.nextSibling;
      gone.remove();
    }
    if (at === old) at = at.nextSibling;
    else (parent.moveBefore ?? parent.insertBefore).call(parent, old, at);
    become(old, want);
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

// reword replaces only the part of a text that differs: a selection beside it stays.
function reword(node, text) {
  const was = node.data;
  const most = Math.min(was.length, text.length);
  let head = 0;
  let tail = 0;
  while (head < most && was[head] === text[head]) head++;
  while (head + tail < most && was.at(-1 - tail) === text.at(-1 - tail)) tail++;
  node.replaceData(head, was.length - head - tail, text.slice(head, text.length - tail));
}

// inUse reports whether the pointer or the focus is in an element. A touch leaves a hover behind.
export const inUse = (e) => e.contains(document.activeElement) || (e.matches(":hover") && !matchMedia("(pointer: coarse)").matches);

// become changes an element into what another one is.
export function become(old, want) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== want.data) reword(old, want.data);
    return;
  }
  for (const { name } of [...old.attributes]) if (!want.hasAttribute(name) && !theirs.has(name)) old.removeAttribute(name);
  for (const { name, value } of want.attributes) if (old.getAttribute(name) !== value && !theirs.has(name)) old.setAttribute(name, value);
  if (old.type === "checkbox") old.checked = want.checked; // After a click, the attribute no longer controls it.
  const does = handlers.get(want) ?? {};
  for (const name of Object.keys(handlers.get(old) ?? {})) if (!(name in does)) listen(old, name, undefined);
  for (const [name, f] of Object.entries(does)) listen(old, name, f);
  reconcile(old, [...want.childNodes]);
}

// Figures, times and words, as the command line writes them.
export const count = (n) => Number(n ?? 0).toLocaleString("en-US");

export function span(ms) {
  if (ms === undefined || Number.isNaN(ms)) return "–";
  const a = Math.abs(ms);
  if (a === 0) return "0";
  if (a < 0.0995) return `${Math.round(ms * 1000)} µs`;
  if (a < 9.995) return `${ms.toFixed(a < 0.995 ? 2 : 1)} ms`;
  if (a < 999.5) return `${Math.round(ms)} ms`;
  if (a < 59950) return `${(ms / 1000).toFixed(a < 9995 ? 1 : 0)} s`;
  const minutes = Math.floor(a / 60000);
  if (minutes < 60) return `${minutes} min ${Math.floor((a % 60000) / 1000)} s`;
  const hours = Math.floor(minutes / 60);
  return hours < 48 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

// and lists names in a sentence.
export const and = (names) => (names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names[names.length - 1]}`);

// Protobuf's JSON has times to the nanosecond; a Date has milliseconds. In ms, as a float.
export function time(text) {
  if (!text) return undefined;
  const [, head, fraction = ""] = /^(.*?)(?:\.(\d+))?Z$/.exec(text) ?? [];
  return head ? Date.parse(`${head}Z`) + Number(`0.${fraction || 0}`) * 1000 : undefined;
}

export const duration = (text) => (text ? parseFloat(text) * 1000 : undefined);

export const clock = (ms) => (ms === undefined ? "–" : new Date(ms).toLocaleTimeString("en-GB", { hour12: false }) + "." + String(Math.floor(((ms % 1000) + 1000) % 1000)).padStart(3, "0"));
export const day = (ms) => (ms === undefined ? "" : new Date(ms).toLocaleDateString("en-CA"));
export const moment = (ms) => `${day(ms)} ${clock(ms).slice(0, 8)}`;

export function bytes(n) {
  n = Number(n ?? 0);
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (n < 1024) return `${n < 10 && unit !== "B" ? n.toFixed(1) : Math.round(n)} ${unit}`;
    n /= 1024;
  }
  return `${n.toFixed(1)} TiB`;
}

// STATE_COMMITTED is committed.
export const word = (value, prefix) => (!value || value === `${prefix}_UNSPECIFIED` ? "" : value.replace(`${prefix}_`, "").toLowerCase().replaceAll("_", "-"));

// LONG is the number of characters above which outside text could crowd out the rest of a screen.
const LONG = 240;

// passage holds outside text, such as an error. A long one scrolls within a few lines.
export const passage = (text, cls = "") => h("div", text.length > LONG ? { class: `${cls} passage long`, tabindex: 0 } : { class: `${cls} passage` }, text);

// abridged cuts the middle out of a long sentence, because an error often ends in its cause.
export function abridged(text) {
  const all = [...text];
  return all.length <= LONG * 1.5 ? text : `${all.slice(0, LONG * 2 / 3).join("")} … ${all.slice(-LONG / 3).join("")}`;
}

// short keeps the whole time of a txid, because the attempts of one key differ only in that.
export const short = (txid) => `${txid.slice(0, 13)}…${txid.slice(-6)}`;

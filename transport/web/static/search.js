// Finds the transactions of the list, and knows how far back it has looked. The node evaluates the filters, keys and
// labels over the whole history. Other text has no index, so the search reads pages and compares it here.

import { get, query } from "./api.js";
import { parseLabels } from "./labels.js";
import { withVerdicts } from "./verdict.js";

const PAGE = 500;
const NEWEST = 100; // the first page of a refresh
const MAX_PAGES = 20; // before a search pauses, and asks whether to continue
const MAX_NAMES = 16; // of the labels in which a word is looked up
const TAIL = 6; // the characters that distinguish a txid; fewer occur in many by chance
const RANDOM = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{16,}/gi; // the same applies to any UUID or hash

// cursors are txids: those below one are older. They begin with their time.
const hex = (digits) => [digits.slice(0, 8), digits.slice(8, 12), digits.slice(12, 16), digits.slice(16, 20), digits.slice(20)].join("-");
const digits = (txid) => txid.replaceAll("-", "");
const afterPrefix = (prefix) => hex(prefix + "ffffffffffff7fffbfffffffffffffff".slice(prefix.length));

// sought is what was typed or pasted: labels, words, or a txid, with what is around it or as this page shortens
// it. A txid begins with a time, and so with 0: "db" and "4711" are words.
function sought(text) {
  const labels = parseLabels(text);
  const whole = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/i.exec(text)?.[0];
  const [, head, tail = ""] = /^(0[0-9a-f]{7}[0-9a-f-]*)(?:(?:…|\.\.\.)([0-9a-f]*))?$/i.exec(whole ?? text) ?? [];
  const none = { labels: [], prefix: "", tail: "", words: "" };
  return labels.length > 0 ? { ...none, labels } : head ? { ...none, prefix: digits(head.toLowerCase()), tail: tail.toLowerCase() } : { ...none, words: whole ?? text };
}

const mentions = (text, words) => (words.length < TAIL ? text.replace(RANDOM, " ") : text).toLowerCase().includes(words.toLowerCase());

export class Search {
  rows = []; // newest first
  token; // of the next page; null once the oldest transaction has been reached
  examined = 0; // the transactions that were compared with the words
  exact = ""; // "key" or "ID" if the rows are the result of that lookup
  paused = false; // it has read MAX_PAGES without filling a page
  problem = "";
  labelNames = new Set();
  #newest = ""; // the highest txid that was examined
  #loose = false; // the user wants more than the exact key

  // filter returns the parameters of a list request. addresses has those of the participants, by name.
  constructor(text, filter, addresses) {
    Object.assign(this, { text, filter, addresses }, sought(text));
    this.#restart();
  }

  #restart() {
    this.rows = [];
    this.token = this.prefix ? afterPrefix(this.prefix) : "";
  }

  #list(parameters, signal) {
    return get(`/v1/transactions${query({ ...this.filter(), ...parameters })}`, { signal });
  }

  // #page reads a page. next is null if there can be no older match.
  async #page(token, size, signal) {
    const { transactions: all, next_page_token: next } = await this.#list({ labels: this.labels, page_size: size, page_token: token }, signal);
    for (const x of all) for (const name of Object.keys(x.labels ?? {})) this.labelNames.add(name);
    const passed = all.some((x) => !digits(x.txid).startsWith(this.prefix));
    // The words may be copied from a verdict, which an ordinary commit does not have.
    const unusual = this.words ? all.filter((x) => (x.state !== "STATE_COMMITTED" || /HEURISTIC/.test(x.damage)) && !this.#matches(x)) : [];
    const explained = new Set((await withVerdicts(unusual.map((x) => x.txid), signal)).filter((x) => mentions(x.verdict.problem, this.words)).map((x) => x.txid));
    return { all, found: all.filter((x) => explained.has(x.txid) || this.#matches(x)), next: (!passed && next) || null };
  }

  #matches(x) {
    const { words } = this;
    if (!words) return digits(x.txid).startsWith(this.prefix) && x.txid.endsWith(this.tail);
    const ofBranches = x.branches.flatMap((b) => [b.participant, b.last_error, words.includes(":") && this.addresses.get(b.participant)]);
    return x.txid.startsWith(words) || [x.txid, x.key, x.reason?.detail, ...Object.values(x.labels ?? {}), ...ofBranches].some((t) => t && mentions(t, words));
  }

  // #lookUp takes the transactions with exactly this key or txid, and reports whether that has ended the search.
  async #lookUp(signal) {
    if (!this.text || this.#loose) return false;
    // A key may look like anything, even a txid or a label.
    const { transactions: keyed } = await this.#list({ key: this.text, page_size: PAGE, unstaged: true }, signal);
    if (keyed.length === 0 && this.prefix.length < 32) return false;
    this.rows = keyed.length > 0 ? keyed : await withVerdicts([hex(this.prefix)], signal);
    Object.assign(this, { exact: keyed.length > 0 ? "key" : "ID", token: null });
    return true;
  }

  // loosen makes a search that has found an exact key look for the other matches.
  loosen() {
    this.#loose = true;
    this.exact = "";
    this.#restart();
  }

  // more reads until it has a page of new rows, and calls progress after each request. Only one call of more or
  // refresh may run at a time.
  async more(signal, progress) {
    this.paused = false;
    try {
      if (this.#newest === "" && await this.#lookUp(signal)) return;
      const goal = this.rows.length + PAGE;
      for (let pages = 0; this.token !== null && this.rows.length < goal; pages++) {
        if ((this.paused = pages === MAX_PAGES)) break;
        const { all, found, next } = await this.#page(this.token, PAGE, signal);
        this.rows.push(...found);
        this.examined += all.length;
        this.#newest ||= all[0]?.txid ?? "";
        Object.assign(this, { token: next, problem: "" });
        progress();
      }
    } catch (e) {
      if (e.name !== "AbortError") Object.assign(this, { problem: e.message, paused: true });
    }
  }

  // refresh adds the matches that are newer than the rows. If held returns true, the rows must not move, and it only
  // returns how many are waiting.
  async refresh(signal, held) {
    if (this.exact) await this.#lookUp(signal);
    if (this.exact || this.problem) return 0;
    const all = [];
    const found = [];
    let next = this.prefix ? afterPrefix(this.prefix) : "";
    const gap = () => next !== null && all.at(-1).txid > this.#newest;
    for (let pages = 0; pages === 0 || (this.words && gap() && pages < MAX_PAGES && !held()); pages++) {
      const page = await this.#page(next, pages === 0 ? NEWEST : PAGE, signal);
      if (page.all.length === 0 && page.next) return 0; // The node has not reached its next match, so the rows stand.
      all.push(...page.all);
      found.push(...page.found);
      next = page.next;
    }
    if (held()) return found.filter((x) => x.txid > this.#newest).length;
    if (next === null || gap()) { // The earlier rows have left the filter, or there are unread ones in between.
      Object.assign(this, { rows: found, token: next, examined: all.length, paused: Boolean(this.words) && next !== null });
    } else {
      this.rows = [...found, ...this.rows.filter((x) => x.txid < all.at(-1).txid)];
      this.examined += all.filter((x) => x.txid > this.#newest).length;
    }
    this.#newest = all[0]?.txid ?? "";
    return 0;
  }

  // reached returns the time in ms back to which an unfinished search has looked.
  get reached() { return parseInt(digits(this.token).slice(0, 12), 16); }

  // matchingLabels returns the names of the known labels that have the text as their value, anywhere in the history.
  async matchingLabels(signal) {
    const names = [...this.labelNames].slice(0, MAX_NAMES);
    const pages = await Promise.all(names.map((name) => this.#list({ labels: [`${name}=${this.text}`], page_size: 1 }, signal).catch(() => undefined)));
    return names.filter((_, i) => pages[i]?.transactions.length > 0);
  }
}

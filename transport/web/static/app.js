// The shell: which screen is shown, who is signed in, what the keyboard does, and whether
// the node still answers.

import { access } from "./access.js";
import { session } from "./api.js";
import { signIn } from "./actions.js";
import { h, short, show, update } from "./dom.js";
import { live } from "./live.js";
import { overview } from "./overview.js";
import { transactions } from "./transactions.js";
import { transaction } from "./transaction.js";
import { participants } from "./participants.js";
import { deliveries } from "./deliveries.js";
import { cluster } from "./cluster.js";
import { alarm, headlines, told } from "./verdict.js";
import { leave, listAddress, restoreScroll } from "./visits.js";

const screens = [
  { name: "Overview", path: "", key: "o", open: overview },
  { name: "Transactions", path: "tx", key: "t", open: transactions, needs: "Transactions/List" },
  { name: "Participants", path: "participants", key: "p", open: participants, needs: "Participants/List" },
  { name: "Deliveries", path: "deliveries", key: "l", open: deliveries, needs: "Deliveries/ListDeliveries" },
  { name: "Cluster", path: "cluster", key: "c", open: cluster, needs: "Live/WatchCluster" },
];

const main = document.getElementById("main");
let shown; // ends the work of the screen that is shown

const signedOut = () => live.state === "denied" && !session.signedIn && !access.caller;

function welcome() {
  show(main, h("section", { class: "card welcome" }, h("h1", {}, "Sign in"),
    h("p", {}, "This cluster requires authentication. Use a reader token to view it, or an operator token to make changes."),
    h("button", { class: "primary", onclick: () => signIn() }, "Sign in with a token"),
    h("p", { class: "dim" }, "If you have no token, ask an administrator to create one with ", h("code", {}, "decree token create reader NAME"))));
}

// decoded leaves a part of the address as it is if its escapes are invalid, as in "100%".
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function route() {
  if (access.pending) return; // A screen must not show a button and then take it away.
  const [path, ...rest] = location.hash.replace(/^#\/?/, "").split("?")[0].split("/").map(decoded);
  const offered = screens.filter((x) => !x.needs || access.allows(x.needs));
  const screen = offered.find((x) => x.path === path) ?? screens[0];
  shown?.abort();
  shown = new AbortController();
  update(document.getElementById("nav"), offered
    .map((x) => h("a", { href: `#/${x.path}`, data: { key: x.name }, title: `g ${x.key}`, "aria-current": x === screen && "page" }, x.name)));
  if (signedOut()) {
    document.title = "Sign in · decree";
    welcome();
    return;
  }
  const one = screen.path === "tx" && rest[0];
  document.title = `${one ? `${short(rest[0])} · ` : ""}${screen.name} · decree`;
  (one ? transaction : screen.open)(main, shown.signal, rest[0]);
  restoreScroll(shown.signal);
}

function navigate() {
  leave();
  route();
  banner();
  main.focus({ preventScroll: true });
}

function chooseTheme() {
  const dark = document.documentElement.dataset.theme ? document.documentElement.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  document.documentElement.dataset.theme = dark ? "light" : "dark";
  localStorage.setItem("theme", document.documentElement.dataset.theme);
  dispatchEvent(new Event("themechange"));
}

function tools() {
  update(document.getElementById("tools"),
    access.caller && h("span", { class: "caller dim", title: `Signed in as ${access.caller.identity}` }, access.caller.identity),
    h("button", { class: "icon", onclick: chooseTheme, title: "Switch theme", "aria-label": "Switch between the light and dark theme" }, "◐"),
    h("button", { class: "icon", onclick: help, title: "Keyboard shortcuts (?)", "aria-label": "Keyboard shortcuts" }, "?"),
    session.signedIn
      ? h("button", { onclick: () => session.signOut() }, "Sign out")
      : access.state === "open"
        ? h("span", { class: "open", title: "This node has no TLS, so anyone who can reach this page can see and run transactions. Use decree cert and decree token to secure the cluster." }, "Not secured")
        : access.state !== undefined && h("button", { onclick: () => signIn() }, "Sign in"));
}

const shortcuts = [
  ["g then o, t, p, l, c", "Go to Overview, Transactions, Participants, Deliveries or Cluster"],
  ["/", "Search transactions by label, key, ID, participant or reason"],
  ["j, k", "Select the next or previous row"],
  ["Enter", "Open the selected row"],
  ["Esc", "Close a dialog, or return to the transaction list"],
  ["d", "Switch between the light and dark theme"],
  ["?", "Show this list"],
];

function help() {
  const box = h("dialog", { "aria-labelledby": "help" },
    h("h2", { id: "help" }, "Keyboard shortcuts"),
    h("dl", { class: "keys" }, shortcuts.map(([k, what]) => [h("dt", {}, k.split(/(, | then )/).map((x, i) => (i % 2 ? x : h("kbd", {}, x)))), h("dd", {}, what)])),
    h("form", { method: "dialog" }, h("button", { class: "primary", autofocus: true }, "Close")));
  document.body.append(box);
  box.addEventListener("close", () => box.remove());
  box.showModal();
}

let prefix = 0;
addEventListener("keydown", (e) => {
  const typing = /^(INPUT|SELECT|TEXTAREA)$/.test(e.target.tagName);
  if (e.ctrlKey || e.metaKey || e.altKey || document.querySelector("dialog[open]")) return;
  if (typing) {
    if (e.key === "Escape") e.target.blur();
    return;
  }
  if (performance.now() - prefix < 1500) {
    prefix = 0;
    const screen = screens.find((x) => x.key === e.key);
    if (screen) {
      e.preventDefault();
      location.hash = `#/${screen.path}`;
      return;
    }
  }
  const act = {
    g: () => { prefix = performance.now(); },
    "?": help,
    d: chooseTheme,
    "/": () => {
      if (!document.getElementById("find")) { // A hashchange would come after the next key.
        history.pushState(null, "", "#/tx");
        navigate();
      }
      document.getElementById("find")?.focus();
    },
    Escape: () => { if (/^#\/tx\/./.test(location.hash)) location.hash = listAddress(); },
  }[e.key];
  if (act) {
    e.preventDefault();
    act();
  }
});

// The first line says what is wrong with the connection or the cluster, and what to do.
let out = false;
function banner() {
  if (signedOut() !== out) {
    out = !out;
    route();
  }
  // A transaction's screen explains its own damage and what it waits for.
  const [, txid] = /^#\/tx\/(.+)/.exec(location.hash) ?? [];
  const explained = (t) => txid && (t.kind === "damage" ? t.subject === txid : /participant|lock|transaction/.test(t.kind));
  const [first, more] = headlines(live.troubles.filter((t) => !explained(t)));
  const connection =
    live.state === "lost" ? "Lost the connection to this node. You are seeing the last known state. Reconnecting automatically…"
    : live.state === "denied" ? (signedOut() ? "Sign in to see this cluster." : `Access denied: ${live.problem.message}.`)
    : undefined;
  update(document.getElementById("banner"), connection ? h("p", {}, connection) : first.map((t) => h("p", { class: alarm(t) && "damage" },
    told(t), t === first.at(-1) && more.length > 0 && [" ", h("a", { href: "#/" }, `(${more.length} more)`)])));
  document.body.classList.toggle("stale", live.state === "lost");
}

document.querySelector(".skip").addEventListener("click", (e) => { e.preventDefault(); main.focus(); }); // its address would be taken for a screen's
tools();
session.onChange(tools);
live.subscribe(banner, new AbortController().signal);
addEventListener("hashchange", navigate);
access.onChange(() => { tools(); route(); banner(); });
// If the node did not answer, ask again when the connection is back.
let previous = live.state;
live.subscribe(() => {
  if (previous === "lost" && live.state !== "lost" && access.state === undefined) access.ask();
  previous = live.state;
}, new AbortController().signal);
access.ask();

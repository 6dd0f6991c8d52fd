// The commits and aborts that have not succeeded, with the bulk actions on them.

import { access } from "./access.js";
import { get, query } from "./api.js";
import { deliveryCount, operator, redirectDeliveries, resendDeliveries, resolveDeliveries, retryDeliveries, showRequest } from "./actions.js";
import { clock, count, h, passage, short, show, time, update, word } from "./dom.js";
import { replaceAddress, visit } from "./visits.js";

const PACE = 3000;
const PAGE = 50;
const READ = "Deliveries/GetDelivery";
const UPDATE = "Deliveries/UpdateDeliveries";

const nameOf = (d) => `${d.txid}/${d.branch}`;
const isHeld = (d) => d.wait_reason === "database";
const stateOf = (d) => (isHeld(d) ? "waits for a database" : word(d.state, "DELIVERY_STATE").replace("-", " "));

function orderingKeys({ ordering_keys: keys = [], ordering_key_count: total }) {
  return keys.length > 0 && h("div", { class: "detail ordering", title: keys.join(", ") }, total === 1 ? "Ordering key " : "Ordering keys ",
    keys.map((key, i) => [i > 0 && ", ", h("code", {}, key)]), total > keys.length && ` and ${count(total - keys.length)} more`);
}

export function deliveries(main, signal, participant) {
  const chosen = new Map(); // the checked rows, by name
  const asked = new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
  const tokens = visit().tokens ??= [""]; // of the pages up to the one that is shown
  let page = { deliveries: [] };
  let loads = 0; // counts requests, so that a late answer is ignored

  function restart() {
    tokens.length = 1;
    const { participant: name, ...others } = filter();
    replaceAddress(`#/deliveries${name && `/${encodeURIComponent(name)}`}${query(others)}`);
    if (chosen.size > 0) {
      chosen.clear();
      render(); // The buttons now act on all matching rows, so they must say so before the list arrives.
    }
    load();
  }
  const filters = h("form", { class: "filters", oninput: restart, onsubmit: (e) => e.preventDefault() },
    h("input", { name: "participant", value: participant, placeholder: "Participant", "aria-label": "Participant", autocomplete: "off" }),
    h("input", { name: "error_contains", value: asked.get("error_contains"), placeholder: "Error contains", "aria-label": "Error contains", autocomplete: "off" }),
    h("select", { name: "state", "aria-label": "State" }, h("option", { value: "" }, "Any state"),
      ["SET_ASIDE", "RETRYING", "DAMAGED"].map((s) => h("option", { value: `DELIVERY_STATE_${s}` }, stateOf({ state: s })))));
  filters.elements.state.value = asked.get("state") ?? "";
  const filter = () => Object.fromEntries(new FormData(filters));
  const result = h("p", { class: "outcome-of-action", role: "status" });
  const box = h("section", { class: "card" });
  show(main, h("div", { class: "head" }, h("h1", {}, "Deliveries")), h("div", { class: "deliveries" }, filters, result, box));

  // read returns at least size deliveries unless the list ends. The API may return short pages.
  async function read(token, size) {
    const wanted = filter();
    const all = [];
    do {
      const answer = await get(`/v1/deliveries${query({ ...wanted, page_size: Math.min(size - all.length, 1000), page_token: token })}`, { signal });
      all.push(...answer.deliveries ?? []);
      token = answer.next_page_token;
    } while (token && all.length < size);
    return { deliveries: all, next: token };
  }

  const bulk = (action) => async () => {
    try {
      const list = chosen.size ? [...chosen.values()] : (await read("", Infinity)).deliveries;
      const outcome = list.length > 0 && await action(list);
      if (!outcome) return;
      result.textContent = outcome;
      if (!signal.aborted) restart();
    } catch (e) {
      result.textContent = e.message;
    }
    result.scrollIntoView({ block: "nearest" });
  };

  function row(d) {
    const cell = (label, content, props) => h("td", { data: { label }, ...props }, h("div", {}, content));
    const toggle = (e) => { if (e.target.checked) chosen.set(nameOf(d), d); else chosen.delete(nameOf(d)); render(); };
    return h("tr", { data: { key: nameOf(d) } },
      cell("Key or ID", h("div", { class: "pick" },
        access.allows(UPDATE) && h("input", { type: "checkbox", checked: chosen.has(nameOf(d)), onchange: toggle, "aria-label": `Select ${nameOf(d)}` }),
        h("a", { href: `#/tx/${d.txid}` }, d.key && h("strong", { title: d.key }, d.key), h("code", {}, short(d.txid))))),
      cell("Delivery", [`${d.decision === "OUTCOME_COMMITTED" ? "commit" : "abort"} to ${d.participant}`, orderingKeys(d)]),
      cell("State", d.state === "DELIVERY_STATE_DAMAGED" ? h("span", { class: "state damaged" }, stateOf(d)) : stateOf(d)),
      cell("Attempts", [count(d.attempts), d.next_attempt && h("div", { class: "detail" }, `next at ${clock(time(d.next_attempt)).slice(0, 8)}`)]),
      cell("Last error", passage(d.cause), { class: "answer" }),
      access.allows(READ) && cell("Request", operator(READ, "Show…", () => showRequest(d))));
  }

  function render() {
    const scope = chosen.size ? deliveryCount(chosen.size) : "all matching";
    const turn = (label, change) => h("button", { id: label, onclick: () => { change(); load(); } }, label);
    update(box, page.deliveries.length === 0 ? h("p", { class: "empty" }, Object.values(filter()).some(Boolean) ? "No deliveries match these filters." : "No failing deliveries were found.") : [
      h("div", { class: "row" }, operator(UPDATE, `Retry ${scope}…`, bulk(retryDeliveries), { id: "retry" }),
        operator(UPDATE, `Resend ${scope}…`, bulk(resendDeliveries), { id: "resend" }),
        operator(UPDATE, `Redirect ${scope}…`, bulk(redirectDeliveries), { id: "redirect" }),
        operator(UPDATE, `Resolve ${scope}…`, bulk(resolveDeliveries), { id: "resolve", class: "danger-quiet" })),
      h("div", { class: "scroll" }, h("table", { class: "cards" },
        h("thead", {}, h("tr", {}, ["Key or ID", "Delivery", "State", "Attempts", "Last error", access.allows(READ) && "Request"].filter(Boolean).map((x) => h("th", { scope: "col" }, x)))),
        h("tbody", {}, page.deliveries.map(row)))),
      page.deliveries.some((d) => d.resendable && d.state === "DELIVERY_STATE_DAMAGED") && h("p", { class: "dim" },
        "decree does not retry a damaged request. Check the service's records, then resend it or resolve it."),
      page.deliveries.some(isHeld) && h("p", { class: "dim" },
        "A message or notification waits until its transaction's databases have the commit.", access.allows(UPDATE) && " Resend sends it anyway, and Resolve discards it.")],
    h("div", { class: "row end" }, tokens.length > 1 && turn("Previous", () => tokens.pop()),
      page.next && turn("Next", () => tokens.at(-1) !== page.next && tokens.push(page.next))));
  }

  async function load() {
    const mine = ++loads;
    try {
      const found = await read(tokens.at(-1), PAGE);
      if (mine !== loads) return;
      if (found.deliveries.length === 0 && tokens.length > 1) { // This page is gone, but earlier deliveries may still fail.
        tokens.pop();
        await load();
        return;
      }
      page = found;
      render();
    } catch (e) {
      if (e.name !== "AbortError" && mine === loads) update(box, h("p", { class: "empty" }, e.message));
    }
  }
  async function keep() {
    await load();
    if (!signal.aborted) setTimeout(keep, PACE);
  }
  keep();
}

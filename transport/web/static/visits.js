// Remembers how the user has left each address, so that going back restores it.

import { session } from "./api.js";

const MAX_KEPT = 20;
const kept = new Map(); // by address, oldest first
let current = { address: location.hash };
let lastList = "#/tx";

session.onChange(() => { // The next identity must not see the rows of the previous one.
  kept.clear();
  current = { address: location.hash };
});
history.scrollRestoration = "manual"; // The browser would try before the content has loaded.

const isList = (address) => /^#\/tx(\?|$)/.test(address);

// visit returns an object in which the current screen keeps what it needs when the user comes back.
export const visit = () => current;

// listAddress returns the address of the transaction list with its last filters.
export const listAddress = () => lastList;

// replaceAddress puts a screen's filters into the address.
export function replaceAddress(address) {
  current.address = address;
  history.replaceState({ visited: true }, "", address);
}

// leave remembers the current visit and begins the one to the new address. That continues an earlier visit if the
// user has moved through the history, or from a transaction to the list.
export function leave() {
  const back = history.state?.visited || (current.address.startsWith("#/tx/") && location.hash === lastList);
  if (isList(current.address)) lastList = current.address;
  kept.delete(current.address);
  kept.set(current.address, Object.assign(current, { scrollY }));
  if (kept.size > MAX_KEPT) kept.delete(kept.keys().next().value);
  current = (back && kept.get(location.hash)) || {};
  replaceAddress(location.hash || "#/");
}

// restoreScroll scrolls to where the visit was left. It keeps trying while the content loads, until the user scrolls.
export function restoreScroll(signal) {
  const y = current.scrollY ?? 0;
  const reach = () => {
    scrollTo(0, y);
    return Math.abs(scrollY - y) < 1;
  };
  if (reach()) return;
  const growth = new ResizeObserver(() => reach() && growth.disconnect());
  growth.observe(document.body);
  for (const input of ["wheel", "pointerdown", "keydown"]) addEventListener(input, () => growth.disconnect(), { signal });
  signal.addEventListener("abort", () => growth.disconnect());
}

replaceAddress(location.hash || "#/");

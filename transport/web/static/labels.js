// A transaction's labels, and how they are written in the search field: order=4711 route=POST /orders.

import { query } from "./api.js";
import { h } from "./dom.js";

const NAME = "[A-Za-z0-9._-]{1,64}";
// A value ends before the next name, unless it is a JSON string.
const TERM = new RegExp(`(${NAME})=("(?:[^"\\\\]|\\\\.)*"|.*?)(?:\\s+(?=${NAME}=)|\\s*$)`, "gy");

function unquoted(value) {
  try {
    return value.startsWith('"') ? JSON.parse(value) : value;
  } catch {
    return value;
  }
}

// parseLabels returns the name=value filters in a search, or none if it does not begin with one.
export const parseLabels = (text) => [...text.trim().matchAll(TERM)].map(([, name, value]) => `${name}=${unquoted(value)}`);

// labelSearch returns the search for one label, with quotes if the value needs them.
export function labelSearch(name, value) {
  const plain = `${name}=${value}`;
  return parseLabels(plain)[0] === plain ? plain : `${name}=${JSON.stringify(value)}`;
}

const labelAddress = (name, value) => `#/tx${query({ find: labelSearch(name, value) })}`;

export const labelLink = (name, value) => h("a", { class: "label", href: labelAddress(name, value) }, `${name}=${value}`);

// sorted puts the labels that the integrations set last, because many transactions share them.
const common = ([name]) => Number(name === "app" || name === "route");
const sorted = (x) => Object.entries(x.labels ?? {}).sort((a, b) => common(a) - common(b) || (a[0] < b[0] ? -1 : 1));

export const labelLinks = (x) => sorted(x).map(([name, value]) => labelLink(name, value));

// rowLabels shows the labels in a row, which is itself a link and so cannot contain links.
export const rowLabels = (x) => sorted(x).length > 0 && h("span", { class: "labels" }, sorted(x).map(([name, value]) => h("span", {
  class: "label", title: `Show all transactions with ${name}=${value}`,
  onclick: (e) => {
    e.preventDefault();
    location.hash = labelAddress(name, value);
  },
}, `${name}=${value}`)));

import assert from "node:assert/strict";
import { test } from "node:test";
import { nestLabels } from "../dist/index.js";

const contextOf = (type, request) => ({ getType: () => type, getArgs: () => [request], getClass: () => class Orders {}, getHandler: () => function pay() {} });

test("nestLabels names the route by its template, or else by its handler", () => {
  const request = { method: "POST", url: "/orders/7" };
  for (const [type, more, route] of [
    ["http", { route: { path: "/orders/:id" } }, "POST /orders/:id"],
    ["http", { routeOptions: { url: "/orders/:id" } }, "POST /orders/:id"],
    ["http", {}, "Orders.pay"],
    ["rpc", { route: { path: "a field of the message" } }, "Orders.pay"],
  ]) assert.deepEqual(nestLabels("shop", contextOf(type, { ...request, ...more })), { app: "shop", route });
  assert.throws(() => nestLabels(contextOf("http", request)), /needs the application's name/);
});

test("nestLabels shortens its values to whole characters within the server's limit", () => {
  const labels = nestLabels(`a${"\u{1F375}".repeat(100)}`, contextOf("http", { method: "GET", route: { path: "/".repeat(300) } }));
  assert.deepEqual(labels, { app: `a${"\u{1F375}".repeat(63)}`, route: `GET ${"/".repeat(252)}` });
});

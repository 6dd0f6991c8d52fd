import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

test("errors keep their names when a minifier renames the classes", async () => {
  const source = readFileSync(new URL("../dist/errors.js", import.meta.url), "utf8");
  const renamed = source.replaceAll(/export class (\w+)/g, "export const $1 = class a");
  const errors = await import(`data:text/javascript,${encodeURIComponent(renamed)}`);
  const names = Object.keys(errors).filter((name) => name.endsWith("Error"));
  assert.ok(names.includes("AbortedError"));
  assert.deepEqual(names.map((name) => new errors[name]("", {}).name), names);
});

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

test("errors keep their names when a minifier renames the classes", () => {
  const source = readFileSync(new URL("../dist/errors.js", import.meta.url), "utf8");
  const renamed = source.replaceAll(/^class (\w+)/gm, "const $1 = class a");
  assert.notEqual(renamed, source);
  const errors = {};
  new Function("exports", renamed)(errors);
  const names = Object.keys(errors).filter((name) => name.endsWith("Error"));
  assert.ok(names.includes("AbortedError"));
  assert.deepEqual(names.map((name) => new errors[name]("", {}).name), names);
});

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

test("the manual shows the example adapter that the suite tests", () => {
  const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");
  assert.ok(read("../../../../docs/build/adapters.md").includes(read("pg-promise-adapter.mjs")));
});

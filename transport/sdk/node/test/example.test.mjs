import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");

test("the manual shows the fixture and the NestJS code that the suite tests", () => {
  assert.ok(read("../../../../docs/build/node.md").includes(read("fixture.mjs")));
  const blocks = [...read("../../../../docs/build/nestjs.md").matchAll(/```ts\n(.*?)```/gs)];
  assert.deepEqual(blocks.map(([, code]) => read("nestjs-example.mts").includes(code)), [true, true]);
});

test("the manual shows the example adapter that the suite tests", () => {
  assert.ok(read("../../../../docs/build/adapters.md").includes(read("pg-promise-adapter.mjs")));
});

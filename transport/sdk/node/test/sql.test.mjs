import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { closesAllCursors, endsTransaction } from "../dist/sql.js";

const vectors = JSON.parse(readFileSync(new URL("../../testdata/sql.json", import.meta.url), "utf8"));

for (const [dialect, groups] of Object.entries(vectors)) {
  for (const group of ["ends", "closes_all_cursors", "harmless", "invalid"].filter((name) => name in groups)) {
    test(`the screens match the shared vectors: ${dialect}, ${group}`, () => {
      assert.deepEqual(groups[group].filter((sql) => endsTransaction(dialect, sql) !== (group === "ends")), []);
      assert.deepEqual(groups[group].filter((sql) => closesAllCursors(dialect, sql) !== (group === "closes_all_cursors")), []);
    });
  }
}

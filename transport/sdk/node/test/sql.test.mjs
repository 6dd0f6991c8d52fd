import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { closesAllCursors, endsTransaction, isWrite } from "../dist/sql.js";

const vectors = JSON.parse(readFileSync(new URL("../../testdata/sql.json", import.meta.url), "utf8"));

for (const [dialect, groups] of Object.entries(vectors)) {
  for (const group of ["ends", "closes_all_cursors", "harmless", "invalid"].filter((name) => name in groups)) {
    test(`the screens match the shared vectors: ${dialect}, ${group}`, () => {
      assert.deepEqual(groups[group].filter((sql) => endsTransaction(dialect, sql) !== (group === "ends")), []);
      assert.deepEqual(groups[group].filter((sql) => closesAllCursors(dialect, sql) !== (group === "closes_all_cursors")), []);
    });
  }
}

const { reads, writes } = JSON.parse(readFileSync(new URL("../../testdata/writes.json", import.meta.url), "utf8"));
const quoted = {
  postgres: { reads: ["SELECT $a$; DELETE$a$", "SELECT 'a\\'; SELECT 1", "COPY (SELECT 1) TO STDOUT"], writes: ["SELECT 'a\\'; DELETE FROM t", "COPY (DELETE FROM t RETURNING 1) TO STDOUT"] },
  mysql: { reads: ["SELECT 'a\\'; DELETE'", "# DELETE\nSELECT `into`", "SELECT 1 INTO @a"], writes: ["SELECT '#'; DELETE FROM t", "/*! DELETE FROM t */"] },
};

for (const [dialect, own] of Object.entries(quoted)) {
  test(`only known reads are not writes: ${dialect}`, () => {
    assert.deepEqual([...reads, ...own.reads].filter((sql) => isWrite(dialect, sql)), []);
    assert.deepEqual([...writes, ...own.writes].filter((sql) => !isWrite(dialect, sql)), []);
  });
}

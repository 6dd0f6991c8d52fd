import assert from "node:assert/strict";
import { test } from "node:test";
import { closesAllCursors, endsTransaction } from "../dist/sql.js";

test("statements that end a transaction are found", () => {
  for (const sql of [
    "commit", " END;", "Abort", "ROLLBACK WORK", "ROLLBACK AND CHAIN", "PREPARE TRANSACTION 'x'", ";;COMMIT",
    "/* a /* nested */ ' */ COMMIT", "-- it's\nROLLBACK -- TO a", "ROLLBACK TO a; ROLLBACK; INSERT INTO t VALUES (1)",
    "SELECT '\\'; COMMIT", "SELECT E'\\'', e'a''\\''; COMMIT", "SELECT date'\\'; COMMIT", `SELECT 1 AS "'"; END`,
    "SELECT $a$ $$ ' $a$, $1, a$b$; COMMIT", "SELECT begin atomic FROM t; END",
    "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; END",
  ]) assert.ok(endsTransaction("postgres", sql), sql);
  assert.ok(endsTransaction("mysql", "rollback;"));
});

test("CLOSE ALL is found outside quoted text", () => {
  for (const sql of ["CLOSE ALL", "SELECT 1; close /* every one */ all; SELECT 2"]) assert.ok(closesAllCursors("postgres", sql), sql);
  for (const sql of ['CLOSE "all"', "CLOSE all_rows", "SELECT '; CLOSE ALL'", "-- CLOSE ALL"]) assert.ok(!closesAllCursors("postgres", sql), sql);
});

test("savepoints, quoted text and function bodies do not end a transaction", () => {
  for (const sql of [
    "ROLLBACK TO a", "rollback transaction /* a */ to savepoint a;", "SELECT CASE WHEN a THEN 1 END", "SELECT 1 AS commit",
    "SELECT 'it''s; COMMIT'", "SELECT E'\\'; COMMIT'", 'SELECT 1 AS "; END"', "DO $$ BEGIN NULL; END $$", "SELECT 1 -- ; COMMIT",
    "PREPARE transaction AS SELECT 1", "/* ; COMMIT", "SELECT '; COMMIT",
    "CREATE OR REPLACE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END; SELECT 1",
  ]) assert.ok(!endsTransaction("postgres", sql), sql);
  assert.ok(!endsTransaction("mysql", "SELECT 'it\\'s; COMMIT'"));
});

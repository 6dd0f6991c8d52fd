package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class SqlTextTest {
    @ParameterizedTest
    @ValueSource(strings = {"COMMIT", " commit and chain", "END;", "abort", "ROLLBACK WORK", "PREPARE TRANSACTION 'x'", "SELECT 1; COMMIT",
        "/* a /* nested */ comment */ COMMIT", "-- comment\nROLLBACK", "SELECT 'it''s'; COMMIT", "SELECT E'\\''; COMMIT",
        "SELECT $a$ $$ $a$; END", "SELECT a$b$; COMMIT", "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; COMMIT"})
    void findsTheEndOfATransaction(String sql) {
        assertTrue(SqlText.endsTransaction(true, sql));
    }

    @ParameterizedTest
    @ValueSource(strings = {"", "SELECT CASE WHEN true THEN 1 END", "ROLLBACK TO SAVEPOINT a", "ROLLBACK WORK TO a", "SELECT '; COMMIT'",
        "SELECT \"; end\"", "SELECT E'\\'; COMMIT'", "DO $$ BEGIN NULL; END $$", "SELECT 1 -- ; COMMIT", "/* ; COMMIT", "SELECT '; end",
        "PREPARE transaction AS SELECT 1", "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END", "commitment"})
    void allowsOtherStatements(String sql) {
        assertFalse(SqlText.endsTransaction(true, sql));
    }

    @Test
    void readsLongStatements() {
        String values = "('a''b', E'\\n', $1, ?), ".repeat(200_000);
        assertTrue(SqlText.endsTransaction(true, "INSERT INTO t VALUES " + values + "(" + "x".repeat(1_000_000) + "); COMMIT"));
    }

    @Test
    void readsOnlyTheFirstStatementOnMySql() {
        assertTrue(SqlText.endsTransaction(false, "COMMIT"));
        assertFalse(SqlText.endsTransaction(false, "SELECT 'a\\'; commit '"));
    }
}

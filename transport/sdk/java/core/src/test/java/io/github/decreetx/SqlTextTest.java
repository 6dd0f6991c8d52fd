package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class SqlTextTest {
    @ParameterizedTest
    @ValueSource(strings = {"postgres", "mysql"})
    void matchesTheSharedVectors(String dialect) throws IOException {
        Map<String, Object> vectors = Json.object(Json.parse(Files.readString(Path.of("../../testdata/sql.json"))));
        Map<String, Object> groups = Json.object(vectors.get(dialect));
        boolean postgres = dialect.equals("postgres");
        for (String group : List.of("ends", "closes_all_cursors", "harmless", "invalid")) {
            for (String sql : Json.texts(groups.getOrDefault(group, List.of()))) {
                assertEquals(group.equals("ends"), SqlText.endsTransaction(postgres, sql), sql);
                assertEquals(group.equals("closes_all_cursors"), postgres && SqlText.closesAllCursors(sql), sql);
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"reads", "writes"})
    void tellsReadsFromWrites(String group) throws IOException {
        for (String sql : Json.texts(Json.object(Json.parse(Files.readString(Path.of("../../testdata/writes.json")))).get(group))) {
            assertEquals(group.equals("reads"), SqlText.onlyReads(sql), sql);
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"SELECT 'a\\'b'; DELETE FROM t -- '", "SELECT 'a\\'; DELETE FROM t -- '", "SELECT 1 /*! INTO OUTFILE 'f' */"})
    void findsAWriteThatOnlyOneDialectRuns(String sql) {
        assertFalse(SqlText.onlyReads(sql));
    }

    @Test
    void readsLongStatements() {
        String values = "('a''b', E'\\n', $1, ?), ".repeat(200_000);
        assertTrue(SqlText.endsTransaction(true, "INSERT INTO t VALUES " + values + "(" + "x".repeat(1_000_000) + "); COMMIT"));
        assertTrue(SqlText.onlyReads("VALUES " + values + "('" + "x\\n".repeat(1_000_000) + "')"));
    }
}

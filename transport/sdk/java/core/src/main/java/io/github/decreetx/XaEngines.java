package io.github.decreetx;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLWarning;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;

/**
 * Refuses a branch of a MySQL or MariaDB database that has written to a table without transactions, such as a MyISAM table. The server
 * does not say which table it was, so branches are checked if the default database has any such table that is not accepted.
 * It is safe for concurrent use.
 */
final class XaEngines {
    private static final String FINDING = "nontransactional-table";
    private static final String TABLES = "SELECT table_name FROM information_schema.tables JOIN information_schema.engines USING (engine)"
            + " WHERE table_schema = DATABASE() AND transactions <> 'YES' ORDER BY 1";
    private static final int NO_SAVEPOINTS = 1178;
    private static final int NOT_UNDONE = 1196;

    private final String name;
    private final XaClient client;
    /** This is null until a listing has succeeded. */
    private volatile List<String> tables;

    XaEngines(String name, XaClient client) {
        this.name = name;
        this.client = client;
    }

    /** Lists the tables again. */
    void read(Statement statement) throws SQLException {
        List<String> found = new ArrayList<>();
        if (Database.isMySql(statement.getConnection())) {
            for (ResultSet rows = statement.executeQuery(TABLES); rows.next();) {
                found.add(rows.getString(1));
            }
        }
        tables = List.copyOf(found);
    }

    /** Records what {@link #check} needs to know about a branch that has just started. */
    void start(XaBranch branch) throws SQLException {
        if (mayNeedCheck(branch)) {
            try (Statement statement = branch.xid.connection.guardedHandle.createStatement()) {
                branch.temporaryDdl = countTemporaryDdl(statement);
            }
        }
    }

    /** Throws RefusedException after such a write. It must run before the branch ends its work. */
    void check(XaBranch branch) throws SQLException {
        if (!mayNeedCheck(branch)) {
            return;
        }
        try (Statement statement = branch.xid.connection.guardedHandle.createStatement()) {
            if (tables == null) {
                read(statement);
            }
            List<String> suspects = suspects();
            if (!suspects.isEmpty() && warnsOfWrites(statement) && countTemporaryDdl(statement) == branch.temporaryDdl) {
                throw new RefusedException("the transaction wrote to a non-transactional table of the XA database \"" + name
                        + "\", and an abort cannot undo that write. Run ALTER TABLE ... ENGINE = InnoDB. To take this risk instead, add \"" + FINDING
                        + ":TABLE\" to the participant's \"accept\" for each of these tables: " + XaClient.shorten(String.join(", ", suspects)));
            }
        }
    }

    private boolean mayNeedCheck(XaBranch branch) throws SQLException {
        return (tables == null || !suspects().isEmpty()) && branch.continueOnHandle() && Database.isMySql(branch.xid.connection.guardedHandle);
    }

    /** Returns the listed tables that are not accepted. */
    private List<String> suspects() {
        List<String> accepted = client.recovery().accepted();
        return accepted.contains(FINDING) ? List.of() : tables.stream().filter(table -> !accepted.contains(FINDING + ":" + table)).toList();
    }

    /** After such a write, even a rollback to a new savepoint raises a warning. */
    private static boolean warnsOfWrites(Statement statement) throws SQLException {
        try {
            statement.execute("SAVEPOINT decree");
        } catch (SQLException e) {
            if (e.getErrorCode() == NO_SAVEPOINTS) {
                return false; // Aria rejects savepoints even after a read, so a write cannot be recognized.
            }
            throw e;
        }
        statement.execute("ROLLBACK TO SAVEPOINT decree");
        SQLWarning warning = statement.getWarnings();
        return warning != null && warning.getErrorCode() == NOT_UNDONE;
    }

    /** Returns how many temporary tables the session has created or dropped. On MariaDB, either raises the same warning. */
    private static long countTemporaryDdl(Statement statement) throws SQLException {
        long count = 0;
        for (ResultSet rows = statement.executeQuery("SHOW SESSION STATUS LIKE 'Com%temporary_table'"); rows.next();) {
            count += rows.getLong(2);
        }
        return count;
    }
}

package io.github.decreetx;

import java.sql.Connection;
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
    private volatile List<String> tables = List.of();

    XaEngines(String name, XaClient client) {
        this.name = name;
        this.client = client;
    }

    /** Lists the tables again, with a statement that is not part of a branch. */
    void read(Statement statement) throws SQLException {
        if (Database.isMySql(statement.getConnection())) {
            List<String> found = new ArrayList<>();
            for (ResultSet rows = statement.executeQuery(TABLES); rows.next();) {
                found.add(rows.getString(1));
            }
            tables = List.copyOf(found);
        }
    }

    /** Throws RefusedException after such a write. It must run before the branch ends its work. */
    void check(XaBranch branch) throws SQLException {
        List<String> accepted = client.recovery().accepted();
        List<String> suspects = tables.stream().filter(table -> !accepted.contains(FINDING + ":" + table)).toList();
        if (!suspects.isEmpty() && !accepted.contains(FINDING) && branch.continueOnHandle() && leavesWrites(branch.xid.connection.guardedHandle)) {
            throw new RefusedException("the transaction wrote to a non-transactional table of the XA database \"" + name
                    + "\", and an abort cannot undo that write. Run ALTER TABLE ... ENGINE = InnoDB. To take this risk instead, add \"" + FINDING
                    + ":TABLE\" to the participant's \"accept\" for each of these tables: " + XaClient.shorten(String.join(", ", suspects)));
        }
    }

    /** After such a write, even a rollback to a new savepoint raises a warning. */
    private static boolean leavesWrites(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute("SAVEPOINT decree");
            statement.execute("ROLLBACK TO SAVEPOINT decree");
            SQLWarning warning = statement.getWarnings();
            if (warning == null || warning.getErrorCode() != NOT_UNDONE) {
                return false;
            }
            // A temporary table raises the same warning.
            ResultSet created = statement.executeQuery("SHOW SESSION STATUS LIKE 'Com_create_temporary_table'");
            return !created.next() || created.getLong(2) == 0;
        } catch (SQLException e) {
            if (e.getErrorCode() == NO_SAVEPOINTS) {
                return false; // Aria rejects savepoints even after a read, so a write cannot be recognized.
            }
            throw e;
        }
    }
}

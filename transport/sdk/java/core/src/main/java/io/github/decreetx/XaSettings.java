package io.github.decreetx;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/**
 * Gives one branch of an XA database the isolation level and the lock timeout of its block, for which decree has no statements. JDBC has no
 * lock timeout, so only PostgreSQL, MySQL and MariaDB get one. Elsewhere, the transaction's timeout ends a wait.
 * It is guarded by the lock of its Attempt.
 */
final class XaSettings {
    private static final String MYSQL_LOCK_TIMEOUTS = "SET SESSION innodb_lock_wait_timeout = %s, SESSION lock_wait_timeout = %s";

    /** The level in SQL, or null. */
    private final String isolation;
    private final Duration lockTimeout;
    private final List<XaErrors.Call> undo = new ArrayList<>();
    private boolean applied;

    /** Either value may be null. decree has checked the level at :begin. */
    XaSettings(String isolation, Duration lockTimeout) {
        this.isolation = isolation == null || isolation.isEmpty() ? null : isolation.toUpperCase(Locale.ROOT).replaceAll("[^A-Z]", " ");
        this.lockTimeout = lockTimeout;
    }

    /** Changes the session before the branch starts, because most databases fix the level at that point. */
    void applyToSession(Connection connection) throws SQLException {
        if (isolation != null) {
            int previous = connection.getTransactionIsolation();
            undo.add(() -> connection.setTransactionIsolation(previous));
            connection.setTransactionIsolation(switch (isolation) {
                case "READ COMMITTED" -> Connection.TRANSACTION_READ_COMMITTED;
                case "REPEATABLE READ" -> Connection.TRANSACTION_REPEATABLE_READ;
                default -> Connection.TRANSACTION_SERIALIZABLE;
            });
        }
        if (lockTimeout != null && Database.isMySql(connection)) {
            try (Statement statement = connection.createStatement();
                    ResultSet row = statement.executeQuery("SELECT @@innodb_lock_wait_timeout, @@lock_wait_timeout")) {
                row.next();
                String restore = MYSQL_LOCK_TIMEOUTS.formatted(row.getLong(1), row.getLong(2));
                undo.add(() -> XaMarkers.ask(connection, restore));
            }
            long seconds = Math.ceilDiv(lockTimeout.toMillis(), 1000);
            XaMarkers.ask(connection, MYSQL_LOCK_TIMEOUTS.formatted(seconds, seconds));
        }
        applied = true;
    }

    /** Changes only a PostgreSQL transaction that has just started, because a pooler may give its session to another client. */
    void applyToTransaction(Connection connection) throws SQLException {
        XaMarkers.ask(connection, (isolation == null ? "" : "SET TRANSACTION ISOLATION LEVEL " + isolation + ";")
                + (lockTimeout == null ? "" : "SET LOCAL lock_timeout = " + lockTimeout.toMillis()));
        applied = true;
    }

    /** Returns whether the branch runs at another level than its block has asked for. */
    boolean lacksIsolation() {
        return isolation != null && !applied;
    }

    /** Returns false if the session may still have the block's settings. Later calls do nothing. */
    boolean restore() {
        boolean restored = true;
        while (!undo.isEmpty()) {
            restored &= XaErrors.quietly(undo.removeLast());
        }
        return restored;
    }
}

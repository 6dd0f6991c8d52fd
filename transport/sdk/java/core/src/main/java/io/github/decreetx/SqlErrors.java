package io.github.decreetx;

import java.sql.SQLException;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import java.util.regex.Pattern;

/** Classifies the errors of PostgreSQL and MySQL. */
final class SqlErrors {
    /** A serialization failure, a deadlock and a lock timeout. */
    private static final Set<String> CONFLICT_STATES = Set.of("40001", "40P01", "55P03");
    /** A lock timeout, a deadlock, a branch that a deadlock rolled back, and a failed NOWAIT. */
    private static final Set<Integer> MYSQL_CONFLICTS = Set.of(1205, 1213, 1614, 3572);
    /** The errors with which a server refuses a commit. 40003 means that it does not know whether the statement completed. */
    private static final Pattern REFUSED_COMMIT = Pattern.compile("(?!40003)(0A|[234].|55|P0)...|XA1..");

    private SqlErrors() {}

    /** Returns whether work that failed with this error can succeed in a new transaction, however an ORM has wrapped it. */
    static boolean isRetryable(Throwable error) {
        Set<Throwable> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        for (Throwable cause = error; cause != null && seen.add(cause); cause = cause.getCause()) {
            if (cause instanceof DecreeException) {
                return cause instanceof AbortedException aborted && aborted.retry();
            }
            if (cause instanceof SQLException e
                    && (CONFLICT_STATES.contains(String.valueOf(e.getSQLState())) || MYSQL_CONFLICTS.contains(e.getErrorCode()))) {
                return true;
            }
        }
        return false;
    }

    /** Returns whether the database has rolled the transaction back, or the connection was lost. */
    static boolean endsTransaction(SQLException error) {
        return String.valueOf(error.getSQLState()).matches("(40|08)...");
    }

    /** Returns whether the error of a COMMIT proves a rollback. After any other, such as a lost connection, it may have committed. */
    static boolean provesRollback(SQLException error) {
        return REFUSED_COMMIT.matcher(String.valueOf(error.getSQLState())).matches();
    }
}

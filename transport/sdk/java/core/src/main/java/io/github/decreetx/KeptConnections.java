package io.github.decreetx;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import javax.sql.DataSource;

/**
 * Warns if one transaction writes on a participant's connection after the router that chose it has moved to another pool. The
 * participant creates that connection, so the router leaves this object in the transaction for it. It is safe for concurrent use.
 */
final class KeptConnections {
    static final String WARNING = "The lookup key has changed, but a write went to the transaction's first database, because JdbcTemplate or "
            + "other code kept its connection. To use two shards, give each a template on its own DelegatingDataSource.";

    /** The key of the object whose router is taking a connection. */
    private static final Object CONNECTING = new Object();

    private final JtaTransaction transaction;
    private final ParticipantDataSource front;
    private final Router router;
    private final Set<ParticipantDataSource> used = ConcurrentHashMap.newKeySet();
    /** Whether the router may also have supplied a connection that is not a participant's. */
    private volatile boolean usedOthers;

    private KeptConnections(JtaTransaction transaction, ParticipantDataSource front, Router router) {
        this.transaction = transaction;
        this.front = front;
        this.router = router;
    }

    static KeptConnections of(JtaTransaction transaction, ParticipantDataSource front, Router router) {
        return (KeptConnections) transaction.resources.computeIfAbsent(new Key(front), key -> new KeptConnections(transaction, front, router));
    }

    private record Key(ParticipantDataSource front) {}

    /** Returns what must receive the SQL of a participant's new connection, or null if no router has asked for it. */
    static Consumer<String> claim(JtaTransaction transaction, ParticipantDataSource participant) {
        if (!(transaction.resources.remove(CONNECTING) instanceof KeptConnections kept)) {
            return null;
        }
        kept.used.add(participant);
        return kept::check;
    }

    /** Takes a connection from a pool that the router leaves alone. */
    Connection connect(DataSource source) throws SQLException {
        transaction.resources.put(CONNECTING, this);
        try {
            return source.getConnection();
        } finally {
            // A lazy proxy reaches the participant only after it has returned.
            if (router.isLazy() || transaction.resources.remove(CONNECTING) != null) {
                usedOthers = true;
            }
        }
    }

    void recordOtherPool() {
        usedOthers = true;
    }

    private void check(String sql) {
        if (!SqlText.onlyReads(sql) && isChoiceUnused()) {
            front.warnOnce(WARNING);
        }
    }

    private boolean isChoiceUnused() {
        try {
            DataSource pool = router.chosenPool();
            return pool != null
                    && (pool.isWrapperFor(ParticipantDataSource.class) ? !used.contains(pool.unwrap(ParticipantDataSource.class)) : !usedOthers);
        } catch (SQLException | RuntimeException e) {
            return false; // The application has not asked for a connection, so it must not get the router's error.
        }
    }
}

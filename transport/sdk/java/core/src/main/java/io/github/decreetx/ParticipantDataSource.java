package io.github.decreetx;

import java.io.PrintWriter;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import java.util.logging.Logger;
import javax.sql.DataSource;

/**
 * A pool whose connections take part in the thread's transaction. All connections of one transaction share a single connection of
 * the pool. Outside a transaction, they behave as the pool's own. {@link Decree#dataSource} creates one.
 */
public final class ParticipantDataSource implements DataSource {
    /** Set while the library takes a connection, so that an undeclared source behind the pool does not enlist it a second time. */
    private static final ThreadLocal<Boolean> CONNECTING = new ThreadLocal<>();

    final String name;
    final DataSource pool;
    final DecreeTransactionManager manager;
    /** Whether the application has said that the name is a participant's. */
    final boolean declared;
    final PoolState state;

    private volatile Routing routing;
    /** Why writes in a transaction are refused, or null. */
    private volatile String refusal;
    private volatile boolean mayChangeDatabase;

    /** All sources that a router creates for one pool share this. */
    static final class PoolState {
        final boolean routed;
        /** Whether the pool may commit separately from other resources if its participant is not registered. */
        final boolean optional;
        private volatile Database database;
        /** The URL of the first connection without its parameters, or empty if it is unknown. This and mysqlName are set before database. */
        volatile String address;
        /** The name of the database if it is MySQL, and otherwise null. */
        volatile String mysqlName;
        /** Whether a transaction has written to this pool of a router. */
        volatile boolean written;

        PoolState(boolean routed, boolean optional) {
            this.routed = routed;
            this.optional = optional;
        }
    }

    /** An undeclared pool has turned out to be the application's own wrapper around a participant, so it needs no branch. */
    private static final class AlreadyEnlisted extends SQLException {
        private static final long serialVersionUID = 1;

        final transient Connection connection;

        AlreadyEnlisted(Connection connection) {
            this.connection = connection;
        }
    }

    ParticipantDataSource(String name, DataSource pool, DecreeTransactionManager manager) {
        this(name, pool, manager, true, new PoolState(false, false));
    }

    ParticipantDataSource(String name, DataSource pool, DecreeTransactionManager manager, boolean declared, PoolState state) {
        this.name = name;
        this.pool = pool;
        this.manager = manager;
        this.declared = declared;
        this.state = state;
    }

    /**
     * Wraps a pool that need not be a participant. It commits and rolls back with the thread's transaction, but a commit together
     * with another resource is atomic only if the name is registered. Unless the refusal is null, each write in a transaction fails with it.
     */
    public static ParticipantDataSource undeclared(Decree decree, String name, DataSource pool, String refusal) {
        var source = new ParticipantDataSource(name, pool, decree.transactionManager(), false, new PoolState(false, true));
        source.refusal = refusal;
        return source;
    }

    /** Returns false if {@link #undeclared} has created this source. */
    public boolean isDeclared() {
        return declared;
    }

    /** Says that the pool routes between other pools. Call it before the first transaction. */
    public void setRouter(Router router) {
        routing = new Routing(this, router);
    }

    /** Accepts that the pool chooses between databases in a way that the library cannot see. A transaction then stays in its first one. */
    public void acceptHiddenRouting() {
        mayChangeDatabase = true;
    }

    /**
     * Notifies a router that an ORM is about to queue a write, which belongs in the pool that the thread has chosen now. The function says
     * whether the ORM has writes in its queue. Throws RefusedException if earlier ones belong in another pool.
     */
    public void recordQueuedWrite(BooleanSupplier pending) {
        if (routing != null && manager.current() != null) {
            routing.recordQueuedWrite(manager.current(), pending);
        }
    }

    /**
     * Notifies a router that the transaction's latest statement has read or inserted a row, which an ORM may write later. The object stands
     * for the row, and is kept only in a weak reference.
     */
    public void recordOrigin(Object row) {
        if (routing != null && manager.current() != null) {
            routing.recordOrigin(manager.current(), row);
        }
    }

    /** Throws RefusedException if a write would now go to another database than the one that {@link #recordOrigin} has recorded for the row. */
    public void checkOrigin(Object row) throws SQLException {
        if (routing != null && manager.current() != null) {
            routing.checkOrigin(manager.current(), row);
        }
    }

    @Override
    public Connection getConnection() throws SQLException {
        JtaTransaction transaction = manager.current();
        if (transaction == null) {
            Connection connection = routing == null ? pool.getConnection() : routing.checkKept(pool.getConnection());
            return declared ? ConnectionGuard.ofPool(manager, connection) : connection;
        }
        if (!declared && CONNECTING.get() != null) {
            return pool.getConnection();
        }
        Branch.Action<Connection> enlist = () -> {
            try {
                if (routing != null) {
                    return routing.connect(transaction);
                }
                Branch branch = transaction.attempt.branchFor(this);
                return ConnectionGuard.inside(manager, transaction, branch, refusal == null ? null : this::checkStatement);
            } catch (AlreadyEnlisted e) {
                return e.connection;
            }
        };
        return routing != null && routing.isLazy() ? ConnectionGuard.deferred(enlist) : enlist.run();
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
        if (manager.current() != null) {
            throw new SQLFeatureNotSupportedException("a transaction has one connection to \"" + name + "\", so it cannot choose a user");
        }
        return ConnectionGuard.ofPool(manager, pool.getConnection(user, password));
    }

    void checkStatement(String sql) throws SQLException {
        if (refusal != null && !SqlText.onlyReads(sql)) {
            throw ConnectionGuard.refuse(manager, refusal);
        }
    }

    ParticipantDataSource currentTarget() throws SQLException {
        return routing == null ? this : routing.currentTarget();
    }

    boolean sharesPoolWith(ParticipantDataSource other) {
        return state == other.state;
    }

    Connection connect() throws SQLException {
        Boolean before = CONNECTING.get();
        CONNECTING.set(true);
        try {
            Connection connection = pool.getConnection();
            try {
                if (state.routed) {
                    connection.getMetaData(); // A lazy proxy must connect while the router still makes the same choice.
                }
                if (declared || !connection.isWrapperFor(ParticipantDataSource.class) && !connection.isWrapperFor(XaParticipant.class)) {
                    return connection;
                }
            } catch (SQLException | RuntimeException e) {
                connection.close();
                throw e;
            }
            throw new AlreadyEnlisted(connection);
        } finally {
            CONNECTING.set(before);
        }
    }

    Database database(Connection connection) throws SQLException {
        if (state.database == null) {
            Database database = new Database(connection);
            state.address = address(connection);
            state.mysqlName = database.mysql ? String.valueOf(connection.getCatalog()) : null;
            state.database = database;
        } else if (!state.routed && !mayChangeDatabase && refusal == null && hasMoved(connection)) {
            refusal = "the connections of \"" + name + "\" lead to different databases, and decree cannot see how they are chosen, so every "
                    + "statement would go to the transaction's first database; make each of its pools a participant instead. If every "
                    + "transaction stays in one database, add the bean to decree.included-data-sources, or call acceptHiddenRouting";
        }
        return state.database;
    }

    /**
     * Another host does not count, because a failover changes it. A dynamic proxy is not asked, because it may be lazy, and would then
     * connect before the application has set it up.
     */
    private boolean hasMoved(Connection connection) {
        String address = Proxy.isProxyClass(connection.getClass()) ? "" : address(connection);
        return !address.isEmpty() && !state.address.isEmpty() && !address.equals(state.address)
                && !address.replaceFirst("//[^/]*", "").equals(state.address.replaceFirst("//[^/]*", ""));
    }

    private static String address(Connection connection) {
        try {
            return Objects.toString(connection.getMetaData().getURL(), "").split("\\?", 2)[0];
        } catch (SQLException | RuntimeException e) {
            return "";
        }
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        if (type.isInstance(this)) {
            return type.cast(this);
        }
        return type.isInstance(pool) ? type.cast(pool) : pool.unwrap(type);
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return type.isInstance(this) || type.isInstance(pool) || pool.isWrapperFor(type);
    }

    @Override
    public PrintWriter getLogWriter() throws SQLException {
        return pool.getLogWriter();
    }

    @Override
    public void setLogWriter(PrintWriter writer) throws SQLException {
        pool.setLogWriter(writer);
    }

    @Override
    public int getLoginTimeout() throws SQLException {
        return pool.getLoginTimeout();
    }

    @Override
    public void setLoginTimeout(int seconds) throws SQLException {
        pool.setLoginTimeout(seconds);
    }

    @Override
    public Logger getParentLogger() throws SQLFeatureNotSupportedException {
        return pool.getParentLogger();
    }
}

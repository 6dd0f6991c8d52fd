package io.github.decreetx;

import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.logging.Logger;
import javax.sql.DataSource;

/**
 * A pool whose connections take part in the thread's transaction. All connections of one transaction share a single connection of
 * the pool. Outside a transaction, they behave as the pool's own. {@link Decree#dataSource} creates one.
 */
public final class ParticipantDataSource implements DataSource {
    final String name;
    final DataSource pool;
    final boolean declared = true;

    private final DecreeTransactionManager manager;
    private volatile Database database;

    ParticipantDataSource(String name, DataSource pool, DecreeTransactionManager manager) {
        this.name = name;
        this.pool = pool;
        this.manager = manager;
    }

    /** Returns the name under which the database is registered with decree. */
    public String participant() {
        return name;
    }

    @Override
    public Connection getConnection() throws SQLException {
        JtaTransaction transaction = manager.current();
        return transaction == null
                ? ConnectionGuard.outside(manager, pool.getConnection())
                : ConnectionGuard.inside(manager, transaction, transaction.attempt.branchFor(this));
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
        if (manager.current() != null) {
            throw new SQLFeatureNotSupportedException("a transaction has one connection to \"" + name + "\", so it cannot choose a user");
        }
        return ConnectionGuard.outside(manager, pool.getConnection(user, password));
    }

    ParticipantDataSource currentTarget() {
        return this;
    }

    boolean sharesPoolWith(ParticipantDataSource other) {
        return this == other;
    }

    Connection connect() throws SQLException {
        return pool.getConnection();
    }

    Database database(Connection connection) throws SQLException {
        if (database == null) {
            database = new Database(connection);
        }
        return database;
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

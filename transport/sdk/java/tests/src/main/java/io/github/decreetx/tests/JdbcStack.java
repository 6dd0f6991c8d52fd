package io.github.decreetx.tests;

import io.github.decreetx.Decree;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.Transaction;
import jakarta.transaction.UserTransaction;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.function.IntConsumer;
import javax.sql.DataSource;

/** JDBC and JTA without a framework. */
final class JdbcStack implements Stack {
    private final Decree decree;
    private final Map<String, DataSource> sources;

    JdbcStack(Decree decree) {
        this.decree = decree;
        sources = Map.of("orders", decree.dataSource("orders", Pools.open("orders")),
                "billing", decree.dataSource("billing", Pools.open("billing")));
    }

    @Override
    public Decree decree() {
        return decree;
    }

    @Override
    public DataSource source(String database) {
        return sources.get(database);
    }

    @Override
    public void transaction(int timeoutSeconds, Callable<?> work) throws Exception {
        UserTransaction transaction = decree.transactionManager();
        transaction.setTransactionTimeout(timeoutSeconds);
        transaction.begin();
        try {
            work.call();
        } catch (Exception e) {
            transaction.rollback();
            throw e;
        }
        transaction.commit();
    }

    @Override
    public void suspended(Callable<?> work) throws Exception {
        Transaction outer = decree.transactionManager().suspend();
        try {
            work.call();
        } finally {
            decree.transactionManager().resume(outer);
        }
    }

    @Override
    public void insert(String database, long id, String note) throws SQLException {
        try (Connection connection = source(database).getConnection();
                PreparedStatement insert = connection.prepareStatement("INSERT INTO item VALUES (?, ?)")) {
            insert.setLong(1, id);
            insert.setString(2, note);
            insert.executeUpdate();
        }
    }

    @Override
    public String read(String database, long id) throws SQLException {
        return query(source(database), "SELECT note FROM item WHERE id = " + id);
    }

    @Override
    public void execute(String database, String sql) throws SQLException {
        try (Connection connection = source(database).getConnection(); Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    @Override
    public void afterCommit(Runnable hook) {
        decree.transactionManager().registerInterposedSynchronization(callback(() -> { }, status -> {
            if (status == Status.STATUS_COMMITTED) {
                hook.run();
            }
        }));
    }

    /** Returns the first column of the first row, or null. */
    static String query(DataSource source, String sql) throws SQLException {
        try (Connection connection = source.getConnection(); Statement statement = connection.createStatement();
                ResultSet rows = statement.executeQuery(sql)) {
            return rows.next() ? rows.getString(1) : null;
        }
    }

    static Synchronization callback(Runnable before, IntConsumer after) {
        return new Synchronization() {
            @Override
            public void beforeCompletion() {
                before.run();
            }

            @Override
            public void afterCompletion(int status) {
                after.accept(status);
            }
        };
    }
}

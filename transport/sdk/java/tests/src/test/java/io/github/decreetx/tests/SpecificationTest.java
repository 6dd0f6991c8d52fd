package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.HeuristicRollbackException;
import jakarta.transaction.InvalidTransactionException;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import javax.transaction.xa.XAResource;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.xa.PGXADataSource;

/** Checks the requirements of Jakarta Transactions 2.0 and of its API documentation. */
class SpecificationTest {
    private static final JdbcStack STACK = new JdbcStack(Clients.builder().build());
    private static final XAResource UNUSED = (XAResource) Proxy.newProxyInstance(
            SpecificationTest.class.getClassLoader(), new Class<?>[] {XAResource.class}, (proxy, method, args) -> {
                throw new AssertionError("unexpected call of " + method.getName());
            });

    private final DecreeTransactionManager manager = STACK.decree().transactionManager();
    private final long id = Rows.newId();
    private final List<String> events = new ArrayList<>();

    @AfterEach
    void threadHasNoTransaction() throws Exception {
        manager.setTransactionTimeout(0);
        assertThat(manager.suspend()).isNull();
    }

    private void insertBoth() throws SQLException {
        STACK.insert("orders", id, "tea");
        STACK.insert("billing", id, "tea");
    }

    private Synchronization recorder(String name) {
        return JdbcStack.callback(() -> events.add("before " + name), status -> events.add("after " + name + " " + status));
    }

    private static void inAnotherThread(Callable<?> work) throws Exception {
        FutureTask<?> task = new FutureTask<>(work);
        new Thread(task).start();
        task.get();
    }

    @Test
    void withoutATransaction() {
        assertThat(manager.getStatus()).isEqualTo(Status.STATUS_NO_TRANSACTION);
        assertThat(manager.getTransaction()).isNull();
        assertThat(manager.getTransactionKey()).isNull();
        for (ThrowingCallable call : List.<ThrowingCallable>of(manager::commit, manager::rollback, manager::setRollbackOnly,
                manager::getRollbackOnly, () -> manager.getResource("a"), () -> manager.putResource("a", 1),
                () -> manager.registerInterposedSynchronization(recorder("a")))) {
            assertThatThrownBy(call).isInstanceOf(IllegalStateException.class);
        }
        assertThatThrownBy(() -> manager.setTransactionTimeout(-1)).isInstanceOf(SystemException.class);
    }

    @Test
    void suspendedTransactionsAreIndependent() throws Exception {
        manager.begin();
        assertThatThrownBy(manager::begin).isInstanceOf(NotSupportedException.class);
        manager.putResource("a", 1);
        assertThatThrownBy(() -> manager.putResource(null, 1)).isInstanceOf(NullPointerException.class);
        STACK.insert("orders", id, "tea");
        Object key = manager.getTransactionKey();
        Transaction first = manager.suspend();
        manager.begin();
        assertThat(manager.getResource("a")).isNull();
        assertThat(manager.getTransactionKey()).isNotEqualTo(key);
        assertThatThrownBy(() -> manager.resume(first)).isInstanceOf(IllegalStateException.class);
        STACK.insert("billing", id, "tea");
        manager.rollback();
        inAnotherThread(() -> {
            manager.resume(first);
            assertThat(manager.getTransaction()).isEqualTo(first);
            assertThat(manager.getResource("a")).isEqualTo(1);
            manager.commit();
            return null;
        });
        assertThat(Rows.where(id)).isEqualTo("orders");
        assertThat(first.getStatus()).isEqualTo(Status.STATUS_COMMITTED);
        assertThatThrownBy(() -> manager.resume(first)).isInstanceOf(InvalidTransactionException.class);
        assertThatThrownBy(first::commit).isInstanceOf(IllegalStateException.class);
        assertThatThrownBy(first::rollback).isInstanceOf(IllegalStateException.class);
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void endedTransactionsRefuseCalls(boolean committed) throws Exception {
        manager.begin();
        Transaction ended = manager.getTransaction();
        if (committed) {
            manager.commit();
            assertThatThrownBy(ended::rollback).isInstanceOf(IllegalStateException.class);
        } else {
            manager.rollback();
            ended.rollback(); // Error handlers rely on being able to repeat it.
            assertThatThrownBy(ended::commit).hasMessageContaining("already rolled back");
        }
        for (ThrowingCallable call : List.<ThrowingCallable>of(ended::commit, () -> ended.registerSynchronization(recorder("a")),
                () -> ended.enlistResource(UNUSED), () -> ended.delistResource(UNUSED, XAResource.TMSUCCESS))) {
            assertThatThrownBy(call).isInstanceOf(IllegalStateException.class);
        }
        assertThat(ended.getStatus()).isEqualTo(committed ? Status.STATUS_COMMITTED : Status.STATUS_ROLLEDBACK);
    }

    @Test
    void callbacksRunInOrderAndInTheTransaction() throws Exception {
        manager.begin();
        manager.registerInterposedSynchronization(recorder("interposed"));
        manager.getTransaction().registerSynchronization(recorder("ordinary"));
        manager.registerInterposedSynchronization(JdbcStack.callback(() -> {
            try {
                insertBoth();
            } catch (SQLException e) {
                throw new IllegalStateException(e);
            }
            events.add("committed in: " + Rows.where(id));
            manager.registerInterposedSynchronization(recorder("late"));
        }, status -> {
            throw new IllegalStateException("this failure must change nothing");
        }));
        manager.suspend().commit();
        assertThat(events).containsExactly("before ordinary", "before interposed", "committed in: ", "before late",
                "after interposed 3", "after late 3", "after ordinary 3");
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    @Test
    void failedCallbackRollsBack() throws Exception {
        var failure = new IllegalArgumentException("the flush failed");
        manager.begin();
        insertBoth();
        manager.getTransaction().registerSynchronization(JdbcStack.callback(() -> {
            throw failure;
        }, status -> events.add("after " + status)));
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).cause().isSameAs(failure);
        assertThat(events).containsExactly("after " + Status.STATUS_ROLLEDBACK);
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void rollbackOnlyPreventsTheCommit() throws Exception {
        manager.begin();
        manager.setRollbackOnly();
        insertBoth();
        assertThat(manager.getStatus()).isEqualTo(Status.STATUS_MARKED_ROLLBACK);
        assertThat(manager.getRollbackOnly()).isTrue();
        assertThatThrownBy(() -> manager.getTransaction().registerSynchronization(recorder("a"))).isInstanceOf(RollbackException.class);
        assertThatThrownBy(() -> manager.getTransaction().enlistResource(UNUSED)).isInstanceOf(RollbackException.class);
        manager.registerInterposedSynchronization(recorder("b"));
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
        assertThat(events).containsExactly("after b " + Status.STATUS_ROLLEDBACK);
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void rollbackByAnotherThreadStopsLaterStatements() throws Exception {
        manager.begin();
        Transaction transaction = manager.getTransaction();
        inAnotherThread(() -> {
            transaction.rollback();
            return null;
        });
        assertThat(manager.getRollbackOnly()).isTrue();
        assertThatThrownBy(() -> manager.registerInterposedSynchronization(recorder("a"))).isInstanceOf(IllegalStateException.class);
        assertThatThrownBy(this::insertBoth).isInstanceOf(SQLException.class);
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing"})
    void timeoutEndsAWaitForALock(String database) throws Exception {
        try (Connection rival = (database.equals("orders") ? Rows.ORDERS : Rows.BILLING).getConnection();
                Statement statement = rival.createStatement()) {
            rival.setAutoCommit(false);
            statement.execute("INSERT INTO item VALUES (" + id + ", 'rival')");
            manager.setTransactionTimeout(1);
            manager.begin();
            assertThatThrownBy(this::insertBoth).isInstanceOf(SQLException.class);
            assertThat(manager.getStatus()).isEqualTo(Status.STATUS_MARKED_ROLLBACK);
            assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasMessageContaining("timed out");
            rival.rollback();
        }
        STACK.transaction(0, () -> {
            insertBoth();
            return null;
        });
    }

    @Test
    void damageIsAHeuristicException() throws Exception {
        manager.begin();
        insertBoth();
        STACK.decree().current().add("payments", Map.of("order", id, "card", "expired"));
        assertThatThrownBy(manager::commit).isInstanceOf(HeuristicMixedException.class);
        manager.begin();
        STACK.decree().current().add("payments", Map.of("order", id, "card", "expired"));
        assertThatThrownBy(manager::commit).isInstanceOf(HeuristicRollbackException.class);
    }

    @Test
    void xaResourcesWithoutRecoveryAreRefused() throws Exception {
        var source = new PGXADataSource();
        source.setUrl(Pools.url("orders"));
        var connection = source.getXAConnection();
        manager.begin();
        insertBoth();
        assertThatThrownBy(() -> manager.getTransaction().enlistResource(connection.getXAResource()))
                .isInstanceOf(SystemException.class).hasMessageContainingAll("PGXAConnection", "if this process died");
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
        assertThat(Rows.where(id)).isEmpty();
        connection.close();
    }

    @Test
    void connectionsWorkOnlyInTheirOwnTransaction() throws Exception {
        String insert = "INSERT INTO item VALUES (" + id + ", 'tea')";
        try (Connection early = STACK.source("orders").getConnection(); Statement outside = early.createStatement()) {
            manager.begin();
            Statement inside = STACK.source("billing").getConnection().createStatement();
            Transaction suspended = manager.suspend();
            assertThatThrownBy(() -> inside.execute(insert)).hasMessageContaining("current transaction");
            manager.resume(suspended);
            assertThatThrownBy(() -> outside.execute(insert)).hasMessageContaining("current transaction");
            assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
            assertThatThrownBy(() -> inside.execute(insert)).isInstanceOf(SQLException.class);
        }
        assertThat(Rows.where(id)).isEmpty();
    }

    @ParameterizedTest
    @ValueSource(strings = {"commit", "rollback", "setAutoCommit"})
    void connectionsCannotEndTheTransaction(String method) throws Exception {
        manager.begin();
        insertBoth();
        Connection connection = STACK.source("orders").getConnection().createStatement().executeQuery("SELECT 1").getStatement()
                .getConnection().getMetaData().getSchemas().getStatement().getConnection();
        Map<String, ThrowingCallable> calls =
                Map.of("commit", connection::commit, "rollback", connection::rollback, "setAutoCommit", () -> connection.setAutoCommit(true));
        assertThatThrownBy(calls.get(method)).hasMessageContaining("do not call Connection." + method);
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
        assertThat(Rows.where(id)).isEmpty();
    }
}

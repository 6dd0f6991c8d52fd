package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.AbortedException;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.UnavailableException;
import io.github.decreetx.UnknownOutcomeException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.SystemException;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Runs transactions while decree is down: its only endpoint closes every connection. */
class LocalTransactionTest {
    private static ServerSocket node;
    private static JdbcStack stack;

    private final DecreeTransactionManager manager = stack.decree().transactionManager();
    private final long id = Rows.newId();

    @BeforeAll
    static void start() throws IOException {
        node = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
        new Thread(() -> {
            while (!node.isClosed()) {
                try (Socket caller = node.accept()) {
                    caller.shutdownOutput();
                } catch (IOException e) {
                    return; // The tests have ended.
                }
            }
        }).start();
        stack = new JdbcStack(Clients.builder().endpoints(List.of("127.0.0.1:" + node.getLocalPort())).patience(Duration.ofMillis(1)).build());
    }

    @AfterAll
    static void stop() throws IOException {
        node.close();
    }

    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing"})
    void oneDatabaseCommitsAndRollsBack(String database) throws Exception {
        manager.begin();
        stack.insert(database, id, "tea");
        manager.rollback();
        assertThat(Rows.where(id)).isEmpty();
        manager.begin();
        stack.insert(database, id, "tea");
        assertThat(Rows.where(id)).isEmpty();
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo(database);
    }

    @Test
    void twoDatabasesRollBack() throws Exception {
        manager.begin();
        stack.insert("billing", id, "tea");
        stack.insert("orders", id, "tea");
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasCauseInstanceOf(UnavailableException.class);
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void oneDatabaseRollsBackIfItsParticipantMayBeSerializable() throws Exception {
        manager.begin();
        stack.execute("orders", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
        stack.insert("orders", id, "tea");
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasCauseInstanceOf(UnavailableException.class);
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void caughtErrorIsNotReportedAsACommit() throws Exception {
        manager.begin();
        stack.insert("orders", id, "tea");
        assertThatThrownBy(() -> stack.insert("orders", id, "tea")).isInstanceOf(SQLException.class);
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void savepointsNotifyAndTemporaryTablesWork() throws Exception {
        manager.begin();
        stack.execute("orders", "NOTIFY shop; CREATE TEMPORARY TABLE scratch (n int) ON COMMIT DROP");
        stack.insert("orders", id, "tea");
        var connection = stack.source("orders").getConnection();
        var savepoint = connection.setSavepoint();
        assertThatThrownBy(() -> stack.insert("orders", id, "tea")).isInstanceOf(SQLException.class);
        connection.rollback(savepoint);
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo("orders");
    }

    @Test
    void deferredConstraintIsARollback() throws Exception {
        manager.begin();
        stack.execute("orders", "CREATE TABLE deferred (n int UNIQUE INITIALLY DEFERRED); INSERT INTO deferred VALUES (1), (1)");
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasCauseInstanceOf(AbortedException.class);
    }

    @Test
    void connectionLostInTheCommitIsNotARollback() throws Exception {
        manager.begin();
        stack.execute("orders", "DECLARE runs_at_commit CURSOR WITH HOLD FOR SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)");
        assertThatThrownBy(manager::commit).isInstanceOf(SystemException.class).hasCauseInstanceOf(UnknownOutcomeException.class);
    }
}

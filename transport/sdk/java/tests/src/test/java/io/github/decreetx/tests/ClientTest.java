package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.AbortedException;
import io.github.decreetx.Decree;
import io.github.decreetx.RefusedException;
import io.github.decreetx.RejectedException;
import io.github.decreetx.Result;
import io.github.decreetx.UnavailableException;
import jakarta.transaction.RollbackException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Covers what the ORM suite does not reach. */
class ClientTest {
    private static final JdbcStack STACK = new JdbcStack(Clients.builder().build());

    private final Decree decree = STACK.decree();
    private final long id = Rows.newId();
    private final String key = "order-" + id;

    private void insertInto(JdbcStack stack, String databases) throws Exception {
        for (String database : databases.split(" ")) {
            stack.insert(database, id, "tea");
        }
    }

    @Test
    void submitRunsOnceForAKey() {
        Map<String, Object> payloads = Map.of("orders", Map.of("name", "insert", "args", List.of(id)));
        Result<Object> first = decree.submit(key, payloads);
        assertThat(first.results()).isEqualTo(Map.of("orders", Map.of("rows", List.of(Map.of("note", "tea")))));
        assertThat(decree.submit(key, payloads)).matches(Result::replayed).extracting(Result::txid).isEqualTo(first.txid());
        assertThat(decree.inquireKey(key).result().txid()).isEqualTo(first.txid());
        assertThatThrownBy(() -> decree.abortKey(key, "too late"))
                .isInstanceOfSatisfying(RejectedException.class, e -> assertThat(e.reason()).isEqualTo("TRANSACTION_COMMITTED"));
        assertThatThrownBy(() -> decree.submit(Map.of("payments", Map.of("order", id, "card", "declined"))))
                .isInstanceOfSatisfying(AbortedException.class, e -> assertThat(e.values()).containsKey("message"));
    }

    @Test
    void rejectedCertificateLeavesNoDoubt() {
        try (Decree rejected = Clients.builder().cert(System.getenv("REJECTED_CERT")).key(System.getenv("REJECTED_KEY"))
                .patience(Duration.ofSeconds(15)).build()) {
            assertThatThrownBy(() -> rejected.submit(Map.of("payments", Map.of("order", id))))
                    .isInstanceOf(UnavailableException.class).hasMessageContaining("TLS handshake failed");
        }
    }

    @Test
    void abortedKeyStopsABlock() {
        decree.abortKey(key, "the customer left");
        assertThat(decree.inquireKey(key).outcome()).isEqualTo("aborted");
        assertThatThrownBy(() -> decree.block().runOnce(key, tx -> 1)).isInstanceOf(AbortedException.class);
    }

    @Test
    void valueThatCannotBeStoredAborts() {
        for (Object value : List.of(new Object(), "x".repeat(4096))) {
            assertThatThrownBy(() -> decree.block().runOnce(key, tx -> {
                insertInto(STACK, "orders billing");
                return value;
            })).isInstanceOf(RefusedException.class);
        }
        assertThat(Rows.where(id)).isEmpty();
    }

    @ParameterizedTest
    @CsvSource({"orders, false", "billing, false", "orders billing, true", "billing orders, true"})
    void onlySeveralDatabasesGoThroughDecree(String databases, boolean distributed) throws Exception {
        Result<Object> result = decree.block().run(tx -> {
            insertInto(STACK, databases);
            return null;
        });
        assertThat(result.txid() != null).isEqualTo(distributed);
        assertThat(Rows.where(id)).isEqualTo(distributed ? "orders billing" : databases);
    }

    @Test
    void blockCannotBeCommittedFromInside() {
        assertThatThrownBy(() -> decree.block().run(tx -> {
            insertInto(STACK, "orders");
            return assertThatThrownBy(decree.transactionManager()::commit).isInstanceOf(IllegalStateException.class);
        })).isInstanceOf(RefusedException.class);
        assertThat(Rows.where(id)).isEmpty();
    }

    @ParameterizedTest
    @CsvSource({"orders billing", "billing orders"})
    void lockTimeoutAppliesFromTheSecondDatabase(String databases) throws Exception {
        JdbcStack stack = new JdbcStack(Clients.builder().lockTimeout(Duration.ofSeconds(7)).build());
        stack.transaction(0, () -> {
            insertInto(stack, databases);
            assertThat(JdbcStack.query(stack.source("orders"), "SHOW lock_timeout")).isEqualTo("7s");
            return assertThat(JdbcStack.query(stack.source("billing"), "SELECT @@innodb_lock_wait_timeout")).isEqualTo("7");
        });
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    /** A wrong token keeps the client from learning its XA ID, as an outage would. */
    @Test
    void mySqlTransactionFromBeforeTheFirstContactCannotGrow(@TempDir Path directory) throws Exception {
        Path file = Files.writeString(directory.resolve("token"), "wrong");
        JdbcStack stack = new JdbcStack(Clients.builder().tokenFile(file).build());
        assertThatThrownBy(stack.decree()::check).isInstanceOf(RejectedException.class);
        stack.decree().transactionManager().begin();
        insertInto(stack, "billing orders");
        Files.writeString(file, System.getenv("DECREE_TOKEN") + "\n");
        assertThatThrownBy(stack.decree().transactionManager()::commit).isInstanceOf(RollbackException.class).hasMessageContaining("run it again");
        assertThat(Rows.where(id)).isEmpty();
        stack.transaction(0, () -> {
            insertInto(stack, "billing orders");
            return null;
        });
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }
}

package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.decreetx.RefusedException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.context.PayloadApplicationEvent;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalApplicationListener;

/** Checks Spring's callbacks in a block that has joined a transaction, or that runs while another is suspended. */
class BlockScopeTest {
    private static final JpaStack STACK = JpaStack.start(JpaStack.WithDecree.class);

    private final long id = Rows.newId();
    private final List<Object> calls = new ArrayList<>();

    @AfterAll
    static void stop() {
        STACK.beans().close();
    }

    /** Commits a transaction in "orders" that the work joins in "billing", and returns the joined block's error or null. */
    private Throwable join(Runnable work) {
        List<Throwable> errors = new ArrayList<>();
        Throwable outcome = catchThrowable(() -> STACK.decree().block().run(tx -> {
            STACK.insert("orders", id, "tea");
            String header = tx.header();
            STACK.suspended(() -> errors.add(catchThrowable(() -> STACK.decree().block().join(header, joined -> {
                STACK.insert("billing", id, "tea");
                new JdbcTemplate(STACK.source("billing")).execute("SELECT 1");
                work.run();
                return null;
            }))));
            return null;
        }));
        assertThat(outcome != null).isEqualTo(errors.get(0) != null);
        assertThat(Rows.where(id)).isEqualTo(outcome == null ? "orders billing" : "");
        return errors.get(0);
    }

    @Test
    void joinedBlockRefusesAnAfterCommitCallback() {
        assertThat(join(() -> STACK.afterCommit(() -> calls.add("committed")))).isInstanceOf(RefusedException.class)
                .hasMessageContaining("would never run");
    }

    @ParameterizedTest
    @EnumSource
    void joinedBlockRefusesOnlyAnEventListenerThatWaitsForTheCommit(TransactionPhase phase) {
        var listener = TransactionalApplicationListener.<String>forPayload(phase, calls::add);
        Throwable error = join(() -> listener.onApplicationEvent(new PayloadApplicationEvent<>(this, "ordered")));
        assertThat(error instanceof RefusedException).isEqualTo(phase == TransactionPhase.AFTER_COMMIT);
        assertThat(calls).hasSize(phase == TransactionPhase.BEFORE_COMMIT || phase == TransactionPhase.AFTER_COMPLETION ? 1 : 0);
    }

    @Test
    void blockInASuspendedTransactionHasItsOwnConnectionsAndCallbacks() {
        var sql = new JdbcTemplate(STACK.source("orders"));
        Callable<?> block = () -> STACK.decree().block().run(tx -> {
            STACK.afterCommit(() -> calls.add(Rows.where(id)));
            return sql.update("INSERT INTO item VALUES (?, 'tea')", id);
        });
        STACK.transaction(0, () -> {
            STACK.suspended(() -> {
                sql.execute("SELECT 1"); // Spring keeps this connection until the method ends.
                block.call();
                assertThat(calls).containsExactly("orders");
                assertThatThrownBy(block::call).hasMessageContaining("duplicate key");
                return sql.update("DELETE FROM item WHERE id = ?", id);
            });
            return null;
        });
        assertThat(calls).hasSize(1);
        assertThat(Rows.where(id)).isEmpty();
    }
}

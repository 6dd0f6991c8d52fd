package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.RefusedException;
import jakarta.persistence.EntityManagerFactory;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Keeps one EntityManager for "orders" open around each test, as Spring Boot does for a web request by default. */
class OpenInViewTest {
    private static final JpaStack STACK = JpaStack.start(JpaStack.WithDecree.class);

    private final EntityManagerFactory factory = STACK.beans().getBean("ordersEntities", EntityManagerFactory.class);
    private final long id = Rows.newId();
    private Item loaded;

    @BeforeEach
    void startRequest() {
        STACK.transaction(0, () -> STACK.items("orders").save(new Item(id, "tea")));
        TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(factory.createEntityManager()));
        loaded = STACK.items("orders").findById(id).orElseThrow();
    }

    @AfterEach
    void endRequest() {
        ((EntityManagerHolder) TransactionSynchronizationManager.unbindResource(factory)).getEntityManager().close();
    }

    private static void run(boolean inBlock, Callable<?> work) throws Exception {
        if (inBlock) {
            STACK.decree().block().run(tx -> work.call());
        } else {
            STACK.transaction(0, work);
        }
    }

    private String committedNote() throws Exception {
        return JdbcStack.query(Rows.ORDERS, "SELECT note FROM item WHERE id = " + id);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void changeToALoadedEntityCommits(boolean inBlock) throws Exception {
        run(inBlock, () -> {
            loaded.setNote("coffee");
            return STACK.items("billing").save(new Item(id, "coffee"));
        });
        assertThat(committedNote()).isEqualTo("coffee");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void changeToALoadedEntityRollsBack(boolean inBlock) throws Exception {
        assertThatThrownBy(() -> run(inBlock, () -> {
            loaded.setNote("coffee");
            throw new ArithmeticException();
        })).isInstanceOf(ArithmeticException.class);
        run(false, () -> STACK.items("orders").save(new Item(Rows.newId(), "audit")));
        assertThat(committedNote()).isEqualTo("tea");
    }

    /** Runs a block whose first attempt has a conflict, either before the work or after its flush. */
    private static void runWithRetry(boolean worksTwice, Runnable work) throws SQLException {
        var runs = new AtomicInteger();
        STACK.decree().block().attempts(2).run(tx -> {
            boolean first = runs.incrementAndGet() == 1;
            if (worksTwice || !first) {
                work.run();
            }
            if (first) {
                STACK.items("orders").flush();
                throw new SQLException("deadlock", "40P01");
            }
            return null;
        });
    }

    @ParameterizedTest
    @CsvSource({"set, true", "set, false", "set and query, true", "append and merge, true", "set before the block, true"})
    void retryThatWouldLoseOrRepeatAChangeIsRefused(String change, boolean worksTwice) throws Exception {
        if (change.equals("set before the block")) {
            loaded.setNote("coffee");
        }
        assertThatThrownBy(() -> runWithRetry(worksTwice, () -> {
            switch (change) {
                case "set" -> loaded.setNote("coffee");
                case "set and query" -> {
                    loaded.setNote("coffee");
                    STACK.items("orders").findById(id);
                }
                case "append and merge" -> {
                    loaded.setNote(loaded.getNote() + " with milk");
                    SharedEntityManagerCreator.createSharedEntityManager(factory).merge(loaded);
                }
                default -> { }
            }
            STACK.insert("billing", id, "coffee");
        })).isInstanceOf(RefusedException.class).hasMessageContainingAll(Item.class.getName(), "load it inside");
        assertThat(committedNote()).isEqualTo("tea");
        assertThat(Rows.where(id)).isEqualTo("orders");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void retryCanReadALoadedEntity(boolean worksTwice) throws Exception {
        runWithRetry(worksTwice, () -> STACK.insert("billing", id, loaded.getNote()));
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    /** The first attempt gets the same object as the code before the block. */
    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void retryCanChangeAnEntityThatItLoadsAgain(boolean worksTwice) throws Exception {
        runWithRetry(worksTwice, () -> {
            Item item = STACK.items("orders").findById(id).orElseThrow();
            item.setNote(item.getNote() + " with milk");
        });
        assertThat(committedNote()).isEqualTo("tea with milk");
    }

    /** The open EntityManager joins first, so it has been flushed when the listener runs. */
    @ParameterizedTest
    @CsvSource({"false, persist", "true, persist", "false, find", "false, query"})
    void entityListenerCanWriteToAFlushedEntityManager(boolean inBlock, String write) throws Exception {
        long audit = Rows.newId();
        JpaSetup.Items orders = STACK.items("orders");
        run(inBlock, () -> STACK.items("billing").save(new Item(id, "tea").afterInsert(() -> {
            switch (write) {
                case "persist" -> orders.save(new Item(audit, "audit"));
                case "find" -> orders.findById(id).orElseThrow().setNote("billed");
                default -> orders.findAllById(List.of(id)).getFirst().setNote("billed");
            }
        })));
        assertThat(Rows.where(audit)).isEqualTo(write.equals("persist") ? "orders" : "");
        assertThat(committedNote()).isEqualTo(write.equals("persist") ? "tea" : "billed");
    }

    @Test
    void entityListenersThatNeverStopAreRefused() {
        assertThatThrownBy(() -> run(false, () -> saveEndlessly("billing"))).rootCause()
                .isInstanceOf(RefusedException.class).hasMessageContaining("entity listeners");
    }

    private static Item saveEndlessly(String database) {
        return STACK.items(database).save(new Item(Rows.newId(), "echo")
                .afterInsert(() -> saveEndlessly(database.equals("orders") ? "billing" : "orders")));
    }

    /** A TransactionalEventListener runs in afterCompletion. */
    @ParameterizedTest
    @CsvSource({"false, afterCommit", "false, afterCompletion", "true, afterCommit", "true, afterCompletion"})
    void callbackCanStartATransaction(boolean inBlock, String phase) throws Exception {
        long later = Rows.newId();
        run(inBlock, () -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    writeIf(phase.equals("afterCommit"), later);
                }

                @Override
                public void afterCompletion(int status) {
                    writeIf(phase.equals("afterCompletion"), later);
                }
            });
            return STACK.items("orders").count();
        });
        assertThat(Rows.where(later)).isEqualTo("orders billing");
    }

    private static void writeIf(boolean wanted, long row) {
        if (wanted) {
            STACK.transaction(TransactionDefinition.PROPAGATION_REQUIRES_NEW, 0, () -> {
                STACK.insert("orders", row, "tea");
                return STACK.items("billing").save(new Item(row, "tea"));
            });
        }
    }
}

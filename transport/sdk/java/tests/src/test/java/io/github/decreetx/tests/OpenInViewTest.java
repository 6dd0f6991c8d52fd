package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.persistence.EntityManagerFactory;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.orm.jpa.EntityManagerHolder;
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

package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.AbortedException;
import io.github.decreetx.Decree;
import io.github.decreetx.DecreeException;
import io.github.decreetx.RefusedException;
import io.github.decreetx.RejectedException;
import io.github.decreetx.Result;
import io.github.decreetx.Simulation;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import io.github.decreetx.spring.DecreeXaAutoConfiguration;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.Transactional;

/** An application's own tests in test mode, on PostgreSQL and MySQL. */
@SpringBootTest(classes = {JpaStack.WithDecree.class, JpaSetup.class, TestModeTest.Service.class}, properties = "decree.test-mode=true")
@DirtiesContext
class TestModeTest {
    private static final List<String> DATABASES = List.of("orders", "billing");

    private final long id = Rows.newId();
    private final Simulation.Entry message = new Simulation.Entry("events", Map.of("order", id));
    @Autowired
    private Decree decree;
    @Autowired
    private Simulation simulation;
    @Autowired
    private Service service;
    private JpaStack stack;

    static class Service {
        @Transactional
        public void run(Runnable work) {
            work.run();
        }
    }

    @BeforeEach
    void start(@Autowired ConfigurableApplicationContext beans) {
        stack = new JpaStack(beans);
        assertThat(simulation.added()).as("the branches of an earlier test").isEmpty();
        simulation.stub("payments", (Map<String, Object> payment) -> {
            if (payment.get("card").equals("declined")) {
                throw Simulation.decline("402", Map.of("message", "the card was declined"));
            }
            return Map.of("id", "auth-1");
        });
    }

    private Object placeOrder(String card) {
        service.run(() -> {
            DATABASES.forEach(database -> stack.insert(database, id, card));
            decree.current().add("events", message.payload());
            decree.current().add("payments", Map.of("card", card));
        });
        return id;
    }

    private List<String> notes(long row) {
        return DATABASES.stream().map(database -> stack.read(database, row)).toList();
    }

    @Test
    void rowsAndMessagesCommitUnlessAStubDeclines() {
        assertThatThrownBy(() -> placeOrder("declined")).isInstanceOf(UnexpectedRollbackException.class)
                .hasRootCauseInstanceOf(AbortedException.class);
        assertThat(Rows.where(id)).isEmpty();
        assertThat(simulation.committed()).isEmpty();
        placeOrder("valid");
        assertThat(Rows.where(id)).isEqualTo("orders billing");
        assertThat(simulation.committed()).hasSize(2).startsWith(message);
    }

    @Test
    void failedLocalCommitIsNotRecorded() {
        assertThatThrownBy(() -> decree.block().runOnce("key", tx -> {
            tx.add("events", message.payload());
            assertThatThrownBy(() -> JdbcStack.query(stack.source("orders"), "SELECT 1/0")).hasMessageContaining("division");
            return null;
        })).isInstanceOf(AbortedException.class);
        assertThat(simulation.committed()).isEmpty();
        assertThat(decree.block().runOnce("key", tx -> 1).replayed()).isFalse();
    }

    @Test
    @Transactional
    void methodInAWrappedTestOnlyAdds() {
        placeOrder("valid");
        assertThat(simulation.added()).contains(message);
        assertThat(simulation.committed()).isEmpty();
    }

    @Test
    @Transactional
    void blockInAWrappedTestCommitsToASavepoint() {
        long fixture = Rows.newId();
        DATABASES.forEach(database -> stack.insert(database, fixture, "tea"));
        assertThatThrownBy(() -> decree.block().runOnce("key", tx -> placeOrder("declined"))).isInstanceOf(AbortedException.class);
        assertThat(notes(id)).containsOnlyNulls();
        for (boolean replayed : new boolean[] {false, true}) {
            assertThat(decree.block().runOnce("key", tx -> {
                DATABASES.forEach(database -> stack.items(database).findById(fixture).orElseThrow().setNote("sold"));
                return placeOrder("valid");
            })).matches(result -> result.replayed() == replayed).extracting(Result::value).isEqualTo(id);
        }
        decree.submit(Map.of("events", message.payload()));
        assertThat(simulation.committed()).hasSize(3).startsWith(message).endsWith(message);
        assertThat(notes(id)).containsOnly("valid");
        assertThat(stack.items("orders").findById(fixture).orElseThrow()).extracting("note").isEqualTo("sold");
        TestTransaction.end();
        assertThat(Rows.where(id) + Rows.where(fixture)).isEmpty();
    }

    @Test
    @Transactional
    void wrappedTestContinuesAfterABlocksDatabaseErrorAndCanCommit() {
        decree.block().run(tx -> placeOrder("valid"));
        assertThatThrownBy(() -> decree.block().run(tx -> placeOrder("again"))).hasMessageContaining("duplicate key");
        assertThat(notes(id)).containsOnly("valid");
        TestTransaction.flagForCommit();
        TestTransaction.end();
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    @Test
    @Transactional
    void wrappedTestRefusesABlockThatProductionRefuses() {
        Runnable block = () -> decree.block().run(tx -> 1);
        assertThatThrownBy(() -> decree.block().run(tx -> decree.block().run(inner -> 1))).isInstanceOf(RefusedException.class);
        block.run();
        assertThatThrownBy(() -> service.run(block)).isInstanceOf(RefusedException.class);
    }

    @Test
    void contextNeedsNoneOfTheBeansThatThePropertiesName() {
        new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class, DecreeXaAutoConfiguration.class))
                .withPropertyValues("decree.test-mode=true", "decree.participants.orders=dataSource", "decree.xa.data-sources.ledger.bean=ledger")
                .run(context -> {
                    new JpaStack(context).transaction(0, () -> {
                        context.getBean(Decree.class).current().add("events", message.payload());
                        return null;
                    });
                    assertThat(context.getBean(Simulation.class).committed()).containsExactly(message);
                });
    }

    @Test
    void keysAndDeclinesAgreeWithTheCluster() {
        try (Decree real = Clients.builder().build()) {
            assertThat(outcomes(decree)).isEqualTo(outcomes(real));
        }
    }

    private List<String> outcomes(Decree client) {
        Map<String, Object> valid = Map.of("order", id, "card", "valid");
        Map<String, Object> declined = Map.of("order", id, "card", "declined");
        String block = "block-" + id;
        String submission = "submission-" + id;
        String lost = "lost-" + id;
        return Stream.<Supplier<Object>>of(
                () -> client.block().runOnce(block, tx -> tx.prepare("payments", declined)),
                () -> client.block().runOnce(block, tx -> tx.prepare("payments", valid) != null),
                () -> client.block().runOnce(block, tx -> "not run"),
                () -> client.inquireKey(block).result().value(),
                () -> client.submit(submission, Map.of("payments", valid)),
                () -> client.submit(submission, Map.of("payments", valid)),
                () -> client.submit(submission, Map.of("payments", declined)),
                () -> {
                    client.abortKey(submission, "too late");
                    return null;
                },
                () -> client.submit(lost, Map.of("payments", declined)),
                () -> client.submit(lost, Map.of("payments", declined)),
                () -> client.inquireKey(lost).values(),
                () -> client.submit(lost, Map.of("payments", valid)),
                () -> client.submit(lost, Map.of("payments", declined)),
                () -> client.block().runOnce(lost, tx -> 1),
                () -> client.inquireKey("unused-" + id),
                () -> client.submit("unused-" + id, Map.of("payments", valid)),
                () -> client.block().runOnce("unused-" + id, tx -> 1)).map(TestModeTest::describe).toList();
    }

    private static String describe(Supplier<Object> call) {
        try {
            Object value = call.get();
            return value instanceof Result<?> result ? result.value() + " " + result.results().keySet() + " " + result.replayed() : "" + value;
        } catch (DecreeException e) {
            return switch (e) {
                case AbortedException aborted -> aborted.code() + " " + aborted.participant() + " " + aborted.retry() + " " + aborted.values();
                case RejectedException rejected -> rejected.reason();
                default -> throw e;
            };
        }
    }
}

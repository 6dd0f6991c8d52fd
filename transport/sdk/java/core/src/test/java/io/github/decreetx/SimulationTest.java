package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.decreetx.Simulation.Entry;
import jakarta.transaction.RollbackException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Uses test mode as a plain unit test would, without Spring or a database. */
class SimulationTest {
    private static final Entry MESSAGE = new Entry("events", Map.of("order", 1));

    private final Decree decree = Decree.builder().testMode(true).build();
    private final Simulation simulation = decree.simulation();

    private record Payment(int cents) {}

    @AfterEach
    void close() {
        decree.close();
    }

    private static Object publish(DecreeTransaction tx) {
        tx.add(MESSAGE.participant(), MESSAGE.payload());
        return "published";
    }

    @Test
    void recordsWhatCommitsInOrder() {
        simulation.stub("payments", (Map<String, Object> payload) -> Map.of("charged", payload.get("cents")));
        Result<Object> result = decree.block().databases("orders").isolation("serializable").run(tx -> {
            publish(tx);
            Object authorization = tx.prepare("payments", new Payment(250));
            publish(decree.current());
            assertEquals(List.of(), simulation.committed());
            return authorization;
        });
        assertEquals(Map.of("charged", 250L), result.value());
        assertEquals(Map.of("payments", result.value()), result.results());
        assertEquals(List.of(MESSAGE, new Entry("payments", Map.of("cents", 250)), MESSAGE), simulation.committed());
    }

    @Test
    void rollbackIsRecordedOnlyAsAdded() throws Exception {
        decree.transactionManager().begin();
        publish(decree.current());
        decree.transactionManager().rollback();
        assertEquals(List.of(MESSAGE), simulation.added());
        assertEquals(List.of(), simulation.committed());
    }

    @Test
    void stubOfAnAddedBranchDeclinesAtTheCommit() throws Exception {
        simulation.stub("payments", payload -> {
            throw Simulation.decline("no funds", Map.of("code", 51));
        });
        decree.transactionManager().begin();
        publish(decree.current());
        decree.current().add("payments", new Payment(250));
        var error = assertInstanceOf(AbortedException.class, assertThrows(RollbackException.class, decree.transactionManager()::commit).getCause());
        assertEquals(List.of("vote", "payments", Map.of("code", 51L)), List.of(error.code(), error.participant(), error.values()));
        assertFalse(error.retry());
        assertTrue(error.getMessage().endsWith("was aborted by payments: no funds"), error::getMessage);
        assertEquals(List.of(), simulation.committed());
    }

    @Test
    void unavailableStubIsRetried() {
        var calls = new AtomicInteger();
        simulation.stub("payments", payload -> {
            if (calls.incrementAndGet() % 2 == 1) {
                throw Simulation.unavailable("try again");
            }
            return calls.get();
        });
        assertEquals(2L, decree.block().attempts(2).runOnce("a", tx -> tx.prepare("payments", 1)).value());
        assertEquals(Map.of("payments", 4L), decree.submit("b", Map.of("payments", 1)).results());
        assertEquals(2, simulation.committed().size());
    }

    @Test
    void declinedSubmissionIsReplayed() {
        simulation.stub("payments", payload -> {
            throw Simulation.decline("no funds");
        });
        assertThrows(AbortedException.class, () -> decree.submit("key", Map.of("payments", 1)));
        simulation.stub("payments", payload -> "paid");
        assertThrows(AbortedException.class, () -> decree.submit("key", Map.of("payments", 1)));
        assertEquals(1, simulation.added().size());
    }

    @Test
    void prepareNeedsAStub() {
        var error = assertThrows(RefusedException.class, () -> decree.block().run(tx -> tx.prepare("payments", 1)));
        assertTrue(error.getMessage().contains("stub(\"payments\""), error::getMessage);
    }

    @Test
    void failedAssertionInAStubPropagatesAndFreesTheKey() {
        simulation.stub("events", payload -> {
            throw new AssertionError();
        });
        assertThrows(AssertionError.class, () -> decree.block().runOnce("key", SimulationTest::publish));
        assertThrows(AssertionError.class, () -> decree.submit("other", Map.of("events", 1)));
        simulation.stub("events", payload -> null);
        assertFalse(decree.block().runOnce("key", tx -> 1).replayed());
        assertFalse(decree.submit("other", Map.of("events", 1)).replayed());
    }

    @Test
    void secondAttemptWaitsForTheFirst() {
        CompletableFuture<Result<Object>> second = new CompletableFuture<>();
        decree.block().runOnce("key", tx -> {
            Block impatient = decree.block().timeout(Duration.ofMillis(1));
            var error = CompletableFuture.supplyAsync(() -> assertThrows(RejectedException.class, () -> impatient.runOnce("key", other -> 1)));
            assertEquals("KEY_IN_PROGRESS", error.join().reason());
            assertEquals("undecided", decree.inquireKey("key").outcome());
            second.completeAsync(() -> decree.block().runOnce("key", SimulationTest::publish));
            return publish(tx);
        });
        assertTrue(second.join().replayed());
        assertEquals(List.of(MESSAGE), simulation.committed());
    }

    @Test
    void joinedBranchesCommitWithTheCaller() {
        String header = decree.block().run(tx -> {
            String own = tx.header();
            CompletableFuture.runAsync(() -> decree.block().join(own, SimulationTest::publish)).join();
            assertEquals(List.of(), simulation.committed());
            return own;
        }).value();
        assertEquals(List.of(MESSAGE), simulation.committed());
        simulation.reset();
        decree.block().join(header, SimulationTest::publish); // A test of the called service has no caller.
        assertEquals(List.of(MESSAGE), simulation.committed());
    }

    @Test
    void failedJoinAbortsTheCaller() {
        assertThrows(AbortedException.class, () -> decree.block().run(tx -> {
            String header = tx.header();
            CompletableFuture.runAsync(() -> assertThrows(ArithmeticException.class, () -> decree.block().join(header, joined -> {
                throw new ArithmeticException();
            }))).join();
            return null;
        }));
    }

    @Test
    void resetForgetsEverything() {
        simulation.stub("payments", payload -> 1);
        decree.block().runOnce("committed", SimulationTest::publish);
        decree.abortKey("aborted", "the customer left");
        simulation.reset();
        assertEquals(List.of(List.of(), List.of()), List.of(simulation.added(), simulation.committed()));
        assertFalse(decree.block().runOnce("committed", tx -> 1).replayed());
        assertThrows(RefusedException.class, () -> decree.block().runOnce("aborted", tx -> tx.prepare("payments", 1)));
    }

    @Test
    void blockInsideATransactionIsRefusedAsInProduction() {
        assertThrows(RefusedException.class, () -> decree.block().run(tx -> decree.block().run(inner -> 1)));
    }
}

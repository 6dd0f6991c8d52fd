package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.RefusedException;
import io.github.decreetx.RejectedException;
import io.github.decreetx.Result;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.XaParticipant.Kind;
import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.HeuristicRollbackException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.mariadb.jdbc.MariaDbXid;

/** Checks the calls that XA resources get, and the outcome that the application and decree receive after each error code. */
class FaultsIT {
    private final FaultyResource rows = new FaultyResource();
    private final FaultyResource broker = new FaultyResource();
    private final String rowsName = Cluster.registerUnmarked("rows");
    private final String brokerName = Cluster.register("b".repeat(54), Map.of()); // This name does not fit into an XID.
    private Decree decree;
    private DecreeTransactionManager manager;

    private void start(Decree.Builder client) {
        decree = client.build();
        manager = decree.transactionManager();
        rows.declare(decree, rowsName, Kind.DATABASE);
        broker.declare(decree, brokerName, Kind.MESSAGES);
    }

    @AfterEach
    void close() {
        decree.close();
    }

    private Transaction begin(XAResource... resources) throws Exception {
        if (decree == null) {
            start(Cluster.client());
        }
        manager.begin();
        for (XAResource resource : resources) {
            assertThat(manager.getTransaction().enlistResource(resource)).isTrue();
        }
        return manager.getTransaction();
    }

    private String commit(XAResource... resources) throws Exception {
        Throwable error = catchThrowable(begin(resources)::commit);
        return error == null ? "committed" : error.getClass().getSimpleName();
    }

    private static List<String> receiptsAtForget(FaultyResource resource) {
        List<String> seen = new CopyOnWriteArrayList<>();
        resource.onCall = call -> seen.addAll(call.equals("forget") ? List.of(Cluster.receipts(resource.txid())) : List.of());
        return seen;
    }

    @Test
    void oneResourceCommitsWhileDecreeIsDown() throws Exception {
        try (Link link = new Link()) {
            link.losesRequests = ".*";
            start(link.client());
            begin(broker).commit();
            assertThat(broker.calls).containsExactly("start", "end", "one-phase");
            assertThatThrownBy(begin(rows, broker)::commit).isInstanceOf(RollbackException.class).hasMessageContaining("run it again");
            assertThat(rows.calls).containsExactly("start", "end", "rollback");
            link.losesRequests = "";
            decree.check();
            link.paths.clear();
            begin(broker).commit();
            assertThat(link.paths).allMatch(path -> path.endsWith(":recover"));
            begin(rows, broker).commit();
            decree.close();
            assertThat(Cluster.receipts(rows.txid())).isEqualTo("DONE DONE");
        }
    }

    @Test
    void delistedResourcesContinueTheirBranch() throws Exception {
        Transaction transaction = begin(rows, rows);
        assertThat(transaction.delistResource(broker, XAResource.TMSUCCESS)).isFalse();
        for (int flag : new int[] {XAResource.TMSUSPEND, XAResource.TMSUCCESS}) {
            assertThat(transaction.delistResource(rows, flag)).isTrue();
            assertThat(transaction.delistResource(rows, flag)).isFalse();
            manager.suspend();
            begin(broker).commit();
            manager.resume(transaction);
            transaction.enlistResource(rows);
        }
        transaction.delistResource(rows, XAResource.TMFAIL);
        assertThatThrownBy(() -> transaction.enlistResource(rows)).isInstanceOf(RollbackException.class);
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
        assertThat(rows.calls).containsExactly("start", "suspend", "resume", "end", "join", "fail", "rollback");
    }

    @Test
    void rowsFromAFlushCommitBeforeMessages() throws Exception {
        List<String> order = new CopyOnWriteArrayList<>();
        rows.onCall = call -> order.add("rows " + call);
        broker.onCall = call -> order.add("broker " + call);
        begin(broker).registerSynchronization(new Synchronization() {
            @Override
            public void beforeCompletion() {
                assertThat(catchThrowable(() -> manager.getTransaction().enlistResource(rows))).isNull();
            }

            @Override
            public void afterCompletion(int status) {
                order.add("status " + status);
            }
        });
        manager.commit();
        assertThat(order).containsSubsequence("broker prepare", "rows prepare", "rows commit", "broker commit", "status 3");
    }

    @Test
    void readOnlyVotersGetNoDecision() throws Exception {
        rows.vote = XAResource.XA_RDONLY;
        begin(rows, broker).commit();
        assertThat(rows.calls).containsExactly("start", "end", "prepare");
        assertThat(broker.calls).endsWith("commit");
        broker.vote = XAResource.XA_RDONLY;
        begin(rows, broker).commit();
        assertThat(broker.calls).endsWith("prepare");
    }

    @Test
    void failuresBeforeTheDecisionRollBack() throws Exception {
        for (String code : List.of("XA_RBROLLBACK", "XA_RBDEADLOCK", "XAER_RMERR", "XAER_RMFAIL", "XAER_NOTA", "XAER_PROTO", "unchecked")) {
            broker.failOnce("start", code);
            assertThatThrownBy(() -> begin(rows, broker)).isInstanceOf(code.startsWith("XA_RB") ? RollbackException.class : SystemException.class);
            assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
            for (String call : List.of("end", "prepare")) {
                broker.failOnce(call, code);
                assertThat(commit(rows, broker)).as(call + " " + code).isEqualTo("RollbackException");
                assertThat(List.of(rows, broker)).allSatisfy(resource -> assertThat(resource.calls).endsWith("rollback"));
            }
            Cluster.awaitReceipts(rows.txid(), "DONE DONE");
        }
    }

    @ParameterizedTest
    @CsvSource({"XA_HEURCOM, committed", "XA_HEURRB XA_RBROLLBACK XA_RBINTEGRITY XA_RBTIMEOUT XAER_PROTO XAER_INVAL, RollbackException",
        "XAER_RMFAIL XAER_RMERR XAER_NOTA XA_RETRY unchecked, SystemException"})
    void onePhaseErrors(String codes, String expected) throws Exception {
        for (String code : codes.split(" ")) {
            rows.failOnce("one-phase", code);
            assertThat(commit(rows)).as(code).isEqualTo(expected);
            assertThat(rows.listed).isEmpty();
        }
    }

    @Test
    void recoveryRecordsAOnePhaseHeuristic() throws Exception {
        List<String> recorded = receiptsAtForget(rows);
        rows.failOnce("one-phase", "XA_HEURMIX");
        assertThat(commit(rows)).isEqualTo("HeuristicMixedException");
        Cluster.eventually(() -> assertThat(recorded).containsExactly("HEURISTIC_HAZARD"));
    }

    @ParameterizedTest
    @CsvSource({"commit, XA_HEURCOM, committed, DONE", "commit, XA_HEURRB XA_RBROLLBACK, HeuristicMixedException, HEURISTIC_ABORT",
        "commit, XA_HEURMIX XA_HEURHAZ XAER_NOTA XAER_RMERR, HeuristicMixedException, HEURISTIC_HAZARD",
        "rollback, XA_HEURRB XA_RBROLLBACK XAER_NOTA XAER_RMERR XAER_RMFAIL, RollbackException, DONE",
        "rollback, XA_HEURCOM, HeuristicMixedException, HEURISTIC_COMMIT",
        "rollback, XA_HEURMIX XA_HEURHAZ, HeuristicMixedException, HEURISTIC_HAZARD"})
    void secondPhaseErrorsAreRecordedBeforeForget(String call, String codes, String expected, String receipt) throws Exception {
        for (String code : codes.split(" ")) {
            List<String> recorded = receiptsAtForget(broker);
            if (call.equals("rollback")) {
                rows.failOnce("prepare", "XA_RBROLLBACK");
            }
            broker.failOnce(call, code);
            assertThat(commit(broker, rows)).as(code).isEqualTo(expected);
            Cluster.awaitReceipts(broker.txid(), receipt + " DONE");
            assertThat(recorded).hasSize(code.startsWith("XA_HEUR") ? 1 : 0).allMatch(receipts -> receipts.startsWith(receipt));
            assertThat(broker.listed).isEmpty();
        }
    }

    @Test
    void rollbackOfEveryBranchIsAHeuristicRollback() throws Exception {
        Transaction transaction = begin(rows);
        var other = new FaultyResource();
        transaction.enlistResource(other.declare(decree, Cluster.registerUnmarked("other"), Kind.DATABASE).wrap(other));
        rows.failOnce("commit", "XA_HEURRB");
        other.failOnce("commit", "XA_HEURRB");
        assertThatThrownBy(manager::commit).isInstanceOf(HeuristicRollbackException.class);
    }

    @Test
    void messagesWaitUntilRecoveryHasCommittedTheRows() throws Exception {
        List<Xid> early = new CopyOnWriteArrayList<>();
        broker.onCommit = xid -> rows.listed.stream().filter(row -> Cluster.txid(row).equals(Cluster.txid(xid))).forEach(early::add);
        List<String> txids = new ArrayList<>();
        for (String code : List.of("XAER_RMFAIL", "XA_RETRY", "XAER_PROTO", "XAER_INVAL", "unchecked")) {
            rows.failOnce("commit", code);
            assertThat(commit(broker, rows)).as(code).isEqualTo("committed");
            txids.add(rows.txid());
        }
        txids.forEach(txid -> Cluster.awaitReceipts(txid, "DONE DONE"));
        assertThat(early).isEmpty();
        assertThat(rows.calls).doesNotContain("rollback");
        assertThat(rows.listed).isEmpty();
        assertThat(broker.listed).isEmpty();
    }

    @Test
    void messagesAreLeftToRecoveryIfDecreeHoldsThem() throws Exception {
        try (Link link = new Link()) {
            link.holdsMessages = true;
            start(link.client());
            decree.check();
            link.losesRequests = ".*:recover";
            begin(rows, broker).commit();
            assertThat(rows.calls).endsWith("commit");
            assertThat(broker.calls).endsWith("prepare");
            decree.close();
        }
    }

    @Test
    void recoveryOfOneConnectionDoesNotHideTheHeuristicOfAnother() throws Exception {
        Transaction transaction = begin(rows);
        var first = new FaultyResource();
        var second = new FaultyResource();
        var participant = first.declare(decree, Cluster.registerUnmarked("two"), Kind.DATABASE);
        transaction.enlistResource(participant.wrap(first));
        transaction.enlistResource(participant.wrap(second));
        first.failOnce("commit", "XA_HEURRB");
        second.failOnce("commit", "XAER_RMFAIL");
        assertThatThrownBy(manager::commit).isInstanceOf(HeuristicMixedException.class);
        assertThat(first.calls).doesNotContain("forget");
    }

    @Test
    void recoveryTakesOverFromACallThatOutlastsTheTimeout() throws Exception {
        begin(rows, broker).commit();
        Thread owner = Thread.currentThread();
        broker.onCall = call -> Cluster.eventually(
                () -> assertThat(Thread.currentThread() != owner || !call.equals("prepare") || rows.listed.isEmpty()).isTrue());
        manager.setTransactionTimeout(15);
        assertThat(commit(rows, broker)).isEqualTo("RollbackException");
        assertThat(rows.calls.stream().filter("rollback"::equals)).hasSize(2); // by recovery, and then by the owner
    }

    @Test
    void lostAcknowledgementsAreRepeated() throws Exception {
        try (Link link = new Link()) {
            link.losesRequests = ".*:acknowledge";
            start(link.client());
            begin(rows, broker).commit();
            Cluster.eventually(() -> assertThat(link.paths).anyMatch(path -> path.endsWith(":acknowledge")));
            link.losesRequests = "";
            Cluster.awaitReceipts(rows.txid(), "DONE DONE");
            decree.close();
        }
    }

    @Test
    void recoveryReconnectsAndEndsOnlyItsOwnBranchesWhileAnotherResourceHangs() throws Exception {
        begin(rows).rollback();
        var released = new CompletableFuture<Void>();
        broker.onCall = call -> released.join();
        rows.onCall = call -> {
            if (rows.connections.get() == 1) {
                throw new IllegalStateException("the connection is broken");
            }
        };
        Xid own = rows.last;
        byte[] otherCluster = own.getGlobalTransactionId();
        otherCluster[otherCluster.length - 1] ^= 1;
        List<Xid> foreign = List.of(new MariaDbXid(1, own.getGlobalTransactionId(), own.getBranchQualifier()),
                new MariaDbXid(own.getFormatId(), otherCluster, own.getBranchQualifier()),
                new MariaDbXid(own.getFormatId(), own.getGlobalTransactionId(), "1.other".getBytes(StandardCharsets.US_ASCII)),
                new MariaDbXid(own.getFormatId(), new byte[] {-1}, new byte[0]));
        rows.listed.addAll(foreign);
        rows.listed.add(own);
        Cluster.eventually(() -> assertThat(rows.listed).doesNotContain(own));
        released.complete(null);
        decree.close();
        assertThat(rows.listed).containsExactlyInAnyOrderElementsOf(foreign);
    }

    @Test
    void resourceEnlistsWhileRecoveryIsDisconnectedAndAnotherCannotConnect() throws Exception {
        start(Cluster.client());
        var connecting = new CompletableFuture<Void>();
        var released = new CompletableFuture<XaParticipant.Connection>();
        decree.xaParticipant(Cluster.registerUnmarked("hung"), Kind.DATABASE, () -> {
            connecting.complete(null);
            return released.join();
        });
        connecting.join();
        var other = new FaultyResource();
        other.onCall = call -> {
            if (call.equals("recover")) {
                throw new IllegalStateException("the connection is broken");
            }
        };
        var disconnected = new CompletableFuture<Void>();
        decree.xaParticipant(Cluster.registerUnmarked("other"), Kind.DATABASE,
                () -> new XaParticipant.Connection(other, () -> disconnected.complete(null)));
        disconnected.join();
        assertThat(commit(rows, other)).isEqualTo("committed");

        decree.close();
        var closed = new CompletableFuture<Void>();
        released.complete(new XaParticipant.Connection(new FaultyResource(), () -> closed.complete(null)));
        Cluster.eventually(() -> assertThat(closed).isDone());
    }

    @Test
    void refusalExplainsWhyRecoveryCannotConnect() throws Exception {
        start(Cluster.client());
        var other = new FaultyResource();
        decree.xaParticipant(Cluster.registerUnmarked("other"), Kind.DATABASE, () -> {
            throw new SQLException("wrong password");
        });
        assertThatThrownBy(() -> begin(other)).isInstanceOf(SystemException.class).hasMessageContaining("with java.sql.SQLException: wrong password");
        manager.rollback();
        assertThat(other.calls).isEmpty();
    }

    @Test
    void recoveryLeavesASlowTransactionAlone() throws Exception {
        var calls = new AtomicInteger();
        rows.onCall = call -> calls.addAndGet(rows.listed.size());
        // Each scan has three calls, and seven scans take longer than the server's grace period.
        broker.onCall = call -> Cluster.eventually(() -> assertThat(!call.equals("prepare") || calls.get() > 3 * 7 + 1).isTrue());
        assertThat(commit(rows, broker)).isEqualTo("committed");
    }

    @Test
    void timeoutRollsBackAndCatchesLaterWork() throws Exception {
        start(Cluster.client());
        begin(rows).commit(); // The first enlistment waits for decree.
        rows.calls.clear();
        manager.setTransactionTimeout(15);
        begin(rows);
        Cluster.eventually(() -> assertThat(rows.calls).containsExactly("start", "fail", "rollback", "start"));
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasMessageContaining("timed out");
        assertThat(rows.calls).endsWith("start", "fail", "rollback");
    }

    @Test
    void brokerThatHasLostItsTimeoutGetsItAgain() throws Exception {
        start(Cluster.client());
        var session = new FaultyResource();
        XAResource wrapped = session.declare(decree, Cluster.register("session", Map.of()), Kind.MESSAGES).wrap(session);
        begin(wrapped).commit();
        assertThat(session.timeout).isPositive();
        session.timeout = 0;
        Cluster.eventually(() -> {
            begin(wrapped).commit();
            assertThat(session.timeout).isPositive();
        });
    }

    @Test
    void blocksRetryAndReplay() throws Exception {
        start(Cluster.client());
        rows.failOnce("prepare", "XA_RBDEADLOCK");
        for (boolean replayed : new boolean[] {false, true}) {
            Result<Object> result = decree.block().attempts(2).lockTimeout(Duration.ofSeconds(1))
                    .runOnce(rowsName, tx -> manager.getTransaction().enlistResource(rows));
            assertThat(result.replayed()).isEqualTo(replayed);
            assertThat(result.owed()).isEmpty();
            Cluster.awaitReceipts(result.txid(), "DONE");
        }
        assertThat(rows.calls).containsExactly("start", "end", "prepare", "rollback", "start", "end", "prepare", "commit");
    }

    @Test
    void joinedBlocksAreRefused() throws Exception {
        begin(rows);
        String header = decree.current().header();
        Transaction caller = manager.suspend();
        assertThatThrownBy(() -> decree.block().join(header, tx -> manager.getTransaction().enlistResource(broker)))
                .hasMessageContaining("a joined block cannot");
        assertThatThrownBy(caller::commit).isInstanceOf(RollbackException.class);
        assertThat(rows.calls).endsWith("rollback");
    }

    @ParameterizedTest
    @CsvSource({"nowhere, nowhere: {driver: xa}", "orders, has the driver postgres"})
    void wrongRegistrationsAreExplained(String name, String message) throws Exception {
        start(Cluster.client());
        var other = new FaultyResource();
        other.declare(decree, name, Kind.DATABASE);
        assertThatThrownBy(decree::check).isInstanceOf(RejectedException.class).hasMessageContaining(message);
        assertThatThrownBy(begin(rows, other)::commit).isInstanceOf(RollbackException.class).hasMessageContaining(message);
        assertThat(other.calls).doesNotContain("prepare");
    }

    @Test
    void testModeNeedsNoCluster() throws Exception {
        start(Cluster.client().endpoints(List.of()).testMode(true));
        decree.check();
        assertThat(commit(rows, broker)).isEqualTo("committed");
        broker.failOnce("prepare", "XA_RBROLLBACK");
        assertThat(commit(rows, broker)).isEqualTo("RollbackException");
        assertThat(rows.calls).containsExactly("start", "end", "prepare", "commit", "start", "end", "prepare", "rollback");
        broker.failOnce("commit", "XAER_RMFAIL");
        assertThat(commit(rows, broker)).isEqualTo("HeuristicMixedException");
        assertThatThrownBy(() -> decree.read(Map.of())).isInstanceOf(RefusedException.class).hasMessageContaining("test mode");
    }
}

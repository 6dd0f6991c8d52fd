package io.github.decreetx;

import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/** Keeps the transactions and the idempotency keys of a {@link Simulation}. It is safe for concurrent use. */
final class SimulatedCluster {
    private final Simulation simulation;
    /** The transactions that can be joined, by txid. */
    private final Map<String, SimulatedTransaction> open = new ConcurrentHashMap<>();
    /** The latest attempt of each key. */
    private final Map<String, SimulatedTransaction> attempts = new HashMap<>(); // guarded by this
    private final Set<String> abortedKeys = new HashSet<>(); // guarded by this

    SimulatedCluster(Simulation simulation) {
        this.simulation = simulation;
    }

    /**
     * Returns a new transaction, or the earlier one that holds the key, which may be null. It waits while another attempt is
     * undecided. The content is the payloads of a submission, and null for a block.
     */
    SimulatedTransaction begin(String txid, String key, Object content, Duration timeout) {
        long deadline = System.nanoTime() + timeout.toNanos();
        while (true) {
            SimulatedTransaction latest;
            synchronized (this) {
                if (abortedKeys.contains(key)) {
                    throw new AbortedException(null, "client", "the key \"" + key + "\" was aborted, so use a new one", false, null);
                }
                latest = attempts.get(key);
                if (latest != null && !Objects.equals(latest.content, content)) {
                    throw new RejectedException("KEY_REUSED", "the key \"" + key + "\" was already used with other branches", null);
                }
                if (latest == null || latest.freesKey()) {
                    return start(txid, key, content);
                }
            }
            if (latest.decided.copy().completeOnTimeout(null, deadline - System.nanoTime(), TimeUnit.NANOSECONDS).join() == null) {
                throw new RejectedException("KEY_IN_PROGRESS", "another attempt with the key \"" + key + "\" is still undecided", latest.txid);
            }
            if (!latest.freesKey()) {
                return latest;
            }
        }
    }

    private SimulatedTransaction start(String txid, String key, Object content) {
        var transaction = new SimulatedTransaction(simulation, txid, content);
        open.put(txid, transaction);
        transaction.decided.thenRun(() -> open.remove(txid));
        if (key != null) {
            attempts.put(key, transaction);
        }
        return transaction;
    }

    /** Returns an undecided transaction, or null. */
    SimulatedTransaction find(String txid) {
        return open.get(txid);
    }

    Decision submit(String key, Map<String, ?> payloads, Duration timeout) {
        SimulatedTransaction transaction = begin(Protocol.newTxid(), key, Json.copy(payloads), timeout);
        if (transaction.decided.isDone()) {
            return transaction.replay();
        }
        try {
            payloads.forEach(transaction::add);
            transaction.vote();
            return transaction.commit(null);
        } catch (AbortedException e) {
            return transaction.decision();
        } finally {
            transaction.abort(Map.of("code", "unavailable", "detail", "a stub failed", "retry", true));
        }
    }

    /** Aborts a key that has not committed. An inquiry lets an attempt that is in progress continue. */
    synchronized Decision settleKey(String key, String reason, boolean inquiry) {
        SimulatedTransaction latest = attempts.get(key);
        Decision decision = latest == null ? new Decision(Map.of("outcome", "aborted")) : inquiry ? latest.decision() : latest.abort(reason);
        if (decision.committed() && !inquiry) {
            throw new RejectedException("TRANSACTION_COMMITTED", "the key \"" + key + "\" has committed", latest.txid);
        }
        if (latest == null || latest.freesKey()) {
            abortedKeys.add(key);
        }
        return decision;
    }

    synchronized void forgetKeys() {
        attempts.clear();
        abortedKeys.clear();
    }
}

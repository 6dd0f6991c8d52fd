package io.github.decreetx;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/**
 * The transactions whose branches at one participant this process is working on. Each claim expires, so that a call that hangs
 * cannot keep a branch from recovery. It is safe for concurrent use.
 */
final class XaClaims {
    /** The time to finish and acknowledge a branch. */
    private static final long DEFAULT_NANOS = TimeUnit.SECONDS.toNanos(30);

    private final Map<String, Long> deadlines = new ConcurrentHashMap<>();

    /** Claims a transaction until a value of System.nanoTime. */
    void addUntil(String txid, long deadline) {
        deadlines.put(txid, deadline);
    }

    /** Makes or renews a claim, and returns whether it is new. */
    boolean add(String txid) {
        return deadlines.put(txid, System.nanoTime() + DEFAULT_NANOS) == null;
    }

    void remove(String txid) {
        deadlines.remove(txid);
    }

    /** Drops the expired claims, and returns the others up to a limit. */
    List<String> list(int limit) {
        long now = System.nanoTime();
        deadlines.values().removeIf(deadline -> now - deadline >= 0);
        return deadlines.keySet().stream().limit(limit).toList();
    }
}

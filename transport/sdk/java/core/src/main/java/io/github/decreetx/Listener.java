package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Keeps the threads of a message listener from receiving while their transactions cannot commit. A broker sends a message again as soon
 * as it is rolled back, and moves it to the dead-letter queue after a few attempts. A listener is paused only once a transaction has shown
 * that it needs decree, because one that uses only the broker works without it. It is safe for concurrent use.
 */
final class Listener {
    /** How long a paused receive waits before it returns no message. */
    private static final long IDLE_MS = 500;
    /** Once decree is back, the client needs up to this long to learn all that a transaction needs. */
    private static final long MIN_PAUSE_NANOS = TimeUnit.SECONDS.toNanos(3);
    /** A listener container's receive usually lasts one second. */
    private static final long MAX_HOLD_MS = 5000;
    private static final long POLL_MS = 20;

    private static final System.Logger LOG = System.getLogger(Decree.class.getName());

    private final String description;
    private final Cluster cluster;
    private final AtomicInteger receiving = new AtomicInteger();
    private final AtomicBoolean reported = new AtomicBoolean();
    /** The XA participants of the latest transaction that needed decree, or null if none has. */
    private volatile List<XaParticipant> participants;
    private volatile long pausedUntil = System.nanoTime();

    Listener(String description, Cluster cluster) {
        this.description = description;
        this.cluster = cluster;
    }

    /** Returns null without a call while the listener is paused. A transaction cannot prepare if it began before the cluster was known. */
    <T> T receive(boolean canPrepare, Callable<T> receive) throws Exception {
        receiving.incrementAndGet(); // This comes first, so that holdMessage cannot miss a thread that has passed the check.
        try {
            if (!isPaused() && (canPrepare || participants == null)) {
                if (reported.getAndSet(false)) {
                    LOG.log(Level.INFO, "The listener of " + description + " receives messages again");
                }
                return receive.call();
            }
        } finally {
            receiving.decrementAndGet();
        }
        if (!reported.getAndSet(true)) {
            LOG.log(Level.WARNING, "The listener of " + description + " is paused until its transactions can commit through decree");
        }
        Cluster.pause(IDLE_MS);
        return null;
    }

    private boolean isPaused() {
        List<XaParticipant> needed = participants;
        return needed != null && (System.nanoTime() - pausedUntil < 0 || cluster.isDown()
                || needed.stream().anyMatch(participant -> participant.client.namespace().cluster() == null));
    }

    void needsDecree(Collection<XaParticipant> used) {
        participants = List.copyOf(used);
    }

    /** Records that a transaction has failed because decree was unavailable. */
    void onOutage(Collection<XaParticipant> used) {
        pausedUntil = System.nanoTime() + MIN_PAUSE_NANOS;
        needsDecree(used);
    }

    /** Waits before a rollback until no other thread is receiving, because each would take the message and use up one of its attempts. */
    void holdMessage() {
        for (long waited = 0; waited < MAX_HOLD_MS && receiving.get() > 0 && isPaused(); waited += POLL_MS) {
            if (!Cluster.pause(POLL_MS)) {
                return;
            }
        }
    }
}

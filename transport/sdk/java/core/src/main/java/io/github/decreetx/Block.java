package io.github.decreetx;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Consumer;

/**
 * Runs a function in a new JTA transaction, with the settings that JTA lacks. Transactional methods that the function calls take
 * part in it. The function's own exception aborts the transaction and propagates; other failures are a {@link DecreeException}.
 * Once it is configured, a block can be run by several threads at once.
 */
public final class Block {
    /** The server's limit for a stored value, which is checked here before anything is prepared. */
    private static final int MAX_VALUE_BYTES = 4096;

    private final Decree decree;
    private final DecreeTransactionManager manager;
    private final Map<String, String> labels = new LinkedHashMap<>();
    private List<ParticipantDataSource> databases = List.of();
    private Duration timeout;
    private Duration lockTimeout;
    private String isolation;
    private int attempts = 1;

    /** The application's function. */
    @FunctionalInterface
    public interface Work<T, E extends Exception> {
        T run(DecreeTransaction tx) throws E;
    }

    /** Lets a framework set up its own state around the function of each block. */
    public interface Scope {
        <T, E extends Exception> T run(Work<T, E> work, DecreeTransaction tx) throws E;

        /** Sets the thread's state aside before the function runs. The result restores it after the block's transaction has ended. */
        default Runnable suspend() {
            return () -> { };
        }

        /** Returns the function for all attempts of one run. It can throw to stop an attempt that an earlier rollback has made unsafe. */
        default <T, E extends Exception> Work<T, E> guardRetries(Work<T, E> work) {
            return work;
        }

        /**
         * Returns whether the thread's transaction is only the one in which a framework has wrapped a test, and if so flushes its pending
         * writes. It is asked only in test mode, where a block or a submission can then run inside that transaction.
         */
        default boolean flushIfTestTransaction() {
            return false;
        }
    }

    Block(Decree decree) {
        this.decree = decree;
        manager = decree.transactionManager();
        timeout = manager.defaults().timeout();
    }

    /**
     * Opens these databases before the function runs, in the order of their names, so that blocks cannot deadlock on busy pools.
     * The function can still use others.
     */
    public Block databases(String... participants) {
        if (!decree.isTestMode()) { // A test need not name its participants.
            databases = Arrays.stream(participants).distinct().sorted().map(decree::registered).toList();
        }
        return this;
    }

    /** Each attempt aborts if it is not decided in this time. The default is the client's. */
    public Block timeout(Duration value) {
        timeout = Settings.check("timeout", value);
        return this;
    }

    /** Limits each wait for a lock. */
    public Block lockTimeout(Duration value) {
        lockTimeout = Settings.check("lockTimeout", value);
        return this;
    }

    /** Sets "read committed", "repeatable read" or "serializable" in each database. */
    public Block isolation(String level) {
        isolation = Objects.requireNonNull(level);
        return this;
    }

    /** Sets how often the function may run if it fails with a deadlock, a lock timeout, a serialization failure or a retryable abort. */
    public Block attempts(int count) {
        if (count < 1) {
            throw new IllegalArgumentException("attempts is " + count + "; it must be at least 1");
        }
        attempts = count;
        return this;
    }

    /** Gives each attempt a {@link DecreeTransaction#label label}. */
    public Block label(String name, Object value) {
        labels.put(name, Labels.text(name, value));
        return this;
    }

    /** Runs the function and commits. */
    public <T, E extends Exception> Result<T> run(Work<T, E> work) throws E {
        return retry(null, work);
    }

    /**
     * Runs the function and commits, unless a transaction with this idempotency key has already committed. In both cases the
     * result has the {@link Json JSON form} of what the function returned, which must be at most 4 KiB.
     */
    public <E extends Exception> Result<Object> runOnce(String key, Work<?, E> work) throws E {
        return retry(Decree.checkKey(key), tx -> {
            Object value = work.run(tx);
            return tx instanceof Attempt attempt && attempt.abortRequested() ? null : Json.copy(storable(value));
        });
    }

    /**
     * Runs the function as part of another service's transaction, given the Decree-Transaction header of its request. When this
     * returns, the work is prepared but not committed: the other service decides later.
     */
    public <T, E extends Exception> T join(String header, Work<T, E> work) throws E {
        if (attempts > 1) {
            throw new RefusedException("a joined block cannot have attempts; only the calling service can retry");
        }
        return runAttempt(begin(protocol -> protocol.join(header)), null, work).value();
    }

    private <T, E extends Exception> Result<T> retry(String key, Work<T, E> work) throws E {
        Work<T, E> guarded = attempts > 1 ? decree.scope.guardRetries(work) : work;
        for (int run = 1; ; run++) {
            JtaTransaction transaction = begin(protocol -> { });
            try {
                return runAttempt(transaction, key, guarded);
            } catch (Exception e) {
                AbortedException withheld = transaction.attempt.withholdRerun(e);
                if (withheld != null) {
                    throw withheld;
                }
                if (run >= attempts || transaction.attempt.abortRequested() || !SqlErrors.isRetryable(e)
                        || transaction.attempt.separateCommits() != null || !Cluster.pause(transaction.attempt.pauseMs(run))) {
                    throw e;
                }
            }
        }
    }

    private JtaTransaction begin(Consumer<Protocol> setUp) {
        if (decree.isInApplicationTransaction()) {
            throw manager.refuse("a block starts its own transaction, which would commit even if the thread's transaction rolls back; "
                    + "start the block outside the transactional method, and call that method from it" + RefusedException.ESCAPE);
        }
        Duration limit = lockTimeout != null ? lockTimeout : manager.defaults().lockTimeout();
        JtaTransaction transaction = manager.begin(new Settings(timeout, limit, isolation), setUp);
        transaction.claimCompletion();
        labels.forEach(transaction.attempt::label);
        return transaction;
    }

    @SuppressWarnings("unchecked") // With a key, T is Object.
    private <T, E extends Exception> Result<T> runAttempt(JtaTransaction transaction, String key, Work<T, E> work) throws E {
        Attempt attempt = transaction.attempt;
        if (key != null || lockTimeout != null || isolation != null || !databases.isEmpty()) {
            Decision replay = null;
            boolean opened = false;
            try {
                replay = attempt.open(key, databases);
                opened = replay == null;
            } finally {
                if (!opened) {
                    manager.forget(transaction);
                }
            }
            if (replay != null) {
                Result<Object> first = replay.result();
                return new Result<>(first.txid(), (T) first.value(), first.results(), first.owed(), true);
            }
        }
        T value;
        try {
            transaction.afterCallbacks = decree.scope.suspend();
            value = decree.scope.run(work, attempt);
        } catch (Exception | Error e) {
            RuntimeException outcome = transaction.finishRollback(new AbortedException(null, "client", "its function failed", false, e));
            if (!(outcome instanceof AbortedException)) {
                throw outcome;
            }
            throw e;
        }
        return transaction.finishCommit(key == null || value == null ? null : Json.of(value)).withValue(value);
    }

    private static Json storable(Object value) {
        String problem = "with a key, the function's return value is stored for replays and must be JSON of at most 4 KiB";
        Json json;
        try {
            json = Json.of(value);
        } catch (IllegalArgumentException e) {
            throw new RefusedException(problem + ": " + e.getMessage());
        }
        if (json.toString().getBytes(StandardCharsets.UTF_8).length > MAX_VALUE_BYTES) {
            throw new RefusedException(problem);
        }
        return json;
    }
}

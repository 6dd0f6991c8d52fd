package io.github.decreetx;

import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.HeuristicRollbackException;
import jakarta.transaction.InvalidTransactionException;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import jakarta.transaction.TransactionManager;
import jakarta.transaction.TransactionSynchronizationRegistry;
import jakarta.transaction.UserTransaction;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.function.Consumer;
import javax.transaction.xa.XAResource;

/**
 * The three interfaces of Jakarta Transactions, which {@link Decree#transactionManager} returns. It is safe for concurrent use.
 *
 * <p>A commit throws RollbackException only if the transaction will never commit, SystemException if its outcome is unknown, and a
 * heuristic exception for damage. The cause is a {@link DecreeException} or the error of a callback.
 */
public final class DecreeTransactionManager implements TransactionManager, UserTransaction, TransactionSynchronizationRegistry {
    final Map<String, XaParticipant> xaParticipants = new ConcurrentHashMap<>();

    private final Cluster cluster;
    private final Templates templates;
    private final Executor executor;
    private final Settings defaults;
    private final ThreadLocal<JtaTransaction> current = new ThreadLocal<>();
    private final ThreadLocal<Duration> timeout = new ThreadLocal<>();
    private final Set<JtaTransaction> open = ConcurrentHashMap.newKeySet();
    private volatile boolean closed;

    DecreeTransactionManager(Cluster cluster, Templates templates, Executor executor, Settings defaults) {
        this.cluster = cluster;
        this.templates = templates;
        this.executor = executor;
        this.defaults = defaults;
    }

    @Override
    public void begin() throws NotSupportedException {
        if (current.get() != null) {
            throw new NotSupportedException("this thread already has a transaction, and nested transactions are not supported");
        }
        Duration own = timeout.get();
        begin(own == null ? defaults : new Settings(own, defaults.lockTimeout(), null), protocol -> { });
    }

    /** If the thread has a transaction, it must be a test's. The new one then takes its place until it ends. */
    JtaTransaction begin(Settings requested, Consumer<Protocol> setUp) {
        checkNotClosed();
        boolean simulated = cluster.simulation != null;
        Settings settings = simulated ? new Settings(requested.timeout(), null, null) : requested; // decree's statements set the others.
        Protocol protocol = simulated ? new SimulatedProtocol(cluster, templates, settings) : new Protocol(cluster, templates, settings);
        setUp.accept(protocol);
        JtaTransaction test = current.get();
        var transaction = new JtaTransaction(this, new Attempt(protocol, settings, executor, test == null ? null : test.attempt), test);
        open.add(transaction);
        current.set(transaction);
        return transaction;
    }

    @Override
    public void commit() throws RollbackException, HeuristicMixedException, HeuristicRollbackException, SystemException {
        if (getStatus() == Status.STATUS_ROLLEDBACK) { // Another thread has rolled it back.
            current.remove();
            throw new RollbackException("the transaction was already rolled back");
        }
        required().commit();
    }

    @Override
    public void rollback() throws SystemException {
        required().rollback();
    }

    @Override
    public void setRollbackOnly() {
        required().setRollbackOnly();
    }

    @Override
    public int getStatus() {
        JtaTransaction transaction = current.get();
        return transaction == null ? Status.STATUS_NO_TRANSACTION : transaction.getStatus();
    }

    @Override
    public Transaction getTransaction() {
        return current.get();
    }

    @Override
    public void setTransactionTimeout(int seconds) throws SystemException {
        if (seconds < 0 || seconds > Settings.LONGEST.toSeconds()) {
            throw new SystemException("the timeout is " + seconds + " seconds; it must be at most 24 hours, or 0 for the default");
        }
        timeout.set(seconds == 0 ? null : Duration.ofSeconds(seconds));
    }

    @Override
    public Transaction suspend() {
        JtaTransaction transaction = current.get();
        if (transaction != null) {
            transaction.suspended = true;
            current.remove();
        }
        return transaction;
    }

    @Override
    public void resume(Transaction suspended) throws InvalidTransactionException {
        if (current.get() != null) {
            throw new IllegalStateException("this thread already has a transaction");
        }
        if (suspended instanceof JtaTransaction transaction && open.contains(transaction)) {
            transaction.suspended = false;
            current.set(transaction);
        } else if (suspended != null) {
            throw new InvalidTransactionException("the transaction has ended, or belongs to another transaction manager");
        }
    }

    @Override
    public Object getTransactionKey() {
        return current.get();
    }

    @Override
    public void putResource(Object key, Object value) {
        required().resources.put(Objects.requireNonNull(key), value);
    }

    @Override
    public Object getResource(Object key) {
        return required().resources.get(Objects.requireNonNull(key));
    }

    @Override
    public void registerInterposedSynchronization(Synchronization callback) {
        required().registerInterposed(callback);
    }

    @Override
    public int getTransactionStatus() {
        return getStatus();
    }

    @Override
    public boolean getRollbackOnly() {
        int status = required().getStatus();
        return status == Status.STATUS_MARKED_ROLLBACK || status == Status.STATUS_ROLLING_BACK || status == Status.STATUS_ROLLEDBACK;
    }

    /** Returns whether the thread runs a block that has joined another service's transaction. */
    public boolean isJoined() {
        JtaTransaction transaction = current.get();
        return transaction != null && transaction.attempt.joined();
    }

    /** Returns an exception to throw. The thread's transaction, if there is one, aborts even if the application catches it. */
    public RefusedException refuse(String message) {
        var refused = new RefusedException(message);
        if (current.get() != null) {
            current.get().attempt.fail(refused);
        }
        return refused;
    }

    Settings defaults() {
        return defaults;
    }

    /** Returns the thread's transaction, or null. */
    JtaTransaction current() {
        return current.get();
    }

    JtaTransaction required() {
        JtaTransaction transaction = current.get();
        if (transaction == null) {
            throw new IllegalStateException("this thread has no transaction; make the call in a transactional method or a block");
        }
        return transaction;
    }

    interface Work<T, E extends Exception> {
        T run() throws E;
    }

    /** Runs callbacks in the context of a transaction, which need not be the thread's own, and can be null. */
    <E extends Exception> boolean within(JtaTransaction transaction, Work<Boolean, E> callbacks) throws E {
        JtaTransaction own = current.get();
        current.set(transaction);
        try {
            return callbacks.run();
        } finally {
            current.set(own);
        }
    }

    /** Other threads stay associated with a transaction that has ended, so that their statements fail instead of committing alone. */
    void forget(JtaTransaction transaction) {
        open.remove(transaction);
        leave(transaction);
    }

    void leave(JtaTransaction transaction) {
        if (current.get() != transaction) {
            return;
        }
        if (transaction.enclosing == null) {
            current.remove();
        } else {
            current.set(transaction.enclosing);
        }
    }

    void expireTransactions() {
        open.forEach(transaction -> transaction.attempt.expireIfDue());
    }

    /** Returns the participant whose recovery can finish the branches of a resource, and throws RefusedException if there is none. */
    XaParticipant participantOf(XAResource resource) {
        if (resource instanceof NamedResource named && xaParticipants.get(named.participant.name()) == named.participant) {
            return named.participant;
        }
        // The resource is not wrapped, or a pool has wrapped it again.
        return xaParticipants.values().stream().filter(participant -> participant.recovers(participant.recovery.resource(), resource)).findAny()
                .orElseGet(() -> connectAndFind(resource));
    }

    /** Recovery has no connection at startup, or between an error and its next pass. After a restart, it has a stale one. */
    private XaParticipant connectAndFind(XAResource resource) {
        Map<XaParticipant, CompletableFuture<Boolean>> pending = new HashMap<>();
        xaParticipants.values().forEach(participant -> pending.put(participant,
                participant.recovery.matches(own -> participant.recovers(own, resource), 2 * cluster.briefTimeout.toMillis())));
        StringBuilder errors = new StringBuilder();
        while (!pending.isEmpty()) {
            XaErrors.quietly(CompletableFuture.anyOf(pending.values().toArray(CompletableFuture<?>[]::new))::join);
            XaParticipant next = pending.keySet().stream().filter(participant -> pending.get(participant).isDone()).findAny().orElseThrow();
            try {
                if (pending.remove(next).join()) {
                    return next;
                }
            } catch (CompletionException e) {
                errors.append(". If it belongs to \"" + next.name() + "\", fix that recovery connection, which failed with " + XaErrors.describe(e));
            }
        }
        throw new RefusedException("decree cannot enlist the XAResource " + NamedResource.unwrap(resource).getClass().getName()
                + ", because no recovery connection could finish its branch if this process died. Declare it with Decree.xaParticipant and "
                + "enlist the result of XaParticipant.wrap, or use Spring Boot's XADataSourceWrapper or XAConnectionFactoryWrapper" + errors);
    }

    void checkNotClosed() {
        if (closed) {
            throw new IllegalStateException("the decree client is closed");
        }
    }

    void close() {
        closed = true;
        xaParticipants.values().forEach(XaParticipant::close);
    }
}

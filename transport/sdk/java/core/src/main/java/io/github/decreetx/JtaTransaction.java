package io.github.decreetx;

import jakarta.transaction.HeuristicMixedException;
import jakarta.transaction.HeuristicRollbackException;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import jakarta.transaction.Transaction;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;

/** Gives an Attempt the status, the callbacks and the exceptions of JTA. There is one object for each transaction. */
final class JtaTransaction implements Transaction {
    private static final System.Logger LOG = System.getLogger(JtaTransaction.class.getName());

    final Attempt attempt;
    /** The transaction of a test in which this one runs, or null. */
    final JtaTransaction enclosing;
    final Map<Object, Object> resources = Collections.synchronizedMap(new HashMap<>());
    volatile boolean suspended;
    /** Restores what a block's scope has set aside. */
    volatile Runnable afterCallbacks = () -> { };

    private final DecreeTransactionManager manager;
    private final List<Synchronization> ordinary = new ArrayList<>(); // guarded by this
    private final List<Synchronization> interposed = new ArrayList<>(); // guarded by this
    private final AtomicBoolean completing = new AtomicBoolean();
    private volatile int status = Status.STATUS_ACTIVE; // changed under the monitor while it is active

    JtaTransaction(DecreeTransactionManager manager, Attempt attempt, JtaTransaction enclosing) {
        this.manager = manager;
        this.attempt = attempt;
        this.enclosing = enclosing;
    }

    @Override
    public int getStatus() {
        int current = status;
        return current == Status.STATUS_ACTIVE && attempt.failed() ? Status.STATUS_MARKED_ROLLBACK : current;
    }

    boolean isOpen() {
        int current = status;
        return current == Status.STATUS_ACTIVE || current == Status.STATUS_MARKED_ROLLBACK;
    }

    @Override
    public synchronized void setRollbackOnly() {
        if (status != Status.STATUS_ROLLEDBACK && status != Status.STATUS_ROLLING_BACK) {
            checkOpen();
            status = Status.STATUS_MARKED_ROLLBACK;
        }
    }

    @Override
    public synchronized void registerSynchronization(Synchronization callback) throws RollbackException {
        checkCanCommit();
        ordinary.add(Objects.requireNonNull(callback));
    }

    synchronized void registerInterposed(Synchronization callback) {
        checkOpen();
        interposed.add(Objects.requireNonNull(callback));
    }

    @Override
    public boolean enlistResource(XAResource resource) throws RollbackException, SystemException {
        if (resource == null) {
            throw new SystemException("the XAResource is null");
        }
        checkCanCommit();
        try {
            attempt.enlist(resource, () -> manager.participantOf(resource));
            return true;
        } catch (RuntimeException e) {
            if (e.getCause() instanceof XAException cause && XaErrors.isRollback(cause)) {
                throw withCause(new RollbackException(e.getMessage()), e);
            }
            throw withCause(new SystemException(e.getMessage()), e);
        }
    }

    @Override
    public boolean delistResource(XAResource resource, int flag) throws SystemException {
        checkOpen();
        if (flag != XAResource.TMSUCCESS && flag != XAResource.TMSUSPEND && flag != XAResource.TMFAIL) {
            throw new SystemException("the flag is " + flag + "; it must be TMSUCCESS, TMSUSPEND or TMFAIL");
        }
        try {
            boolean delisted = attempt.delist(resource, flag);
            if (delisted && flag == XAResource.TMFAIL) {
                setRollbackOnly();
            }
            return delisted;
        } catch (AbortedException e) {
            throw withCause(new SystemException(e.getMessage()), e);
        }
    }

    @Override
    public void commit() throws RollbackException, HeuristicMixedException, HeuristicRollbackException, SystemException {
        if (status == Status.STATUS_ROLLEDBACK) {
            manager.leave(this);
            throw new IllegalStateException("the transaction was already rolled back, so it cannot commit");
        }
        checkNotInBlock();
        claimCompletion();
        try {
            finishCommit(null);
        } catch (UnknownOutcomeException e) {
            throw withCause(new SystemException(e.getMessage()), e);
        } catch (DamagedException e) {
            if (e.committed() && e.damage().equals("heuristic-abort") && attempt.allBranchesRolledBack()) {
                throw withCause(new HeuristicRollbackException(e.getMessage()), e);
            }
            throw withCause(new HeuristicMixedException(e.getMessage()), e);
        } catch (RuntimeException e) {
            throw withCause(new RollbackException(e.getMessage()), e);
        }
    }

    @Override
    public void rollback() throws SystemException {
        if (status == Status.STATUS_ROLLEDBACK) {
            manager.leave(this);
            return;
        }
        checkNotInBlock();
        claimCompletion();
        RuntimeException error = finishRollback(new AbortedException(null, "client", "the application rolled it back", false, null));
        if (status != Status.STATUS_ROLLEDBACK) {
            throw withCause(new SystemException(error.getMessage()), error);
        }
    }

    /** Lets only the first caller complete the transaction. */
    void claimCompletion() {
        if (completing.getAndSet(true)) {
            if (!isOpen()) {
                manager.leave(this);
            }
            throw new IllegalStateException("the transaction is already being completed, or has ended");
        }
    }

    /** A block claims the completion before its function runs. */
    private void checkNotInBlock() {
        if (completing.get() && isOpen()) {
            var refused = new RefusedException("do not commit or roll back inside a block or a callback; return or throw instead");
            attempt.fail(refused);
            throw new IllegalStateException(refused.getMessage(), refused);
        }
    }

    /** Runs the callbacks and commits, with the errors of {@link Attempt#commit}. The value may be null. */
    Result<Object> finishCommit(Json value) {
        try {
            return complete(value);
        } catch (RuntimeException e) {
            // A caller would otherwise take a rollback to mean that it can retry.
            if (e instanceof DecreeException own) {
                own.separateCommits = attempt.separateCommits();
            } else if (attempt.separateCommits() != null) {
                e.addSuppressed(new IllegalStateException(attempt.separateCommits()));
            }
            throw e;
        }
    }

    private Result<Object> complete(Json value) {
        boolean commits;
        try {
            commits = manager.within(this, this::beforeCompletion);
        } catch (RuntimeException e) {
            throw finishRollback(e);
        } catch (Error e) {
            finishRollback(new RefusedException(e.toString()));
            throw e;
        }
        if (!commits) {
            throw finishRollback(attempt.failed() ? attempt.failure()
                    : new AbortedException(null, "client", "it was marked for rollback", false, null));
        }
        int outcome = Status.STATUS_UNKNOWN;
        try {
            Result<Object> result = attempt.commit(value);
            outcome = attempt.joined() ? Status.STATUS_UNKNOWN : Status.STATUS_COMMITTED;
            return result;
        } catch (RuntimeException e) {
            outcome = statusAfter(e);
            throw e;
        } finally {
            afterCompletion(outcome);
        }
    }

    /** Aborts and runs the callbacks. It returns the error of {@link Attempt#abortWith}. */
    RuntimeException finishRollback(RuntimeException cause) {
        synchronized (this) {
            status = Status.STATUS_ROLLING_BACK;
        }
        // A callback may have failed with the outcome of another transaction, which says nothing about this one.
        RuntimeException error = attempt.abortWith(statusAfter(cause) == Status.STATUS_ROLLEDBACK ? cause
                : new AbortedException(null, "client", "a callback failed: " + cause.getMessage(), false, cause));
        afterCompletion(statusAfter(error));
        return error;
    }

    private static int statusAfter(RuntimeException error) {
        return error instanceof UnknownOutcomeException || error instanceof DamagedException ? Status.STATUS_UNKNOWN : Status.STATUS_ROLLEDBACK;
    }

    /** Returns whether the transaction can still commit. An ORM flushes here, which can add both databases and callbacks. */
    private boolean beforeCompletion() {
        int nextOrdinary = 0;
        int nextInterposed = 0;
        while (true) {
            Synchronization callback;
            synchronized (this) {
                if (getStatus() != Status.STATUS_ACTIVE) {
                    return false;
                } else if (nextOrdinary < ordinary.size()) {
                    callback = ordinary.get(nextOrdinary++);
                } else if (nextInterposed < interposed.size()) {
                    callback = interposed.get(nextInterposed++);
                } else {
                    status = Status.STATUS_PREPARING;
                    return true;
                }
            }
            callback.beforeCompletion();
        }
    }

    private void afterCompletion(int outcome) {
        List<Synchronization> callbacks = new ArrayList<>();
        synchronized (this) {
            status = outcome;
            callbacks.addAll(interposed);
            callbacks.addAll(ordinary);
        }
        manager.forget(this);
        for (Synchronization callback : callbacks) {
            try {
                callback.afterCompletion(outcome);
            } catch (RuntimeException e) {
                LOG.log(Level.WARNING, "An afterCompletion callback failed, which does not change the transaction's outcome", e);
            }
        }
        afterCallbacks.run();
    }

    private void checkCanCommit() throws RollbackException {
        checkOpen();
        if (getStatus() == Status.STATUS_MARKED_ROLLBACK) {
            throw withCause(new RollbackException("the transaction is marked for rollback"), attempt.failure());
        }
    }

    private void checkOpen() {
        if (!isOpen()) {
            throw new IllegalStateException("the transaction is no longer active");
        }
    }

    private static <E extends Exception> E withCause(E error, Throwable cause) {
        error.initCause(cause);
        return error;
    }
}

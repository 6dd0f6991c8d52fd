package io.github.decreetx;

import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;

/** The work of one XAResource in one transaction. Only {@link #expireOnce} may be called without the lock of its Attempt. */
final class XaBranch {
    /** PREPARED includes a prepare whose result is unknown. */
    private enum State { ACTIVE, SUSPENDED, IDLE, PREPARED, ENDED }

    final XaParticipant participant;
    final XAResource resource;
    /** Set if the database has shown that the branch cannot have changed anything. */
    boolean readOnly;
    /** A counter of the session when the branch started; see {@link XaEngines}. */
    long temporaryDdl;
    volatile BranchId xid;

    private final Supplier<BranchId> ids;
    /** This is null unless the block has settings for a database. */
    private final XaSettings settings;
    private final AtomicBoolean expired = new AtomicBoolean();
    /** Keeps a timeout's calls apart from the transaction's own. A timeout leaves a branch alone once it is PREPARED or ENDED. */
    private final ReentrantLock lock = new ReentrantLock();
    private volatile State state = State.ACTIVE;

    XaBranch(XaParticipant participant, XAResource resource, Supplier<BranchId> ids, XaSettings settings) {
        this.participant = participant;
        this.resource = resource;
        this.ids = ids;
        this.settings = settings;
        xid = ids.get();
        xid.settings = settings;
    }

    void start(Duration timeout) {
        // Only one thread may use a JMS session, so the broker should enforce the timeout. Some databases would apply it even to a
        // prepared branch. The extra second lets the library notice the timeout first.
        if (participant.kind() == XaParticipant.Kind.MESSAGES) {
            XaErrors.quietly(() -> resource.setTransactionTimeout((int) timeout.toSeconds() + 1));
        }
        try {
            step("start", () -> resource.start(xid, XAResource.TMNOFLAGS));
            if (settings != null && settings.lacksIsolation()) {
                throw new RefusedException("decree cannot give the XA database \"" + participant.name() + "\" the block's isolation level; "
                        + "get its XAConnection from XaParticipant.guard and call getConnection before you enlist it, "
                        + "or set the level on the connections instead of the block");
            }
        } catch (RuntimeException e) {
            if (settings != null) { // The branch may have started, or its session may have changed.
                release();
            }
            throw e;
        }
    }

    /** Continues the branch if its resource was delisted. */
    void restart() {
        step("continue", () -> {
            if (state == State.SUSPENDED) {
                resource.start(xid, XAResource.TMRESUME);
            } else if (state == State.IDLE) {
                join();
            } else if (state != State.ACTIVE) {
                throw new XAException(XAException.XA_RBTIMEOUT);
            }
            state = State.ACTIVE;
        });
    }

    private void join() throws XAException {
        try {
            resource.start(xid, XAResource.TMJOIN);
        } catch (XAException e) {
            if (e.errorCode != XAException.XAER_INVAL) {
                throw e;
            }
            resource.start(xid, XAResource.TMRESUME); // MariaDB and MySQL accept only this flag.
        }
    }

    /** Returns false if the resource is not working on the branch. */
    boolean end(int flag) {
        boolean ends = canEnd(flag);
        step("end", () -> {
            if (canEnd(flag)) {
                try {
                    resource.end(xid, flag);
                } catch (XAException e) {
                    if (flag != XAResource.TMFAIL || !XaErrors.isRollback(e)) {
                        throw e;
                    }
                }
                state = flag == XAResource.TMSUSPEND ? State.SUSPENDED : State.IDLE;
            }
        });
        return ends;
    }

    private boolean canEnd(int flag) {
        return state == State.ACTIVE || state == State.SUSPENDED && flag != XAResource.TMSUSPEND;
    }

    /** Returns whether the branch can run a statement on its open handle. If its pool has delisted it, it continues. */
    boolean continueOnHandle() throws SQLException {
        var handle = xid.connection == null ? null : xid.connection.guardedHandle;
        return handle != null && !handle.isClosed() && XaErrors.quietly(this::restart);
    }

    void prepare() {
        step("prepare", () -> {
            if (expired.get()) {
                throw new XAException(XAException.XA_RBTIMEOUT);
            }
            if (readOnly) { // It has no marker row, so recovery could not find out how a prepared branch has ended.
                resource.commit(xid, true);
                state = State.ENDED;
                return;
            }
            state = State.PREPARED;
            try {
                int vote = resource.prepare(xid);
                if (vote == XAResource.XA_RDONLY) {
                    state = State.ENDED;
                } else if (vote != XAResource.XA_OK) {
                    throw new XAException(vote);
                }
            } catch (XAException e) {
                state = XaErrors.isRollback(e) ? State.IDLE : state; // MariaDB still needs the rollback.
                throw e;
            }
        });
    }

    boolean isPrepared() {
        return state == State.PREPARED;
    }

    /** Throws AbortedException only if the branch has certainly not committed. */
    void commitOnePhase(String txid) {
        try {
            resource.commit(xid, true);
            state = State.ENDED;
        } catch (XAException | RuntimeException e) {
            int code = XaErrors.code(e);
            if (!XaErrors.isHeuristic(e)) {
                rollBackUnprepared();
                boolean refused = XaErrors.isRollback(e) || code == XAException.XAER_PROTO || code == XAException.XAER_INVAL
                        || e.getCause() instanceof SQLException cause && SqlErrors.provesRollback(cause);
                throw refused ? failure("commit", e) : new UnknownOutcomeException(null, e);
            }
            state = State.ENDED;
            if (code == XAException.XA_HEURMIX || code == XAException.XA_HEURHAZ) {
                throw new DamagedException(txid, true, "heuristic-hazard", e); // Recovery records it, and then forgets it.
            }
            XaErrors.quietly(() -> resource.forget(xid)); // The only resource has decided, so there is no damage to record.
            if (code == XAException.XA_HEURRB) {
                throw failure("commit", e);
            }
        }
    }

    /** Carries out the decision for a prepared branch. */
    void finish(XaEnding ending) {
        if (ending.finish(resource, xid, () -> participant.recovery.managers.scanSeparately(resource))) {
            state = State.ENDED;
        }
    }

    /** It never fails, because a branch that is not prepared cannot commit. */
    void rollBackUnprepared() {
        lock.lock();
        try {
            if (state == State.PREPARED || state == State.ENDED) {
                return;
            }
            XaErrors.quietly(() -> end(XAResource.TMFAIL));
            state = State.ENDED;
            if (!XaErrors.quietly(() -> resource.rollback(xid)) && xid.connection != null) {
                xid.connection.revoke(expired.get() ? "its transaction timed out" : "its rollback failed");
                xid.connection.destroy();
            }
        } finally {
            lock.unlock();
        }
    }

    /** Leaves a branch that may still be prepared to recovery. It must be called before a pool takes the connection back. */
    void release() {
        rollBackUnprepared();
        boolean prepared = isPrepared();
        if (prepared && xid.connection != null) {
            xid.connection.revoke("its transaction was left to recovery");
            participant.recovery.closeWhenFinished(xid);
        }
        if (settings != null && !settings.restore() && !prepared) {
            xid.connection.revoke(expired.get() ? "its transaction timed out" : "it would have kept the settings of a block");
            xid.connection.destroy();
        }
        state = State.ENDED;
    }

    /** Frees a database's locks in the background, unless it is prepared. It can be repeated. */
    void expireOnce(Executor executor) {
        if (!expired.getAndSet(true) && participant.kind() == XaParticipant.Kind.DATABASE) {
            executor.execute(() -> XaErrors.quietly(() -> step("roll back", this::expire)));
        }
    }

    private void expire() throws XAException {
        if (state == State.PREPARED || state == State.ENDED) {
            return;
        }
        boolean active = state == State.ACTIVE;
        if (xid.connection != null) {
            xid.connection.revoke("its transaction timed out");
            rollBackUnprepared();
            xid.connection.destroy();
            return;
        }
        rollBackUnprepared();
        if (active) {
            // The application still has the connection. A new branch, which can only roll back, keeps its later work from committing alone.
            xid = ids.get();
            resource.start(xid, XAResource.TMNOFLAGS);
            state = State.ACTIVE;
        }
    }

    private void step(String verb, XaErrors.Call call) {
        lock.lock();
        try {
            call.run();
        } catch (Exception e) {
            throw failure(verb, e);
        } finally {
            lock.unlock();
        }
    }

    AbortedException failure(String verb, Exception error) {
        return new AbortedException(null, Json.members("code", "vote", "participant", participant.name(), "retry", XaErrors.isRetryable(error),
                "detail", "the XA resource could not " + verb + " its branch: " + XaErrors.describe(error)), error);
    }
}

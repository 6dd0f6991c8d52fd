package io.github.decreetx;

import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import javax.transaction.xa.XAResource;

/**
 * The databases and other participants of one transaction in this process.
 *
 * <p>JTA does not say in advance which databases a transaction will use, so each one starts as a local transaction. The commit
 * then takes one of three forms:
 *
 * <ul>
 *   <li>With one database and nothing else, it is a local commit, and decree never hears of it. A serializable participant
 *       is the exception, because decree must validate all of its transactions.
 *   <li>Otherwise, all databases become branches and prepare in parallel, and one :commit call also carries the :begin.
 *   <li>If decree was needed earlier, for a key, a header, an early prepare or a lock timeout, :begin was called then. The
 *       databases became branches at that point, and each later one does when it is first used.
 * </ul>
 *
 * <p>An XA resource counts as a database here. decree cannot reach it, so this process carries out the decision there.
 */
final class Attempt implements DecreeTransaction {
    private enum Phase { RUNNING, PREPARING, COMMITTING, ENDED }

    private final Protocol protocol;
    private final Settings settings;
    private final Executor executor;
    /** The transaction of a test whose connections this one borrows, or null. */
    private final Attempt lender;
    private final long deadline;
    private final Branches branches;
    private final XaBranches xa;
    /** The first error that rules out a commit, whatever the application does. */
    private final AtomicReference<RuntimeException> failure = new AtomicReference<>();
    /** Unlike a failure, this lets the application continue to run statements. */
    private volatile AbortedException requestedAbort;
    private volatile String abortReason = "the application rolled back";
    /** Changes to COMMITTING and ENDED under the monitor, which keeps a timeout from interfering with a commit. */
    private volatile Phase phase = Phase.RUNNING;

    /** Guards the fields below, the protocol and the branches. */
    private final ReentrantLock lock = new ReentrantLock();
    /** Whether the application has prepared a branch early, or has read the header with which another service can. */
    private boolean mayHavePreparedEarly;
    /** decree's report of the abort, once there is one. */
    private Decision aborted;
    /** The listener whose message the transaction handles, or null. */
    private Listener listener;
    /** Set if decree has refused the transaction because a participant is overloaded. */
    private volatile Busy refusal;

    Attempt(Protocol protocol, Settings settings, Executor executor, Attempt lender) {
        this.protocol = protocol;
        this.settings = settings;
        this.executor = executor;
        this.lender = lender;
        deadline = System.nanoTime() + settings.timeout().toNanos();
        xa = new XaBranches(protocol);
        branches = new Branches(protocol, settings, executor, deadline, xa);
    }

    /**
     * Begins the transaction at decree unless it has joined one, and takes a connection from each source in turn. If the key has
     * already committed, it returns that decision instead. If it fails, it has aborted the transaction.
     */
    Decision open(String key, List<ParticipantDataSource> sources) {
        return locked(() -> {
            try {
                return branches.open(key, sources);
            } catch (SQLException | RuntimeException e) {
                throw abortAfter(e, "opening a branch");
            }
        });
    }

    /** Returns the branch for a DataSource, and starts it on first use. */
    Branch branchFor(ParticipantDataSource source) throws SQLException {
        return locked(() -> {
            checkUsable();
            for (Branch branch : connections()) {
                if (branch.source.sharesPoolWith(source)) {
                    return branch;
                }
            }
            Branch branch = lender == null ? new Branch(source) : new Branch(source, lender.branchFor(source));
            return runOrFail(branch, () -> branches.place(branch));
        });
    }

    List<Branch> connections() {
        return branches.connections();
    }

    String separateCommits() {
        return branches.separateCommits();
    }

    /** Changes the read-only mode of a connection that has run no statement, and decides again whether it is a reader. */
    void setReadOnly(Branch branch, boolean readOnly) throws SQLException {
        locked(() -> {
            checkUsable();
            if (branches.canRestart(branch)) {
                return runOrFail(branch, () -> branches.restart(branch, readOnly));
            }
            branch.connection.setReadOnly(readOnly);
            return branch;
        });
    }

    /** Returns the branch if the step has started it. A failure rules out the commit. */
    private Branch runOrFail(Branch branch, Branch.Step step) throws SQLException {
        Optional.ofNullable(step.errorOrNull()).map(this::explain).ifPresent(this::fail);
        checkUsable();
        return branch;
    }

    /** Renames a router's first connection if it and the second one are both participants, unless decree already knows its name. */
    void rename(Branch branch, ParticipantDataSource renamed, String second) {
        locked(() -> {
            branches.rename(branch, renamed, second);
            return null;
        });
    }

    /** Starts or continues a resource's branch. A failure rules out the commit. */
    void enlist(XAResource resource, Supplier<XaParticipant> owner) {
        call(() -> {
            branches.enlist(resource, owner);
            return null;
        }, false);
    }

    /** Makes this the transaction of a message listener, and returns whether its resources can prepare. */
    boolean runFor(Listener receiver) {
        return locked(() -> {
            listener = receiver;
            return xa.canPrepare();
        });
    }

    /** Returns false if the resource is not enlisted. A failure rules out the commit. */
    boolean delist(XAResource resource, int flag) {
        return locked(() -> {
            XaBranch branch = xa.find(resource);
            try {
                return branch != null && branch.end(flag);
            } catch (AbortedException e) {
                fail(e);
                throw e;
            }
        });
    }

    private <T, E extends Exception> T locked(DecreeTransactionManager.Work<T, E> work) throws E {
        lock.lock();
        try {
            return work.run();
        } finally {
            lock.unlock();
        }
    }

    /** Throws unless the application may still run statements. */
    void checkUsable() throws SQLException {
        RuntimeException failed = failure.get();
        if (failed != null) {
            throw new SQLException(failed.getMessage(), "25000", failed);
        }
        if (phase != Phase.RUNNING) {
            throw new SQLException("the transaction of this connection has ended; get a new connection from the DataSource", "25000");
        }
    }

    void fail(RuntimeException error) {
        failure.compareAndSet(null, error);
    }

    boolean failed() {
        return failure() != null;
    }

    RuntimeException failure() {
        return abortRequested() ? requestedAbort : failure.get();
    }

    /** Returns how long to wait before the work runs again, given the number of runs so far. */
    long pauseMs(int runs) {
        return refusal != null ? refusal.pauseMs(runs - 1) : Cluster.backoffMs(runs);
    }

    boolean joined() {
        return protocol.joined();
    }

    boolean allBranchesRolledBack() {
        return protocol.allBranchesRolledBack();
    }

    @Override
    public String txid() {
        return protocol.distributed() ? protocol.txid() : call(protocol::txid, true);
    }

    @Override
    public String header() {
        return call(() -> {
            mayHavePreparedEarly = true;
            return protocol.header();
        }, true);
    }

    @Override
    public void add(String participant, Object payload) {
        call(() -> {
            protocol.add(participant, Json.of(payload));
            return null;
        }, false);
    }

    @Override
    public Object prepare(String participant, Object payload) {
        return call(() -> {
            Json json = Json.of(payload);
            mayHavePreparedEarly = true;
            return protocol.prepare(participant, json);
        }, true);
    }

    @Override
    public void label(String name, Object value) {
        protocol.labels.put(name, value);
    }

    @Override
    public synchronized void abort(String reason) {
        if (phase != Phase.RUNNING) {
            throw new RefusedException("the transaction has ended");
        }
        abortReason = reason != null ? reason : abortReason;
        requestedAbort = new AbortedException(protocol.distributed() ? protocol.txid() : null, "client", abortReason, false, null);
    }

    boolean abortRequested() {
        return requestedAbort != null;
    }

    private <T> T call(Supplier<T> action, boolean needsDecree) {
        return locked(() -> {
            if (failed()) {
                throw failure();
            }
            if (phase != Phase.RUNNING) {
                throw new RefusedException("the transaction has ended");
            }
            try {
                if (needsDecree) {
                    branches.distribute();
                }
                return action.get();
            } catch (SQLException | RuntimeException e) {
                fail(explain(e));
                throw failure();
            }
        });
    }

    /**
     * Commits, or only prepares if the transaction has joined another. Any exception other than UnknownOutcomeException and
     * DamagedException means that the transaction will never commit. The value may be null.
     */
    Result<Object> commit(Json value) {
        lock.lock();
        try {
            phase = Phase.PREPARING;
            expireIfDue();
            if (failed()) {
                throw abortWith(failure());
            }
            boolean local;
            try {
                local = branches.prepare();
                synchronized (this) {
                    if (failed()) {
                        throw failure();
                    }
                    phase = Phase.COMMITTING;
                }
                if (local) {
                    branches.commitLocally();
                } else {
                    connections().forEach(Branch::release); // decree needs none of them, and may keep this thread waiting.
                }
            } catch (UnknownOutcomeException | DamagedException e) {
                throw e;
            } catch (SQLException | RuntimeException e) {
                throw abortAfter(e, "preparing a branch");
            }
            if (local) {
                return protocol.afterLocalCommit(value);
            }
            return protocol.joined() ? new Result<>(protocol.txid(), null, Map.of(), List.of(), false) : decide(value);
        } finally {
            end();
            lock.unlock();
        }
    }

    private Result<Object> decide(Json value) {
        if (listener != null) {
            listener.needsDecree(xa.participants());
        }
        Decision decision;
        try {
            decision = protocol.commit(value, xa.readOnly(), xa.locations());
        } catch (UnknownOutcomeException e) {
            // The rejection of a repeated :commit does not prove that the first one failed, but a confirmed abort does.
            boolean rejected = e.getCause() instanceof RejectedException cause
                    && (Cluster.CONCLUSIVE.contains(cause.reason()) || RejectedException.matches(cause, "TEMPLATE_STALE", "DUPLICATE_BRANCH"));
            aborted = rejected ? protocol.abort("the commit was rejected", "delivery", false) : null;
            if (aborted == null || !aborted.aborted()) {
                throw e;
            }
            throw abortAfter((RejectedException) e.getCause(), null);
        } catch (RuntimeException e) {
            if (RejectedException.matches(e, "SEALED", "TRANSACTION_COMMITTED")) {
                throw new UnknownOutcomeException(protocol.txid(), e);
            }
            throw abortAfter(e, null);
        }
        aborted = decision.aborted() ? decision : null;
        List<String> finished = decision.committed() ? xa.commit(Json.flag(decision.fields(), "hold_messages")) : List.of();
        if (decision.aborted()) {
            xa.rollBackPrepared();
        }
        if (xa.damage() != null) {
            throw xa.damage();
        }
        // This call has decided the transaction, even if a retry has made decree report a replay.
        Result<Object> result = decision.result();
        List<String> owed = result.owed().stream().filter(name -> !finished.contains(name)).toList();
        return new Result<>(result.txid(), result.value(), result.results(), owed, false);
    }

    /** Aborts a transaction that this process cannot have committed, and returns the error that reports it. */
    RuntimeException abortWith(RuntimeException cause) {
        return locked(() -> abortAfter(cause, null));
    }

    /** Returns the reason to record, which names decree's own refusal if that has caused the abort. */
    private String reasonFor(Exception cause) {
        if (requestedAbort != null) {
            return abortReason;
        }
        return switch (failed() ? failure.get() : cause) {
            case AbortedException refused when refused.code().equals("refused") -> "decree refused a call: " + refused.getMessage();
            case Exception busy when Busy.of(busy) != null -> "decree refused a call: " + busy.getMessage();
            case RejectedException rejected -> "decree rejected a call with " + rejected.reason();
            case null, default -> abortReason;
        };
    }

    /** The step names what the library was doing with a database, or is null. */
    private RuntimeException abortAfter(Exception cause, String step) {
        // The error's message is not sent, because it can contain the application's data.
        String reason = step == null ? reasonFor(cause) : step + " failed with " + cause.getClass().getSimpleName();
        boolean mayBePrepared = connections().stream().anyMatch(Branch::mayBePrepared);
        if (listener != null && (isOutage(cause) || isOutage(failure.get()))) {
            listener.onOutage(xa.participants());
        }
        rollBack(reason, cause instanceof UnavailableException);
        // The calling service can still commit a joined branch that may be prepared.
        if (aborted != null ? aborted.committed() : protocol.joined() && mayBePrepared) {
            return new UnknownOutcomeException(protocol.txid(), cause);
        }
        if (xa.damage() != null) {
            return xa.damage();
        }
        if (aborted != null && aborted.damaged()) {
            return aborted.error(cause);
        }
        if (cause instanceof SQLException && failed()) {
            return failure(); // A timeout has closed the connection.
        }
        // After an abort by decree, the library's statements report only a closed connection or a used branch.
        if (cause instanceof SQLException && aborted != null && !String.valueOf(aborted.reason().get("detail")).contains(reason)) {
            return aborted.error(cause);
        }
        return explain(cause);
    }

    /** An XA participant that is not registered yet counts too. An abort that names a participant is not decree's outage. */
    private boolean isOutage(Exception error) {
        return error instanceof UnavailableException || error instanceof RejectedException && !xa.canPrepare()
                || error instanceof AbortedException abort && "unavailable".equals(abort.code()) && abort.participant() == null;
    }

    private void rollBack(String reason, boolean brief) {
        synchronized (this) {
            phase = phase == Phase.RUNNING ? Phase.PREPARING : phase; // Refuse late statements, but keep the timeout.
        }
        // This comes first, because decree's delivery would wait for the locks.
        for (Branch branch : connections()) {
            branch.rollback();
            branch.release();
        }
        if (listener != null) {
            xa.rollBackUnpreparedDatabases();
            listener.holdMessage();
        }
        xa.rollBackUnprepared();
        if (protocol.distributed() && (aborted == null || !Json.flag(Json.object(aborted.fields().get("result")), "delivered"))) {
            Decision latest = protocol.abort(reason, "delivery", brief);
            aborted = latest != null ? latest : aborted;
        }
        if (aborted == null || aborted.aborted()) {
            xa.rollBackPrepared();
        }
        // decree rolls back only the branches of a :begin that it has accepted.
        if (!protocol.joined() && (aborted == null || aborted.aborted() && !protocol.begun())) {
            connections().forEach(Branch::discard);
        }
        end();
    }

    /** Turns an error of the library's own work into the one that the application gets. */
    private RuntimeException explain(Exception error) {
        Busy busy = Busy.of(error);
        if (busy != null) {
            refusal = busy;
            return new AbortedException(protocol.txid(),
                    Json.members("code", "refused", "participant", busy.participant(), "detail", error.getMessage(), "retry", true), error);
        }
        if (RejectedException.matches(error, "UNKNOWN_PARTICIPANT") && connections().stream().anyMatch(branch -> branch.source.state.routed)) {
            return new RejectedException("UNKNOWN_PARTICIPANT", error.getMessage() + "; a router's database commits together with another "
                    + "only if it is registered as a participant with the name of its lookup key", protocol.txid());
        }
        if (RejectedException.matches(error, "TEMPLATE_STALE")) {
            protocol.dropTemplate();
            return new AbortedException(protocol.txid(), "refused", error.getMessage(), true, null);
        }
        if (RejectedException.matches(error, "TRANSACTION_ABORTED", "SEALED")) {
            // The error does not say why. Delivery of the abort could wait for the locks that this process still holds.
            aborted = aborted != null ? aborted : protocol.abort("the transaction was already aborted", "decision", false);
            if (RejectedException.matches(error, "SEALED") && (aborted == null || !aborted.aborted())) {
                return (RejectedException) error;
            }
            Map<String, Object> reason = new HashMap<>(Map.of("code", "unknown", "detail", error.getMessage()));
            reason.putAll(aborted == null ? Map.of() : aborted.reason());
            reason.putIfAbsent("values", ((RejectedException) error).values); // A joined service does not get them from :abort.
            return new AbortedException(protocol.txid(), reason, null);
        }
        return error instanceof RuntimeException unchecked ? unchecked : new AbortedException(protocol.distributed() ? protocol.txid() : null,
                "database", String.valueOf(error.getMessage()), SqlErrors.isRetryable(error), error);
    }

    /** Returns an error to report instead of a retryable one if the work must not run again, and otherwise null. */
    AbortedException withholdRerun(Throwable error) {
        return locked(() -> {
            Map<String, Object> reason = aborted != null ? aborted.reason()
                    : Map.of("code", "client", "detail", "decree did not confirm the abort", "no_rerun", mayHavePreparedEarly);
            return Json.flag(reason, "no_rerun") && SqlErrors.isRetryable(error) ? new AbortedException(protocol.txid(), reason, error) : null;
        });
    }

    /** Frees the locks of a transaction that has timed out, without waiting for the application. It does not block. */
    synchronized void expireIfDue() {
        if (System.nanoTime() - deadline >= 0 && (phase == Phase.RUNNING || phase == Phase.PREPARING)) {
            String detail = "it timed out after " + settings.timeout().toMillis() + " ms";
            fail(new AbortedException(protocol.distributed() ? protocol.txid() : null, "timeout", detail, true, null));
            connections().forEach(branch -> branch.killOnce(executor));
            xa.expire(executor);
        }
    }

    private void end() {
        synchronized (this) {
            phase = Phase.ENDED;
        }
        connections().forEach(Branch::release);
        xa.release();
        protocol.end();
    }
}

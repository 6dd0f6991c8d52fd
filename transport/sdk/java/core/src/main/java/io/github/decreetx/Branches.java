package io.github.decreetx;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import java.util.function.IntFunction;
import java.util.function.Supplier;
import java.util.stream.Stream;
import javax.transaction.xa.XAResource;

/**
 * Starts and prepares the branches of one transaction, and chooses between a local commit and one through decree. Only
 * {@link #connections} may be called without the lock of its Attempt, which also handles every error.
 */
final class Branches {
    private final Protocol protocol;
    private final Settings settings;
    private final Executor executor;
    private final long deadline;
    private final XaBranches xa;
    private final List<Branch> branches = new CopyOnWriteArrayList<>();
    /** The connections that are not expected to prepare, such as read-only ones. One that has written becomes a branch at the commit. */
    private final List<Branch> readers = new CopyOnWriteArrayList<>();
    private final Set<String> participants = new HashSet<>();

    Branches(Protocol protocol, Settings settings, Executor executor, long deadline, XaBranches xa) {
        this.protocol = protocol;
        this.settings = settings;
        this.executor = executor;
        this.deadline = deadline;
        this.xa = xa;
    }

    /** Returns the decision of an earlier transaction with the key, or null once the branches have begun. */
    Decision open(String key, List<ParticipantDataSource> sources) throws SQLException {
        List<String> names = sources.stream().map(source -> source.name).toList();
        participants.addAll(names);
        Protocol.Opening opening = protocol.joined()
                ? new Protocol.Opening(names.stream().map(protocol::enlistDatabase).toList(), null)
                : protocol.begin(key, names, remaining(), false);
        if (opening.replay() == null) {
            for (ParticipantDataSource source : sources) {
                branches.add(new Branch(source.currentTarget()));
            }
            beginBranches(opening.branches());
        }
        return opening.replay();
    }

    List<Branch> connections() {
        return readers.isEmpty() ? branches : Stream.concat(branches.stream(), readers.stream()).toList();
    }

    /** A MySQL branch has its position in its XA ID, so only the last branch can start again. */
    boolean canRestart(Branch branch) {
        return readers.contains(branch) || !protocol.begun() && branches.indexOf(branch) == branches.size() - 1;
    }

    void restart(Branch branch, boolean readOnly) throws SQLException {
        branch.reset(readOnly);
        if (!readers.remove(branch)) {
            branches.remove(branch);
            participants.remove(branch.source.name);
        }
        place(branch);
    }

    void rename(Branch branch, ParticipantDataSource renamed, String second) {
        if (!isRegistered(second) || !isRegistered(renamed.name)) {
            return;
        }
        if (readers.contains(branch)) {
            branch.source = renamed;
        } else if (!protocol.begun()) {
            participants.remove(branch.source.name);
            branch.source = renamed;
            claim(renamed.name);
        }
    }

    private boolean isRegistered(String participant) {
        return protocol.isSerializable(participant) != null;
    }

    private boolean isNameTaken(Branch reader) {
        return !reader.source.declared && participants.contains(reader.source.name);
    }

    void enlist(XAResource resource, Supplier<XaParticipant> owner) {
        XaBranch known = xa.find(resource);
        if (known != null) {
            known.restart();
            return;
        }
        XaParticipant participant = owner.get();
        if (!xa.names().contains(participant.name())) {
            claim(participant.name());
        }
        xa.start(participant, resource, settings);
    }

    void place(Branch branch) throws SQLException {
        readers.add(branch);
        if (isNameTaken(branch) || branch.startsAsReader(protocol::isSerializable)) {
            branch.startPlain(settings.isolation());
        } else {
            promote(branch);
        }
    }

    private void promote(Branch reader) throws SQLException {
        if (isNameTaken(reader)) {
            throw new RefusedException("a transaction wrote to a second database, and both would be the participant \"" + reader.source.name
                    + "\"; make each pool a participant instead of their router");
        }
        branches.add(reader);
        readers.remove(reader);
        if (reader.canPrepare()) {
            start(reader);
        }
    }

    private void start(Branch branch) throws SQLException {
        claim(branch.source.name);
        if (protocol.begun()) {
            branch.begin(protocol.enlistDatabase(branch.source.name));
        } else if (branches.size() > 1 && settings.lockTimeout() != null) {
            distribute();
        } else {
            branch.startLocal(branch.postgres ? null : protocol.xid(names()));
        }
    }

    /** Begins the transaction at decree now instead of at the commit. */
    void distribute() throws SQLException {
        if (protocol.testMode()) {
            protocol.begin(null, List.of(), remaining(), false);
        } else if (!protocol.begun()) {
            branches.forEach(Branch::checkCanPrepare);
            List<BranchSql> sql = protocol.begin(null, names(), remaining(), !branches.isEmpty()).branches();
            beginBranches(sql);
        }
    }

    private void beginBranches(List<BranchSql> sql) throws SQLException {
        inParallel(i -> () -> branches.get(i).begin(sql.get(i)));
    }

    private void claim(String participant) {
        if (!participants.add(participant)) {
            throw new RejectedException("DUPLICATE_BRANCH",
                    "participant \"" + participant + "\" already has a branch on another connection or resource", protocol.txid());
        }
    }

    /** Does everything that comes before the decision, and returns true if {@link #commitLocally} can make it without decree. */
    boolean prepare() throws SQLException {
        protocol.beforeCommit();
        boolean hasAddedBranches = protocol.hasAddedBranches();
        List<Branch> writers = new ArrayList<>();
        for (Branch reader : readers) {
            if (reader.hasWritten()) {
                writers.add(reader);
            }
        }
        boolean alone = !hasAddedBranches && !protocol.begun() && branches.size() + writers.size() + xa.size() == 1;
        for (Branch writer : writers) { // One that stays a reader commits separately, which the application has accepted.
            if (alone || !writer.isOptional() || writer.canPrepare() && isRegistered(writer.source.name) && !isNameTaken(writer)) {
                promote(writer);
            }
        }
        boolean local = !hasAddedBranches && (protocol.testMode() || canCommitLocally());
        if (!local) {
            xa.writeMarkers();
            xa.checkEngines();
        }
        xa.endWork();
        if (!local) {
            prepareBranches();
        } else if (branches.size() + xa.size() > 1) {
            xa.prepare();
        }
        for (Branch reader : readers) {
            reader.endReader();
        }
        return local;
    }

    /** Says which unregistered pools have committed writes before the decision, or returns null. It needs no lock. */
    String separateCommits() {
        List<String> pools = connections().stream().filter(branch -> branch.committedSeparately != null)
                .map(branch -> "its writes to \"" + branch.source.name + (branch.committedSeparately ? "\" have" : "\" may have")).toList();
        return pools.isEmpty() ? null : String.join(" and ", pools) + " already committed separately, so do not repeat the transaction";
    }

    /** Commits the only resource. In test mode there can be several, which commit in turn. */
    void commitLocally() throws SQLException {
        if (branches.isEmpty() && xa.size() == 1) {
            xa.commitOnePhase();
            return;
        }
        for (Branch branch : branches) {
            try {
                branch.commitLocal();
            } catch (SQLException | UnknownOutcomeException e) {
                xa.rollBackPrepared();
                if (branch == branches.get(0)) {
                    throw e;
                }
                branches.forEach(Branch::rollback);
                throw new DamagedException(null, true, "heuristic-hazard", e);
            }
        }
        xa.commit(false);
        if (xa.damage() != null) {
            throw xa.damage();
        }
    }

    private boolean canCommitLocally() throws SQLException {
        if (protocol.begun() || branches.size() + xa.size() > 1) {
            return false;
        }
        if (branches.isEmpty() || !branches.get(0).postgres) {
            return true;
        }
        Boolean serializable = protocol.isSerializable(branches.get(0).source.name);
        // While the setting is unknown, only a connection at this level can belong to an application that relies on it.
        return serializable != null ? !serializable : branches.get(0).connection.getTransactionIsolation() != Connection.TRANSACTION_SERIALIZABLE;
    }

    private void prepareBranches() throws SQLException {
        branches.forEach(Branch::checkCanPrepare);
        xa.checkCanPrepare();
        List<String> all = Stream.concat(names().stream(), xa.names().stream()).toList();
        List<BranchSql> sql = protocol.begun() ? null : protocol.beginAtCommit(all, remaining());
        xa.announce(sql == null ? null : sql.subList(branches.size(), all.size()));
        xa.prepare();
        try {
            inParallel(i -> () -> branches.get(i).prepare(sql == null ? null : sql.get(i)));
        } catch (SQLException | RuntimeException e) {
            protocol.dropTemplate();
            throw e;
        }
    }

    private List<String> names() {
        return branches.stream().map(branch -> branch.source.name).toList();
    }

    private Duration remaining() {
        return Duration.ofNanos(deadline - System.nanoTime());
    }

    /**
     * Runs a step for each branch, and waits for all of them, so that no statement is still running during a rollback. Branches
     * that may have to wait for a pooler take turns, because they would otherwise get its connections in any order.
     */
    private void inParallel(IntFunction<Branch.Step> steps) throws SQLException {
        List<CompletableFuture<Exception>> errors = new ArrayList<>();
        CompletableFuture<Exception> turn = CompletableFuture.completedFuture(null);
        for (int i = 0; i < branches.size(); i++) {
            Branch.Step step = steps.apply(i);
            Executor where = i == branches.size() - 1 ? Runnable::run : executor;
            if (branches.get(i).mayWaitForPooler()) {
                turn = turn.thenApplyAsync(error -> error != null ? error : step.errorOrNull(), where);
                errors.add(turn);
            } else {
                errors.add(CompletableFuture.supplyAsync(step::errorOrNull, where));
            }
        }
        List<Exception> results = errors.stream().map(CompletableFuture::join).toList();
        for (int i = 0; i < results.size(); i++) {
            if (results.get(i) instanceof SQLException e) {
                String message = "the database of \"" + branches.get(i).source.name + "\" reported: " + e.getMessage();
                throw new SQLException(message, e.getSQLState(), e.getErrorCode(), e);
            } else if (results.get(i) != null) {
                throw (RuntimeException) results.get(i);
            }
        }
    }
}

package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import javax.transaction.xa.XAResource;

/**
 * The XA resources of one transaction. Each has its own XID, because many drivers cannot join a branch from a second connection. decree has
 * one branch for all XIDs of a participant. Only {@link #expire} may be called without the lock of the Attempt.
 */
final class XaBranches {
    private final Protocol protocol;
    private final List<XaBranch> branches = new CopyOnWriteArrayList<>();
    private final Map<XaParticipant, BranchId.Namespace> participants = new LinkedHashMap<>();
    /** The participants for which decree may expect an acknowledgement that has not been queued yet. */
    private final List<XaParticipant> owing = new ArrayList<>();
    /** Where recovery must look for the branch of each participant, by its name. */
    private final Map<String, Set<String>> locations = new HashMap<>();
    private final AtomicInteger sequence = new AtomicInteger();
    private DamagedException damage;
    private long deadline; // of the transaction, as a value of System.nanoTime

    XaBranches(Protocol protocol) {
        this.protocol = protocol;
    }

    int size() {
        return branches.size();
    }

    List<String> names() {
        return participants.keySet().stream().map(XaParticipant::name).toList();
    }

    Set<XaParticipant> participants() {
        return participants.keySet();
    }

    /** Returns a resource's branch, or null. */
    XaBranch find(XAResource resource) {
        return branches.stream().filter(branch -> NamedResource.unwrap(branch.resource) == NamedResource.unwrap(resource)).findAny().orElse(null);
    }

    void start(XaParticipant participant, XAResource resource, Settings settings) {
        if (protocol.joined()) {
            throw new RefusedException("a joined block cannot use the XA resource \"" + participant.name()
                    + "\", because the block ends before the decision; use the resource in the service that starts the transaction");
        }
        BranchId.Namespace namespace = participants.computeIfAbsent(participant, XaParticipant::namespace);
        String txid = protocol.chooseTxid();
        // A transaction that has not begun at decree may stay local, and must not pay for the client's default lock timeout.
        boolean hasSettings = participant.kind() == XaParticipant.Kind.DATABASE && protocol.begun()
                && (settings.isolation() != null || settings.lockTimeout() != null);
        var branch = new XaBranch(participant, resource, () -> namespace.create(txid, sequence.incrementAndGet()),
                hasSettings ? new XaSettings(settings.isolation(), settings.lockTimeout()) : null);
        deadline = System.nanoTime() + settings.timeout().toNanos();
        branch.start(settings.timeout());
        branches.add(branch);
        try {
            participant.recovery.markers.engines.start(branch);
        } catch (SQLException e) {
            throw branch.failure("start", e);
        }
    }

    /** It must precede {@link #endWork} if the branches will prepare. */
    void writeMarkers() {
        participants.forEach((participant, namespace) -> {
            List<XaBranch> own = branches.stream().filter(branch -> branch.participant == participant).toList();
            try {
                if (namespace.cluster() != null && participant.recovery.markers.write(own, namespace.cluster(), protocol.txid())) {
                    locationsOf(participant).add(XaMarkers.LOCATION);
                }
            } catch (SQLException e) {
                throw own.get(0).failure("write the marker row of", e);
            }
        });
    }

    /** It must follow {@link #writeMarkers}, which lists the tables of a database that is used for the first time. */
    void checkEngines() {
        for (XaBranch branch : branches) {
            try {
                branch.participant.recovery.markers.engines.check(branch);
            } catch (SQLException e) {
                throw branch.failure("check", e);
            }
        }
    }

    private Set<String> locationsOf(XaParticipant participant) {
        return locations.computeIfAbsent(participant.name(), name -> new TreeSet<>());
    }

    /** Returns the locations for the votes, by participant. */
    Map<String, List<String>> locations() {
        return locations.entrySet().stream().filter(entry -> !entry.getValue().isEmpty())
                .collect(Collectors.toMap(Map.Entry::getKey, entry -> List.copyOf(entry.getValue())));
    }

    void endWork() {
        branches.forEach(branch -> branch.end(XAResource.TMSUCCESS));
    }

    boolean canPrepare() {
        return participants.values().stream().allMatch(namespace -> namespace.cluster() != null);
    }

    /** Throws if an XID names no cluster, because recovery would never find its branch. */
    void checkCanPrepare() {
        participants.forEach((participant, namespace) -> {
            if (namespace.cluster() == null) {
                RejectedException rejection = participant.client.rejection();
                throw rejection != null ? new RejectedException(rejection.reason(), rejection.getMessage(), null) : startedTooEarly(participant);
            }
        });
    }

    /** Makes sure that decree will have a branch for each participant. The template has their parts of :begin, or is null after a :begin. */
    void announce(List<BranchSql> template) {
        owing.addAll(participants.keySet());
        for (int i = 0; i < owing.size(); i++) {
            XaParticipant participant = owing.get(i);
            participant.client.running.addUntil(protocol.txid(), deadline);
            String cluster = template == null ? protocol.enlistXa(participant.name()) : template.get(i).xid();
            if (!participants.get(participant).cluster().equals(cluster)) {
                protocol.dropTemplate();
                participant.client.identify(); // This throws if the participant now has another driver.
                throw startedTooEarly(participant);
            }
        }
    }

    private static AbortedException startedTooEarly(XaParticipant participant) {
        return new AbortedException(null, "unavailable", "it started in the XA resource \"" + participant.name() + "\" before this process had "
                + "reached the decree cluster, so it could not include another resource; run it again", true, null);
    }

    void prepare() {
        for (XaBranch branch : branches) {
            branch.prepare();
            if (branch.isPrepared()) {
                // With a second location, decree knows that finishing one part does not finish the branch.
                Set<String> known = locationsOf(branch.participant);
                known.addAll(branch.participant.recovery.managers.locationsOf(branch.resource, known.isEmpty() ? "unknown" : "unknown-2"));
            }
        }
    }

    /** Returns the participants that have nothing to commit. */
    List<String> readOnly() {
        return participants.keySet().stream().filter(participant -> prepared(participant).isEmpty()).map(XaParticipant::name).toList();
    }

    void commitOnePhase() {
        branches.get(0).commitOnePhase(protocol.txid());
    }

    /** Commits the databases and then the messages, and returns the participants that have committed. Recovery finishes the others. */
    List<String> commit(boolean holdMessages) {
        List<String> committed = new ArrayList<>();
        boolean hold = holdMessages;
        for (XaParticipant participant : participants.keySet().stream().sorted(Comparator.comparing(XaParticipant::kind)).toList()) {
            boolean database = participant.kind() == XaParticipant.Kind.DATABASE;
            if (prepared(participant).isEmpty() || (database || !hold) && finish(participant, true)) {
                committed.add(participant.name());
            } else {
                hold |= database;
            }
        }
        return committed;
    }

    void rollBackUnpreparedDatabases() {
        branches.stream().filter(branch -> branch.participant.kind() == XaParticipant.Kind.DATABASE).forEach(XaBranch::rollBackUnprepared);
    }

    void rollBackUnprepared() {
        branches.forEach(XaBranch::rollBackUnprepared);
    }

    /** It must be called only if the transaction can never commit. */
    void rollBackPrepared() {
        participants.keySet().forEach(participant -> finish(participant, false));
    }

    /** Returns whether the participant has carried out the decision. */
    private boolean finish(XaParticipant participant, boolean commit) {
        var ending = new XaEnding(participants.get(participant).cluster(), protocol.txid(), commit, false);
        List<XaBranch> prepared = prepared(participant);
        if (prepared.isEmpty()) {
            ending.add(XaEnding.Outcome.ROLLED_BACK);
        }
        // An interrupt must not keep a driver from carrying out the decision.
        boolean interrupted = Thread.interrupted();
        // After a crash before this line, another instance finishes the branches. After a crash between it and the acknowledgement,
        // only a marker row proves a commit. Without one, the registration says whether that is damage (R9).
        prepared.forEach(branch -> branch.finish(ending));
        ending.searched.addAll(locationsOf(participant));
        if (ending.searched.contains(XaMarkers.LOCATION)) {
            ending.consult(participant.recovery.markers);
        }
        boolean failed = ending.outcome() == XaEnding.Outcome.FAILED;
        boolean damaged = false;
        if (!owing.remove(participant)) {
            damaged = ending.mayBeDamage() || failed && commit; // Test mode has no recovery.
        } else if (ending.mayBeDamage() || ending.needsForget()) {
            damaged = participant.client.acknowledgeNow(ending);
        } else {
            participant.client.acknowledgeLater(ending);
        }
        if (failed) {
            XaErrors.LOG.log(Level.WARNING, "A branch at \"" + participant.name() + "\" is left to recovery: " + ending.toJson());
        }
        if (interrupted) {
            Thread.currentThread().interrupt();
        }
        damage = damage == null && damaged ? ending.damage() : damage;
        return !failed && !damaged;
    }

    /** Returns the first ending against the decision, or null. */
    DamagedException damage() {
        return damage;
    }

    void expire(Executor executor) {
        branches.forEach(branch -> branch.expireOnce(executor));
    }

    /** Leaves the branches that are still prepared to recovery. It can be repeated. */
    void release() {
        branches.forEach(XaBranch::release);
        owing.forEach(participant -> participant.client.running.remove(protocol.txid()));
        owing.clear();
    }

    private List<XaBranch> prepared(XaParticipant participant) {
        return branches.stream().filter(branch -> branch.participant == participant && branch.isPrepared()).toList();
    }
}

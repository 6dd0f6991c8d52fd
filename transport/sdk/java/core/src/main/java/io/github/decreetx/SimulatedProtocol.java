package io.github.decreetx;

import java.time.Duration;
import java.util.List;

/**
 * The protocol of test mode, whose calls go to a {@link Simulation}. No transaction counts as begun, so its databases never become
 * branches. They commit locally, after the stubs have voted and before the simulation records the commit.
 */
final class SimulatedProtocol extends Protocol {
    private final SimulatedCluster cluster;
    private final Duration timeout;
    /** It is null while a real transaction would not need decree. */
    private volatile SimulatedTransaction transaction;
    /** It is false in a joined block whose caller is in the same simulation. Without a caller, a joined block decides for itself. */
    private boolean decides = true;

    SimulatedProtocol(Cluster cluster, Templates templates, Settings settings) {
        super(cluster, templates, settings);
        this.cluster = cluster.simulation.cluster;
        timeout = settings.timeout();
    }

    @Override
    boolean begun() {
        return false;
    }

    @Override
    boolean distributed() {
        return transaction != null;
    }

    @Override
    String header() {
        return txid() + ".secret-of-a-simulation";
    }

    @Override
    void join(String header) {
        super.join(header);
        transaction = cluster.find(txid());
        decides = transaction == null;
    }

    @Override
    String xid(List<String> participants) {
        return "'" + chooseTxid() + "','local" + (participants.size() - 1) + "'";
    }

    @Override
    Boolean isSerializable(String participant) {
        return false;
    }

    @Override
    Opening begin(String key, List<String> participants, Duration limit, boolean holdsLocks) {
        if (transaction == null) {
            SimulatedTransaction found = cluster.begin(chooseTxid(), key, null, limit);
            if (found.decision().committed()) {
                return new Opening(List.of(), found.replay());
            }
            transaction = found;
        }
        return new Opening(List.of(), null);
    }

    private SimulatedTransaction opened() {
        begin(null, List.of(), timeout, false);
        return transaction;
    }

    @Override
    void add(String participant, Json payload) {
        opened().add(participant, payload);
    }

    @Override
    Object prepare(String participant, Json payload) {
        return opened().prepare(participant, payload);
    }

    @Override
    void beforeCommit() {
        if (transaction != null && decides) {
            transaction.vote();
        }
    }

    @Override
    Result<Object> afterLocalCommit(Json value) {
        return transaction != null && decides ? transaction.commit(value).result() : super.afterLocalCommit(value);
    }

    @Override
    Decision abort(String reason, String wait, boolean brief) {
        return transaction.abort(reason);
    }

    @Override
    void end() {
        if (transaction != null && decides) {
            transaction.abort("its local commit failed");
        }
    }
}

package io.github.decreetx;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/** The added branches and the decision of one transaction in a {@link Simulation}. It is safe for concurrent use. Stubs run without its lock. */
final class SimulatedTransaction {
    final String txid;
    /** It is completed under the monitor. */
    final CompletableFuture<Decision> decided = new CompletableFuture<>();
    /** The payloads of a one-shot transaction, or null. */
    final Object content;

    private final Simulation simulation;
    // The monitor guards the fields below.
    private final List<Simulation.Entry> branches = new ArrayList<>();
    /** The branches whose stubs run at the commit. */
    private final List<Simulation.Entry> unprepared = new ArrayList<>();
    private final Map<String, Object> results = new LinkedHashMap<>();

    SimulatedTransaction(Simulation simulation, String txid, Object content) {
        this.simulation = simulation;
        this.txid = txid;
        this.content = content;
    }

    /** The result is neither a commit nor an abort while the transaction is open. */
    Decision decision() {
        return decided.getNow(new Decision(Map.of("txid", txid)));
    }

    /** Returns whether another attempt with the key may run. A submission that was aborted permanently is replayed instead. */
    boolean freesKey() {
        Decision decision = decision();
        return decision.aborted() && (content == null || Json.flag(decision.reason(), "retry"));
    }

    Decision replay() {
        Map<String, Object> fields = new HashMap<>(decision().fields());
        fields.put("replayed", true);
        return new Decision(fields);
    }

    synchronized void add(String participant, Object payload) {
        unprepared.add(record(participant, payload));
    }

    Object prepare(String participant, Object payload) {
        if (!simulation.stubs.containsKey(participant)) {
            throw new RefusedException("prepare has no result for participant \"" + participant + "\", because test mode does not call decree; "
                    + "provide one with decree.simulation().stub(\"" + participant + "\", payload -> ...)");
        }
        return runStub(record(participant, payload));
    }

    private synchronized Simulation.Entry record(String participant, Object payload) {
        checkUndecided();
        var branch = new Simulation.Entry(participant, payload);
        branches.add(branch);
        simulation.added.add(branch);
        return branch;
    }

    /** Runs the stubs of the added branches, and throws AbortedException unless the transaction can commit. */
    void vote() {
        List<Simulation.Entry> waiting;
        synchronized (this) {
            checkUndecided();
            waiting = List.copyOf(unprepared);
        }
        waiting.forEach(this::runStub);
    }

    private Object runStub(Simulation.Entry branch) {
        Function<Object, ?> stub = simulation.stubs.get(branch.participant());
        if (stub == null) {
            return null;
        }
        try {
            Object result = Json.copy(stub.apply(Json.copy(branch.payload())));
            synchronized (this) {
                results.put(branch.participant(), result);
            }
            return result;
        } catch (AbortedException no) {
            throw abort(Json.members("code", no.code(), "participant", branch.participant(), "detail", no.detail, "retry", no.retry(),
                    "values", no.values())).error(null);
        }
    }

    /** Returns the decision, which is an abort if one came first. The value may be null. */
    synchronized Decision commit(Json value) {
        if (!decided.isDone()) {
            simulation.committed.addAll(branches);
            decided.complete(new Decision(Json.members("txid", txid, "outcome", "committed", "value", Json.copy(value), "results", results)));
        }
        return decision();
    }

    /** Returns the decision, which is a commit if one came first. */
    Decision abort(String detail) {
        return abort(Json.members("code", "client", "detail", detail));
    }

    synchronized Decision abort(Map<String, Object> reason) {
        decided.complete(new Decision(Map.of("txid", txid, "outcome", "aborted", "reason", reason)));
        return decision();
    }

    private void checkUndecided() {
        if (decided.isDone()) {
            throw decision().aborted() ? decision().error(null) : new RejectedException("SEALED", "the transaction has committed", txid);
        }
    }
}

package io.github.decreetx;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Function;

/**
 * Stands in for the cluster and its participants in {@link Decree.Builder#testMode test mode}. It has a test's stubs, and records the
 * branches of add, prepare and submit. It knows no registrations, so it accepts every participant and payload. It is safe for concurrent use.
 */
public final class Simulation {
    final SimulatedCluster cluster = new SimulatedCluster(this);
    final Map<String, Function<Object, ?>> stubs = new ConcurrentHashMap<>();
    final List<Entry> added = new CopyOnWriteArrayList<>();
    final List<Entry> committed = new CopyOnWriteArrayList<>();

    /** One branch. The payload is kept in its {@link Json JSON form}, so an entry with a record equals one with the same map. */
    public record Entry(String participant, Object payload) {
        public Entry {
            Objects.requireNonNull(participant);
            payload = Json.copy(payload);
        }
    }

    Simulation() {}

    /**
     * Sets a participant's behavior. The function gets the JSON form of a payload, and returns the result or throws {@link #decline}.
     * It runs at once for prepare, and otherwise at the commit. A participant without a stub accepts everything but prepare.
     */
    @SuppressWarnings("unchecked") // The test knows the form of its own payloads.
    public <P> Simulation stub(String participant, Function<P, ?> function) {
        stubs.put(participant, (Function<Object, ?>) function);
        return this;
    }

    /** Returns the exception with which a stub rejects its branch permanently, such as for a declined card. */
    public static AbortedException decline(String detail) {
        return decline(detail, Map.of());
    }

    /** Returns a rejection that gives the application these {@link AbortedException#values values}. */
    public static AbortedException decline(String detail, Map<String, ?> values) {
        return new AbortedException(null, Map.of("code", "vote", "detail", detail, "values", Json.copy(values)), null);
    }

    /** Returns the exception with which a stub fails for now, so that another attempt can succeed. */
    public static AbortedException unavailable(String detail) {
        return new AbortedException(null, "unavailable", detail, true, null);
    }

    /** Returns every branch in the order of the calls, whether its transaction has committed, has aborted or is still open. */
    public List<Entry> added() {
        return List.copyOf(added);
    }

    /** Returns the branches of the transactions that have committed, in order. */
    public List<Entry> committed() {
        return List.copyOf(committed);
    }

    /** Forgets the stubs, the branches and the idempotency keys. */
    public void reset() {
        stubs.clear();
        added.clear();
        committed.clear();
        cluster.forgetKeys();
    }
}

package io.github.decreetx;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/** Caches the statements with which a transaction prepares before decree has heard of it. It is safe for concurrent use. */
final class Templates {
    /** There is one template for each order in which transactions use databases. A full cache is emptied. */
    private static final int MAX_TEMPLATES = 256;
    private static final long ELECTION_PAUSE_MS = 100;
    private static final long LOOKUP_PAUSE_MS = 1000;
    /** A router can have thousands of pools that are never registered, so decree is asked about those less and less often. */
    private static final long MAX_LOOKUP_PAUSE_MS = 60_000;

    private final Cluster cluster;
    private final Executor executor;
    private final Map<List<String>, Template> templates = new ConcurrentHashMap<>();
    /** The XA ID of each MySQL participant as a first branch. It outlives its template, because it rarely changes. */
    private final Map<String, String> firstXids = new ConcurrentHashMap<>();
    /** Whether each participant was serializable in the latest template that had it. */
    private final Map<String, Boolean> serializable = new ConcurrentHashMap<>();
    /** Each of these completes when the first request about a participant has ended or has taken too long. */
    private final Map<String, CompletableFuture<Void>> lookups = new ConcurrentHashMap<>();
    private volatile boolean closed;

    record Template(String id, List<BranchSql> branches) {
        static Template parse(List<String> participants, Map<String, Object> response) {
            Map<String, Object> template = Json.object(response.get("template"));
            if (template.isEmpty()) {
                throw new RefusedException("only a PostgreSQL or MySQL participant can have a DataSource; check the driver of "
                        + String.join(" and ", participants));
            }
            return new Template(Json.text(template, "id"), Json.list(template.get("branches")).stream().map(BranchSql::parse).toList());
        }

        List<BranchSql> fill(String txid) {
            return branches.stream().map(branch -> "xa".equals(branch.dialect()) ? branch : branch.fill(txid)).toList();
        }
    }

    Templates(Cluster cluster, Executor executor) {
        this.cluster = cluster;
        this.executor = executor;
    }

    /**
     * Returns a template, and throws UnavailableException soon in an outage. The caller holds connections and locks, which
     * transactions that do not need decree would otherwise have to wait for.
     */
    Template get(List<String> participants) {
        Template known = templates.get(participants);
        if (known != null && !cluster.isDown()) {
            return known;
        }
        long start = System.nanoTime();
        while (true) {
            try {
                return fetch(participants);
            } catch (UnavailableException e) {
                if (cluster.isDown() || cluster.isOutage(start) || !Cluster.pause(ELECTION_PAUSE_MS)) {
                    throw e;
                }
            }
        }
    }

    /** Asks each node at most once. */
    Template fetch(List<String> participants) {
        var call = new Cluster.Call(Cluster.TRANSACTIONS + ":begin", Map.of("external", participants, "template_only", true));
        call.brief = true;
        Template template = Template.parse(participants, cluster.send(call));
        if (templates.size() >= MAX_TEMPLATES) {
            templates.clear();
        }
        templates.put(participants, template);
        remember(participants, template);
        return template;
    }

    void remember(List<String> participants, Template template) {
        if (!participants.isEmpty() && template.branches().get(0).xid() != null && !"xa".equals(template.branches().get(0).dialect())) {
            firstXids.put(participants.get(0), template.branches().get(0).xid());
        }
        for (int i = 0; i < participants.size(); i++) {
            serializable.put(participants.get(i), template.branches().get(i).serializable());
        }
    }

    void drop(List<String> participants) {
        templates.remove(participants);
    }

    /** Returns the XA ID for a transaction that starts in this MySQL participant, or null if decree has not supplied it yet. */
    String firstXid(String participant) {
        return learn(firstXids, participant);
    }

    /** Returns whether a participant is registered as serializable, or null if decree has not said so yet. */
    Boolean isSerializable(String participant) {
        return learn(serializable, participant);
    }

    /** A local transaction must work while decree is down, so only the first request of the process is awaited, and only briefly. */
    private <T> T learn(Map<String, T> known, String participant) {
        if (!known.containsKey(participant)) {
            lookups.computeIfAbsent(participant, name -> lookUp(name, 0)
                    .completeOnTimeout(null, cluster.briefTimeout.toMillis(), TimeUnit.MILLISECONDS)).join();
        }
        return known.get(participant);
    }

    /** Makes one request, and keeps trying in the background if it fails, until the client is closed. */
    private CompletableFuture<Void> lookUp(String participant, long pauseMs) {
        return CompletableFuture.runAsync(() -> {
            try {
                fetch(List.of(participant));
            } catch (DecreeException | IllegalArgumentException e) {
                if (!closed) {
                    long longer = e instanceof RejectedException ? pauseMs : 0;
                    lookUp(participant, Math.min(LOOKUP_PAUSE_MS + longer, MAX_LOOKUP_PAUSE_MS));
                }
            }
        }, CompletableFuture.delayedExecutor(pauseMs, TimeUnit.MILLISECONDS, executor));
    }

    void close() {
        closed = true;
    }
}

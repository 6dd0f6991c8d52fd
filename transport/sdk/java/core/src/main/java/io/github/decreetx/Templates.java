package io.github.decreetx;

import java.time.Duration;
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
    private static final long LOOKUP_PAUSE_NANOS = Duration.ofSeconds(1).toNanos();

    private final Cluster cluster;
    private final Executor executor;
    private final Map<List<String>, Template> templates = new ConcurrentHashMap<>();
    /** The XA ID of each MySQL participant as a first branch. It outlives its template, because it rarely changes. */
    private final Map<String, String> firstXids = new ConcurrentHashMap<>();
    private final Map<String, Lookup> lookups = new ConcurrentHashMap<>();

    record Template(String id, List<BranchSql> branches) {
        static Template parse(List<String> participants, Map<String, Object> response) {
            Map<String, Object> template = Json.object(response.get("template"));
            if (template.isEmpty()) {
                throw new RefusedException("a DataSource needs a PostgreSQL or MySQL participant, but not all of " + participants + " are");
            }
            return new Template(Json.text(template, "id"), Json.list(template.get("branches")).stream().map(BranchSql::parse).toList());
        }

        List<BranchSql> fill(String txid) {
            return branches.stream().map(branch -> branch.fill(txid)).toList();
        }
    }

    /** A background request for a template. Transactions wait only for the first one. */
    private record Lookup(CompletableFuture<?> running, long startedAt, CompletableFuture<?> first) {}

    Templates(Cluster cluster, Executor executor) {
        this.cluster = cluster;
        this.executor = executor;
    }

    Template get(List<String> participants) {
        Template known = templates.get(participants);
        return known != null ? known : fetch(participants, false);
    }

    Template fetch(List<String> participants, boolean brief) {
        var call = new Cluster.Call(Cluster.TRANSACTIONS + ":begin", Map.of("external", participants, "template_only", true));
        call.brief = brief;
        Template template;
        try {
            template = Template.parse(participants, cluster.send(call));
        } catch (RejectedException e) {
            if (e.getMessage().contains("template_only")) {
                throw new RejectedException("UNIMPLEMENTED", "this cluster is too old for the Java library; upgrade all of its nodes", null);
            }
            throw e;
        }
        if (templates.size() >= MAX_TEMPLATES) {
            templates.clear();
        }
        templates.put(participants, template);
        remember(participants, template);
        return template;
    }

    void remember(List<String> participants, Template template) {
        if (!participants.isEmpty() && template.branches().get(0).xid() != null) {
            firstXids.put(participants.get(0), template.branches().get(0).xid());
        }
    }

    void drop(List<String> participants) {
        templates.remove(participants);
    }

    /**
     * Returns the XA ID for a transaction that starts in this MySQL participant, or null if decree has not supplied it yet.
     * Such a transaction must work while decree is down, so only the first request of the process is awaited, and only briefly.
     */
    String firstXid(String participant) {
        if (!firstXids.containsKey(participant)) {
            lookups.compute(participant, this::renew).first().join();
        }
        return firstXids.get(participant);
    }

    private Lookup renew(String participant, Lookup last) {
        if (last != null && (!last.running().isDone() || System.nanoTime() - last.startedAt() < LOOKUP_PAUSE_NANOS)) {
            return last;
        }
        CompletableFuture<?> running = CompletableFuture.runAsync(() -> fetch(List.of(participant), true), executor);
        return new Lookup(running, System.nanoTime(), last != null ? last.first()
                : running.exceptionally(error -> null).completeOnTimeout(null, Cluster.BRIEF_TIMEOUT.toMillis(), TimeUnit.MILLISECONDS));
    }
}

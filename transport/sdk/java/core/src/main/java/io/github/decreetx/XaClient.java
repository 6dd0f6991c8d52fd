package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** Makes the calls to decree for one XA participant, and sends its acknowledgements in batches. It is safe for concurrent use. */
final class XaClient {
    /** The server's limit for each list in a request. */
    private static final int MAX_LIST = 1000;
    /** Keeps a full batch of errors below the server's limit for a request. */
    private static final int MAX_DETAIL = 300;
    /** The queue grows only while decree accepts commits but no acknowledgements. */
    private static final int MAX_QUEUED = 100_000;
    /** A crash within this time after a commit loses its acknowledgement (R9), and a shorter time would cost more calls. */
    private static final long BATCH_MS = 20;
    private static final long RETRY_MS = 250;

    /** The transactions that this process is preparing, finishing or acknowledging. decree does not give them to recovery. */
    final XaClaims running = new XaClaims();

    private final Cluster cluster;
    private final Executor executor;
    private final String name;
    private final boolean messages;
    private final Queue<XaEnding> queue = new LinkedBlockingQueue<>(MAX_QUEUED); // Only flush removes elements.
    private final AtomicBoolean flushScheduled = new AtomicBoolean();
    private volatile BranchId.Namespace namespace;
    private volatile RejectedException rejection;
    private volatile Recovery recovery = new Recovery(null, false, 0, List.of());
    private volatile boolean closed;

    /** The settings in decree's latest response to a report. The cluster is null before the first one. */
    record Recovery(String cluster, boolean requiresMarkers, long horizonMillis, List<String> accepted) {}

    XaClient(Cluster cluster, Executor executor, String name, boolean messages) {
        this.cluster = cluster;
        this.executor = executor;
        this.name = name;
        this.messages = messages;
        namespace = new BranchId.Namespace(null, name);
    }

    BranchId.Namespace namespace() {
        return namespace;
    }

    Recovery recovery() {
        return recovery;
    }

    boolean isClosed() {
        return closed;
    }

    /** Returns the error with which decree has rejected the latest report, or null. */
    RejectedException rejection() {
        return rejection;
    }

    /** Checks the registration and asks for the cluster's ID. */
    void identify() {
        report(null, List.of(), null);
    }

    /** Reports a scan for the XIDs of this cluster, or the scan's error, and returns decree's response. */
    Map<String, Object> report(String clusterId, Collection<String> prepared, String error) {
        Map<String, Object> response;
        try {
            response = send("recover", true, Json.members("cluster", clusterId, "messages", messages,
                    "prepared", prepared.stream().limit(MAX_LIST).toList(), "running", running.list(MAX_LIST),
                    "error", error == null ? null : shorten(error)));
        } catch (RejectedException e) {
            RejectedException explained = !RejectedException.matches(e, "UNKNOWN_PARTICIPANT") ? e
                    : new RejectedException(e.reason(), "the XA resource \"" + name + "\" is not registered with decree; add \"" + name
                            + ": {driver: xa}\" to a file, and run \"decree participant apply -f FILE\"", null);
            rejection = explained;
            throw explained;
        }
        rejection = null;
        String actual = Json.text(response, "cluster");
        String horizon = Json.text(response, "horizon");
        boolean markers = !messages && (Json.flag(response, "require_markers") || Json.flag(response, "create_markers"));
        recovery = new Recovery(actual, markers, horizon == null ? 0 : Instant.parse(horizon).toEpochMilli(), Json.texts(response.get("accept")));
        if (actual != null && !actual.equals(namespace.cluster())) {
            namespace = new BranchId.Namespace(actual, name);
        }
        return response;
    }

    /** Acknowledges in the background, until decree has responded. */
    void acknowledgeLater(XaEnding ending) {
        running.add(ending.txid);
        if (!queue.offer(ending)) {
            running.remove(ending.txid);
            logLost(ending);
        } else if (closed) {
            close();
        } else {
            scheduleFlush(BATCH_MS);
        }
    }

    /** Waits until decree has recorded an ending, and then lets the resource forget it. It returns whether the ending is damage. */
    boolean acknowledgeNow(XaEnding ending) {
        Map<String, Object> receipt;
        try {
            receipt = Json.object(Json.list(acknowledge(List.of(ending), false).get("branches")).get(0));
        } catch (RuntimeException e) {
            acknowledgeLater(ending);
            return ending.mayBeDamage();
        }
        if (Json.flag(receipt, "recorded")) {
            ending.forget();
        }
        running.remove(ending.txid);
        // Only decree knows whether another instance has finished a missing branch.
        return ending.outcome() == XaEnding.Outcome.MISSING ? Json.flag(receipt, "damaged") : ending.mayBeDamage();
    }

    private void scheduleFlush(long delayMs) {
        if (!flushScheduled.getAndSet(true)) {
            CompletableFuture.delayedExecutor(delayMs, TimeUnit.MILLISECONDS, executor).execute(() -> {
                boolean sent = flush(true);
                flushScheduled.set(false);
                if (!queue.isEmpty() && !closed) {
                    scheduleFlush(sent ? BATCH_MS : RETRY_MS);
                }
            });
        }
    }

    /** Sends one batch, and returns false if it has to be sent again. */
    private synchronized boolean flush(boolean brief) {
        XaEnding first = queue.peek();
        if (first == null) {
            return true;
        }
        List<XaEnding> batch = queue.stream().limit(MAX_LIST).takeWhile(ending -> ending.cluster.equals(first.cluster)).toList();
        try {
            acknowledge(batch, brief);
        } catch (RuntimeException e) {
            if (!RejectedException.matches(e, "INVALID_REQUEST", "UNKNOWN_PARTICIPANT")) {
                return false;
            }
            batch.forEach(this::logLost); // The cluster or the participant has been replaced.
        }
        batch.forEach(ending -> running.remove(queue.remove().txid));
        return true;
    }

    private Map<String, Object> acknowledge(List<XaEnding> batch, boolean brief) {
        return send("acknowledge", brief, Json.members("cluster", batch.get(0).cluster, "branches", batch.stream().map(XaEnding::toJson).toList()));
    }

    private Map<String, Object> send(String verb, boolean brief, Map<String, Object> request) {
        var call = new Cluster.Call("/v1/xa/" + URLEncoder.encode(name, StandardCharsets.UTF_8) + ":" + verb, request);
        call.brief = brief;
        return cluster.send(call);
    }

    private void logLost(XaEnding ending) {
        XaErrors.LOG.log(Level.WARNING, "decree was not told how a branch at \"" + name + "\" ended, and may report damage: " + ending.toJson());
    }

    static String shorten(String detail) {
        return detail.length() <= MAX_DETAIL ? detail : detail.substring(0, detail.offsetByCodePoints(MAX_DETAIL, -1));
    }

    /** Sends the remaining acknowledgements. It waits for an election only if one of them is more than a rollback. */
    synchronized void close() {
        closed = true;
        while (!queue.isEmpty()) {
            if (!flush(queue.stream().allMatch(ending -> ending.outcome() == XaEnding.Outcome.ROLLED_BACK && !ending.mayBeDamage()))) {
                queue.forEach(this::logLost);
                queue.clear();
            }
        }
    }
}

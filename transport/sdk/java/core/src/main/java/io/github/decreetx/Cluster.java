package io.github.decreetx;

import java.io.IOException;
import java.math.BigDecimal;
import java.net.ConnectException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** Sends requests to a cluster over kept-alive connections, and moves to the next node when one fails. */
final class Cluster {
    static final String TRANSACTIONS = "/v1/transactions";
    /** These rejections of a submission also settle what happened to an earlier attempt whose response was lost. */
    static final Set<String> CONCLUSIVE =
            Set.of("TRANSACTION_ABORTED", "KEY_REUSED", "UNKNOWN_PARTICIPANT", "INVALID_REQUEST", "PAYLOAD_TOO_LARGE");

    /** Failures that last this long are an outage and not an election. */
    private static final Duration OUTAGE = Duration.ofSeconds(5);
    /** For this long after an overload, transactions ask decree before they prepare. It spans several of the longest pauses. */
    private static final Duration BUSY_MEMORY = Duration.ofSeconds(10);
    /** These reasons prove that a temporary failure happened before the request ran. */
    private static final Set<String> NOT_RUN = Set.of("NOT_LEADER", "BUSY", "KEY_IN_PROGRESS");
    private static final Set<Integer> TEMPORARY_STATUS = Set.of(200, 408, 429, 499);

    /** How long a brief call waits for one node. */
    final Duration briefTimeout;
    /** It is null except in test mode, where there are no nodes and {@link #send} is refused. */
    final Simulation simulation;
    final Supplier<Map<String, String>> defaultLabels;

    private final Endpoints endpoints;
    private final Http http;
    private final String token;
    private final Path tokenFile;
    private final Duration patience;
    private final Duration requestTimeout;
    /** When the current series of failed requests began, or null if the last request was served. */
    private volatile Long failingSince;
    /** When a participant was last reported as overloaded, or null. */
    private volatile Long overloadedAt;

    /** One request, which must be safe to repeat. It is a GET if it has no body. */
    static final class Call {
        final String path;
        final String body;
        String txid;
        String callId;
        boolean append;
        /** Set if the request can commit. After a lost response, only these rejections end the doubt. */
        Set<String> conclusive;
        /** Time that a healthy node may work on the request, in addition to the client's limits. */
        Duration work = Duration.ZERO;
        /** Whether to try each node only once, for at most briefTimeout. */
        boolean brief;
        /** Whether its transaction's branches may have started. It is then not repeated for an overloaded participant. */
        boolean holdsLocks;

        Call(String path, Map<String, Object> body) {
            this.path = path;
            this.body = body == null ? null : Json.of(body).toString();
        }
    }

    /** The outcome of a request to one node, which has either a body or an error. */
    private record Reply(Map<String, Object> body, RejectedException error, boolean temporary, boolean mayHaveRun, long retryAfterMs,
            boolean badCertificate) {}

    Cluster(Decree.Builder options) {
        defaultLabels = options.defaultLabels;
        token = options.token;
        tokenFile = options.tokenFile;
        patience = options.patience;
        requestTimeout = options.requestTimeout;
        briefTimeout = requestTimeout.dividedBy(2);
        boolean hasPem = options.ca != null || options.cert != null || options.key != null;
        simulation = options.testMode ? new Simulation() : null;
        if (simulation != null) {
            endpoints = null;
            http = null;
            return;
        }
        endpoints = new Endpoints(options.endpoints, hasPem || options.sslContext != null || token != null || tokenFile != null);
        http = new Http(options, hasPem, endpoints.usesTls());
        authorization(); // A missing file is reported now.
    }

    /**
     * Repeats a call until a node answers it or the client's patience ends. An interrupt does not end the call, because only
     * decree's answer shows the outcome. The thread's interrupt status is set again afterwards.
     */
    Map<String, Object> send(Call call) {
        if (simulation != null) {
            throw new RefusedException("this call needs a decree cluster, which test mode does not use; turn test mode off, and run \"decree dev\"");
        }
        String authorization = authorization();
        long deadline = System.nanoTime() + (call.brief ? briefTimeout.multipliedBy(endpoints.size()) : patience.plus(call.work)).toNanos();
        long limitMs = (call.brief ? briefTimeout : requestTimeout.plus(call.work)).toMillis();
        String txid = call.txid;
        boolean inDoubt = false;
        long minTimeoutMs = 1;
        boolean interrupted = false;
        try {
            for (int attempt = 0; ; attempt++) {
                interrupted |= Thread.interrupted();
                String node = endpoints.current();
                long sentAt = System.nanoTime();
                Reply reply = exchange(node, call, authorization, Math.max(minTimeoutMs, Math.min(limitMs, millisUntil(deadline))));
                RejectedException error = reply.error();
                boolean served = !reply.temporary() || error.reason().equals("KEY_IN_PROGRESS");
                Busy busy = Busy.of(error);
                boolean overloaded = busy != null && busy.participant() != null;
                failingSince = served || overloaded ? null : Objects.requireNonNullElseGet(failingSince, System::nanoTime);
                if (error == null) {
                    return reply.body();
                }
                txid = error.txid() != null ? error.txid() : txid;
                inDoubt |= reply.mayHaveRun();
                interrupted |= Thread.interrupted();
                if (overloaded) {
                    overloadedAt = System.nanoTime();
                    if (call.holdsLocks && !(call.conclusive != null && inDoubt)) {
                        throw error;
                    }
                } else if (busy != null) {
                    endpoints.moveOn(node); // The limit may be this node's own.
                } else if (reply.temporary()) {
                    endpoints.onFailure(node);
                }
                long pauseMs = busy != null ? busyPauseMs(busy, attempt, sentAt, deadline)
                        : call.brief ? 0 : Math.max(backoffMs(attempt), reply.retryAfterMs());
                if (reply.badCertificate()) {
                    // The last attempt gets time for its rejection, because one that the deadline interrupts would have an unknown outcome.
                    minTimeoutMs = Math.max(1, Math.min(briefTimeout.toMillis(), patience.toMillis() / 2));
                }
                if (!reply.temporary() || pauseMs >= millisUntil(deadline) || call.brief && attempt + 1 >= endpoints.size()) {
                    if (call.conclusive != null && inDoubt && !call.conclusive.contains(error.reason())) {
                        throw new UnknownOutcomeException(txid, error);
                    }
                    throw served ? error : new UnavailableException(txid, endpoints.size(), error.getMessage(), busy != null);
                }
                pause(pauseMs);
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** Leaves the next attempt time for its response, because one that the deadline interrupts would have an unknown outcome. */
    private long busyPauseMs(Busy busy, int attempt, long sentAt, long deadline) {
        long longest = millisUntil(deadline - (System.nanoTime() - sentAt)) - Math.min(patience.toMillis() / 10, 1000);
        return longest > busy.delayMs() ? Math.min(busy.pauseMs(attempt), longest) : Long.MAX_VALUE;
    }

    boolean recentlyOverloaded() {
        Long at = overloadedAt;
        return at != null && System.nanoTime() - at < BUSY_MEMORY.toNanos();
    }

    /** Returns whether no request has been served for longer than an election takes. */
    boolean isDown() {
        Long since = failingSince;
        return since != null && isOutage(since);
    }

    boolean isOutage(long failingSinceNanos) {
        return System.nanoTime() - failingSinceNanos > Math.min(OUTAGE.toNanos(), patience.toNanos());
    }

    private String authorization() {
        try {
            String value = (token != null || tokenFile == null ? Objects.toString(token, "") : Files.readString(tokenFile)).strip();
            if (!value.matches("[!-~]*")) {
                throw new IllegalArgumentException("the decree token must be one word of printable ASCII");
            }
            return value.isEmpty() ? null : "Bearer " + value;
        } catch (IOException e) {
            throw new IllegalArgumentException("cannot read the decree token file: " + e, e);
        }
    }

    private Reply exchange(String node, Call call, String authorization, long timeoutMs) {
        Map<String, String> headers = new HashMap<>();
        if (authorization != null) {
            headers.put("Authorization", authorization);
        }
        if (call.callId != null) {
            headers.put("Decree-Call-Id", call.callId);
            headers.put("Decree-Append", String.valueOf(call.append));
        }
        if (call.path.endsWith(":commit")) {
            // The node then responds with what it knows before this client stops waiting. The header has at most eight digits.
            headers.put("Grpc-Timeout", Math.min(timeoutMs * 9 / 10 + 1, 99_999_999) + "m");
        }
        try {
            HttpConnection.Response response = http.send(node, call.path, headers, call.body, timeoutMs);
            if (response.header("Decree-Follower") != null) {
                endpoints.moveOn(node);
            }
            return interpret(response);
        } catch (IOException e) {
            String rejection = Http.certificateRejection(e);
            boolean unsent = e instanceof Http.NotSentException;
            Throwable cause = unsent ? e.getCause() : e;
            String why = rejection != null ? rejection : cause instanceof ConnectException ? "no connection" : cause.toString();
            var error = new RejectedException("UNAVAILABLE", node + ": " + why, null);
            return new Reply(null, error, true, !unsent && rejection == null, 0, rejection != null);
        }
    }

    private static Reply interpret(HttpConnection.Response response) {
        int status = response.status();
        String text = response.body();
        Map<String, Object> body;
        try {
            body = Json.object(Json.parse(text));
        } catch (IllegalArgumentException e) {
            body = Map.of(); // The response comes from a proxy, and only its status is meaningful.
        }
        if (status == 200 && !body.isEmpty()) {
            return new Reply(body, null, false, true, 0, false);
        }
        String reason = status == 501 ? "UNIMPLEMENTED" : Objects.requireNonNullElse(Json.text(body, "reason"), "HTTP_" + status);
        String message = Objects.requireNonNullElse(Json.text(body, "message"),
                "unexpected HTTP " + status + " response: " + text.substring(0, Math.min(200, text.length())));
        boolean temporary = status >= 500 && status != 501 || TEMPORARY_STATUS.contains(status) || reason.equals("KEY_IN_PROGRESS");
        // After a restore, the cluster cannot determine whether a lost transaction had committed.
        boolean mayHaveRun = temporary && !NOT_RUN.contains(reason) || reason.equals("TXID_LOST") || reason.equals("KEYS_LOST");
        long retryAfter = Optional.ofNullable(response.header("Retry-After")).filter(s -> s.matches("\\d{1,6}")).map(Long::valueOf).orElse(0L);
        Busy busy = reason.equals("BUSY") ? Busy.parse(body, retryAfter * 1000) : null;
        var error = new RejectedException(reason, message, Json.text(body, "txid"), Json.object(body.get("values")), busy);
        return new Reply(null, error, temporary, mayHaveRun, retryAfter * 1000, false);
    }

    private static long millisUntil(long deadline) {
        return TimeUnit.NANOSECONDS.toMillis(deadline - System.nanoTime());
    }

    /** Returns a random pause that doubles from 20 ms to one second, which is about one election. */
    static long backoffMs(int attempt) {
        long longest = Math.min(1000, 20L << Math.min(attempt, 6));
        return ThreadLocalRandom.current().nextLong(longest / 2, longest + 1);
    }

    /** Sleeps, and returns false with the interrupt status set if the thread is interrupted. */
    static boolean pause(long millis) {
        try {
            Thread.sleep(millis);
            return true;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    /** Formats a duration for a request. */
    static String seconds(Duration duration) {
        return duration == null ? null : BigDecimal.valueOf(Math.max(1, duration.toMillis()), 3).toPlainString() + "s";
    }
}

package io.github.decreetx;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import javax.net.ssl.SSLContext;
import javax.sql.DataSource;

/** A client for one decree cluster, with its transaction manager. Create one for the whole process; it is safe for concurrent use. */
public final class Decree implements AutoCloseable {
    private static final Duration ONE_SHOT_TIMEOUT = Duration.ofSeconds(15);
    private static final int SUBMIT_ATTEMPTS = 3;
    /** A transaction's locks are freed at most this long after its timeout. */
    private static final long TIMEOUT_CHECK_MS = 200;
    /** Listeners of temporary destinations could otherwise fill the memory. */
    private static final int MAX_LISTENERS = 10_000;

    final Block.Scope scope;

    private final Cluster cluster;
    private final Templates templates;
    private final DecreeTransactionManager manager;
    private final Executor workers;
    private final ScheduledExecutorService timer;
    private final Map<String, ParticipantDataSource> sources = new ConcurrentHashMap<>();
    private final Map<String, Listener> listeners = new ConcurrentHashMap<>();

    private Decree(Builder options) {
        ThreadFactory threads = task -> {
            Thread thread = new Thread(task, "decree");
            thread.setDaemon(true);
            return thread;
        };
        workers = Executors.newCachedThreadPool(threads); // Its threads end when they have been idle for a minute.
        scope = options.scope;
        cluster = new Cluster(options);
        templates = new Templates(cluster, workers);
        manager = new DecreeTransactionManager(cluster, templates, workers, new Settings(options.timeout, options.lockTimeout, null));
        timer = Executors.newSingleThreadScheduledExecutor(threads);
        timer.scheduleWithFixedDelay(manager::expireTransactions, TIMEOUT_CHECK_MS, TIMEOUT_CHECK_MS, TimeUnit.MILLISECONDS);
    }

    /** Returns a builder whose defaults come from the DECREE_ environment variables. */
    public static Builder builder() {
        return new Builder();
    }

    /** Returns the TransactionManager, which is also the UserTransaction and the TransactionSynchronizationRegistry. */
    public DecreeTransactionManager transactionManager() {
        return manager;
    }

    /** Wraps an ordinary pool for the database that is registered under this name. Each participant can have one pool. */
    public ParticipantDataSource dataSource(String participant, DataSource pool) {
        var source = new ParticipantDataSource(Objects.requireNonNull(participant), Objects.requireNonNull(pool), manager);
        if (sources.putIfAbsent(participant, source) != null) {
            throw new IllegalArgumentException("participant \"" + participant + "\" already has a DataSource");
        }
        return source;
    }

    /**
     * Lets transactions enlist the XAResources of the participant that is registered under this name with the driver xa. Until the client
     * is closed, it also finishes the branches that any instance has left there, on a connection from the connector. It does not block.
     */
    public XaParticipant xaParticipant(String name, XaParticipant.Kind kind, XaParticipant.Connector recovery) {
        var participant = new XaParticipant(Objects.requireNonNull(name), Objects.requireNonNull(kind),
                Objects.requireNonNull(recovery, "an XA resource needs a connection for recovery"), cluster, workers);
        manager.checkNotClosed();
        if (sources.containsKey(name) || manager.xaParticipants.putIfAbsent(name, participant) != null) {
            throw new IllegalArgumentException("participant \"" + name + "\" already has a DataSource or an XA resource");
        }
        participant.start(cluster, workers);
        return participant;
    }

    ParticipantDataSource registered(String participant) {
        ParticipantDataSource source = sources.get(participant);
        if (source == null) {
            throw new IllegalArgumentException("participant \"" + participant + "\" has no DataSource; these have: " + sources.keySet());
        }
        return source;
    }

    /** Returns the thread's transaction. Throws IllegalStateException if it has none. */
    public DecreeTransaction current() {
        return manager.required().attempt;
    }

    /**
     * Runs the call with which a message listener receives the message of the thread's transaction. While decree is unavailable and the
     * listener's transactions need it, this waits briefly and returns null instead, so that rollbacks do not send good messages to the
     * dead-letter queue. All threads of a listener must pass the same destination.
     */
    public <T> T receiveForListener(String destination, Callable<T> receive) throws Exception {
        if (listeners.size() >= MAX_LISTENERS) {
            listeners.clear();
        }
        Listener listener = listeners.computeIfAbsent(destination, key -> new Listener(key, cluster));
        return listener.receive(manager.required().attempt.runFor(listener), receive);
    }

    /** Returns the stubs and the records of test mode. Throws IllegalStateException outside that mode. */
    public Simulation simulation() {
        if (!isTestMode()) {
            throw new IllegalStateException("this client uses a real cluster; set decree.test-mode=true, or call testMode(true) on its builder");
        }
        return cluster.simulation;
    }

    boolean isTestMode() {
        return cluster.simulation != null;
    }

    /** Returns whether the thread has a transaction that it would also have in production. */
    boolean isInApplicationTransaction() {
        return manager.current() != null && !(isTestMode() && scope.flushIfTestTransaction());
    }

    /** Returns a new block, which runs a function with an idempotency key, with retries, or in another service's transaction. */
    public Block block() {
        return new Block(this);
    }

    /**
     * Checks that the leader answers this client and knows the participant of every DataSource and XA resource. It tries each node once, for at
     * most half of the request timeout. Throws UnavailableException if none can serve it, and another DecreeException for a wrong setting.
     */
    public void check() {
        if (isTestMode()) {
            return;
        }
        List<String> unknown = new ArrayList<>();
        manager.xaParticipants.values().forEach(participant -> collectUnknown(unknown, participant::check));
        if (sources.isEmpty()) {
            templates.fetch(List.of());
        }
        sources.keySet().forEach(participant -> collectUnknown(unknown, () -> templates.fetch(List.of(participant))));
        if (!unknown.isEmpty()) {
            throw new RejectedException("UNKNOWN_PARTICIPANT", String.join("; ", unknown), null);
        }
    }

    /** An application can start before a participant is registered, so that error must not hide one of another participant. */
    private static void collectUnknown(List<String> messages, Runnable check) {
        try {
            check.run();
        } catch (RejectedException e) {
            if (!RejectedException.matches(e, "UNKNOWN_PARTICIPANT")) {
                throw e;
            }
            messages.add(e.getMessage());
        }
    }

    /** Runs a one-shot transaction with a random key, which covers only the retries of this call. */
    public Result<Object> submit(Map<String, ?> payloads) {
        return submit(UUID.randomUUID().toString(), payloads);
    }

    /** Runs a one-shot transaction with a timeout of 15 seconds. */
    public Result<Object> submit(String key, Map<String, ?> payloads) {
        return submit(key, payloads, ONE_SHOT_TIMEOUT);
    }

    /** Runs a one-shot transaction with a timeout of 15 seconds and with {@link DecreeTransaction#label labels}. */
    public Result<Object> submit(String key, Map<String, ?> payloads, Map<String, ?> labels) {
        return submit(key, payloads, labels, ONE_SHOT_TIMEOUT);
    }

    /** Runs a one-shot transaction that has only the default labels. */
    public Result<Object> submit(String key, Map<String, ?> payloads, Duration timeout) {
        return submit(key, payloads, Map.of(), timeout);
    }

    /**
     * Runs a one-shot transaction, given a payload for each participant. It is refused if the thread has a transaction. It makes three
     * attempts if it aborts for a temporary reason, and throws unless it commits without damage.
     */
    public Result<Object> submit(String key, Map<String, ?> payloads, Map<String, ?> labels, Duration timeout) {
        if (isInApplicationTransaction()) {
            throw manager.refuse("submit would commit even if the thread's transaction rolls back; add its branches with decree.current().add"
                    + RefusedException.ESCAPE);
        }
        Labels all = new Labels(cluster.defaultLabels);
        labels.forEach(all::put);
        Cluster.Call call = oneShot(Cluster.TRANSACTIONS, checkKey(key), payloads, all.unsent(), timeout);
        call.conclusive = Cluster.CONCLUSIVE;
        for (int attempt = 1; ; attempt++) {
            Decision decision = isTestMode() ? cluster.simulation.cluster.submit(key, payloads, timeout) : new Decision(cluster.send(call));
            boolean again = Json.flag(decision.reason(), "retry") && !decision.damaged() && attempt < SUBMIT_ATTEMPTS;
            if (!again || !Cluster.pause(Cluster.backoffMs(attempt))) {
                return decision.result();
            }
        }
    }

    /** Runs a consistent read with a timeout of 15 seconds. */
    public ReadResult read(Map<String, ?> payloads) {
        return read(payloads, ONE_SHOT_TIMEOUT);
    }

    /** Runs a payload of queries for each SQL participant, in snapshots that agree with each other. */
    public ReadResult read(Map<String, ?> payloads, Duration timeout) {
        Map<String, Object> response = cluster.send(oneShot("/v1/reads", null, payloads, null, timeout));
        return new ReadResult((Long) response.get("position"), Json.object(response.get("results")), Json.texts(response.get("damaged")));
    }

    private static Cluster.Call oneShot(String path, String key, Map<String, ?> payloads, Map<String, String> labels, Duration timeout) {
        var branches = payloads.entrySet().stream().map(e -> Map.of("participant", e.getKey(), "json", Json.of(e.getValue()))).toList();
        var call = new Cluster.Call(path,
                Json.members("key", key, "branches", branches, "labels", labels, "timeout", Cluster.seconds(Settings.check("timeout", timeout))));
        call.work = timeout;
        return call;
    }

    /**
     * Aborts the request with this key, even if it has not reached the cluster yet. If this returns, nothing has committed with the
     * key, and nothing will. If the key has committed, it throws RejectedException with the reason TRANSACTION_COMMITTED.
     */
    public void abortKey(String key, String reason) {
        Decision decision = askAboutKey(":abort", checkKey(key), reason);
        if (!decision.aborted() || decision.damaged()) {
            throw decision.error(null);
        }
    }

    /** Returns the outcome of the request with this key. If nothing has committed or is in progress, it aborts the key first. */
    public KeyOutcome inquireKey(String key) {
        Decision decision = askAboutKey(":inquire", checkKey(key), null);
        if (decision.committed() || decision.damaged()) {
            return new KeyOutcome("committed", decision.result(), Map.of());
        }
        return new KeyOutcome(decision.aborted() ? "aborted" : "undecided", null, Json.object(decision.reason().get("values")));
    }

    private Decision askAboutKey(String verb, String key, String reason) {
        if (isTestMode()) {
            return cluster.simulation.cluster.settleKey(key, reason, verb.equals(":inquire"));
        }
        try {
            return new Decision(cluster.send(new Cluster.Call(Cluster.TRANSACTIONS + verb, Json.members("key", key, "reason", reason))));
        } catch (UnavailableException | RejectedException e) {
            boolean unknown = e instanceof UnavailableException || RejectedException.matches(e, "KEYS_LOST", "TXID_LOST");
            throw unknown ? new UnknownOutcomeException(null, e) : e;
        }
    }

    static String checkKey(String key) {
        if (key == null || key.isEmpty()) {
            throw new IllegalArgumentException("the idempotency key is missing; it must have 1 to 255 printable ASCII characters");
        }
        return key;
    }

    /**
     * Refuses new transactions, stops timeouts and XA recovery, and waits until decree knows which XA branches have committed. Open
     * transactions can still end. It does not close the pools.
     */
    @Override
    public void close() {
        manager.close();
        templates.close();
        timer.shutdown();
    }

    /** The settings of a client. {@link #build} reports an invalid one as IllegalArgumentException, and does not connect. */
    public static final class Builder {
        List<String> endpoints = List.of(Objects.toString(variable("ENDPOINTS"), "").split(","));
        String token = variable("TOKEN");
        Path tokenFile = variable("TOKEN_FILE") == null ? null : Path.of(variable("TOKEN_FILE"));
        String ca = variable("CA");
        String cert = variable("CERT");
        String key = variable("KEY");
        SSLContext sslContext;
        Duration patience = Duration.ofSeconds(30);
        Duration requestTimeout = Duration.ofSeconds(10);
        Duration timeout = Duration.ofSeconds(60);
        Duration lockTimeout;
        boolean testMode;
        Supplier<Map<String, String>> defaultLabels = Map::of;
        Block.Scope scope = new Block.Scope() {
            @Override
            public <T, E extends Exception> T run(Block.Work<T, E> work, DecreeTransaction tx) throws E {
                return work.run(tx);
            }
        };

        private Builder() {}

        private static String variable(String name) {
            String value = System.getenv("DECREE_" + name);
            return value == null || value.isEmpty() ? null : value;
        }

        /** Sets the nodes, each as a URL or as HOST:PORT. */
        public Builder endpoints(List<String> value) {
            endpoints = List.copyOf(value);
            return this;
        }

        /** Sets a bearer token, which requires TLS. */
        public Builder token(String value) {
            token = value;
            return this;
        }

        /** Sets a file with the token. It is read for every call, so that it can be rotated. */
        public Builder tokenFile(Path value) {
            token = null;
            tokenFile = value;
            return this;
        }

        /** Sets the cluster's authority, as PEM text or the path of a PEM file. It replaces Java's own authorities. */
        public Builder ca(String value) {
            ca = value;
            return this;
        }

        /** Sets the client certificate, as PEM text or the path of a PEM file. */
        public Builder cert(String value) {
            cert = value;
            return this;
        }

        /** Sets the private key of the client certificate, as PEM text or the path of a PEM file. */
        public Builder key(String value) {
            key = value;
            return this;
        }

        /** Sets a TLS context to use instead of ca, cert and key. */
        public Builder sslContext(SSLContext value) {
            sslContext = value;
            return this;
        }

        /** Sets how long a call is retried on all nodes. The default is 30 seconds. */
        public Builder patience(Duration value) {
            patience = Settings.check("patience", value);
            return this;
        }

        /** Sets how long a call waits for one node before it moves to the next. The default is 10 seconds. */
        public Builder requestTimeout(Duration value) {
            requestTimeout = Settings.check("requestTimeout", value);
            return this;
        }

        /** Sets the timeout of a transaction that has none of its own. The default is 60 seconds. */
        public Builder timeout(Duration value) {
            timeout = Settings.check("timeout", value);
            return this;
        }

        /** Limits each wait for a lock from the moment that a transaction uses a second database. This costs extra round trips. */
        public Builder lockTimeout(Duration value) {
            lockTimeout = Settings.check("lockTimeout", value);
            return this;
        }

        /**
         * Sets the labels that every transaction gets, such as "app". The function runs on the thread that makes a transaction's first call
         * to decree, and must not throw. Long values are shortened, and the transaction's own labels take precedence.
         */
        public Builder defaultLabels(Supplier<Map<String, String>> value) {
            defaultLabels = Objects.requireNonNull(value);
            return this;
        }

        /** Sets what runs around the function of each block. It is meant for framework integrations. */
        public Builder scope(Block.Scope value) {
            scope = Objects.requireNonNull(value);
            return this;
        }

        /**
         * Lets an application's tests run with a {@link Decree#simulation simulation} instead of a cluster. The resources of a transaction
         * then commit one after another, which is not atomic, and nothing is recovered. A consistent read throws RefusedException.
         */
        public Builder testMode(boolean value) {
            testMode = value;
            return this;
        }

        public Decree build() {
            return new Decree(this);
        }
    }
}

package io.github.decreetx;

import java.security.SecureRandom;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.IntStream;

/** Makes the calls to decree for one transaction. The lock of its Attempt guards it, except for reading the volatile fields. */
sealed class Protocol permits SimulatedProtocol {
    private static final Pattern HEADER = Pattern.compile("([0-9a-fA-F-]{36})\\.([\\w-]{16,64})");
    private static final SecureRandom RANDOM = new SecureRandom();

    final Labels labels;

    private final Cluster cluster;
    private final Templates templates;
    private final Settings settings;
    private volatile String txid;
    private String secret;
    private boolean joined;
    private boolean hasEnlisted;
    private volatile boolean begun;
    /** The :begin request that :commit and :abort carry if there was no separate call. */
    private volatile Map<String, Object> carriedBegin;
    private List<String> external = List.of();
    /** The numbers of the branches that this process runs and votes for, by participant. */
    private final Map<String, Long> numbers = new LinkedHashMap<>();
    /** The branches that :commit carries, in order. decree decides whether a participant can appear twice. */
    private final List<Object> added = new ArrayList<>();

    /** The response to :begin, which has either the statements of the branches or the decision of an earlier attempt. */
    record Opening(List<BranchSql> branches, Decision replay) {}

    Protocol(Cluster cluster, Templates templates, Settings settings) {
        this.cluster = cluster;
        this.templates = templates;
        this.settings = settings;
        labels = new Labels(cluster.defaultLabels);
    }

    /** Returns the txid, or null if none has been needed yet. */
    String txid() {
        return txid;
    }

    boolean testMode() {
        return cluster.simulation != null;
    }

    boolean joined() {
        return joined;
    }

    /** Returns whether decree is known to have the transaction. */
    boolean begun() {
        return begun;
    }

    /** Returns whether decree may have to hear of an abort. */
    boolean distributed() {
        return begun || carriedBegin != null;
    }

    String header() {
        return txid + "." + secret;
    }

    void join(String header) {
        Matcher parts = HEADER.matcher(String.valueOf(header));
        if (!parts.matches()) {
            throw new RejectedException("INVALID_REQUEST", "the Decree-Transaction header is missing or malformed", null);
        }
        txid = parts.group(1);
        secret = parts.group(2);
        joined = true;
        begun = true;
    }

    /** Returns the XA ID for the last of these participants. Without one from decree, the transaction can only stay local. */
    String xid(List<String> participants) {
        int last = participants.size() - 1;
        String xid = last == 0 ? templates.firstXid(participants.get(0)) : templates.get(participants).branches().get(last).xid();
        return (xid != null ? xid : "'{txid}','local'").replace("{txid}", chooseTxid());
    }

    /** Returns whether a participant is registered as serializable, or null if that is unknown. */
    Boolean isSerializable(String participant) {
        return templates.isSerializable(participant);
    }

    /** Opens the transaction and waits for the response. The key may be null. */
    Opening begin(String key, List<String> participants, Duration timeout, boolean holdsLocks) {
        Map<String, Object> request = beginRequest(key, participants, timeout);
        request.putAll(branchOptions());
        Map<String, Object> response;
        try {
            response = sendBegin(request, holdsLocks);
        } catch (RejectedException e) {
            throw RejectedException.matches(e, "TRANSACTION_ABORTED") ? new AbortedException(e.txid(), "client", e.getMessage(), false, null) : e;
        }
        if (response.containsKey("outcome")) {
            return new Opening(List.of(), new Decision(response));
        }
        txid = Json.text(response, "txid");
        begun = true;
        Templates.Template template = Templates.Template.parse(participants, response);
        templates.remember(participants, template);
        return new Opening(template.fill(txid), null);
    }

    /**
     * Returns the statements of the branches from a cached template. decree first hears of the transaction with :commit, except
     * after an overload, when a refusal is likely and should come before the branches take prepared slots.
     */
    List<BranchSql> beginAtCommit(List<String> participants, Duration timeout) {
        Templates.Template template = templates.get(participants);
        carriedBegin = beginRequest(null, participants, timeout);
        carriedBegin.putAll(Map.of("template", template.id(), "started", true));
        if (cluster.recentlyOverloaded()) {
            sendBegin(carriedBegin, true);
            begun = true;
        }
        return template.fill(txid);
    }

    private Map<String, Object> sendBegin(Map<String, Object> request, boolean holdsLocks) {
        var call = new Cluster.Call(Cluster.TRANSACTIONS + ":begin", request);
        call.holdsLocks = holdsLocks;
        return cluster.send(call);
    }

    /** Makes the next transaction ask for a new template, because this one's statements may be out of date. */
    void dropTemplate() {
        templates.drop(external);
    }

    BranchSql enlistDatabase(String participant) {
        Map<String, Object> request = Json.members("branch", Map.of("participant", participant), "external", true);
        request.putAll(branchOptions());
        Map<String, Object> response = enlist(request);
        numbers.put(participant, (Long) response.get("branch"));
        return BranchSql.parse(response.get("sql"));
    }

    /** Returns the cluster's ID, or null if the participant does not have the driver xa. */
    String enlistXa(String participant) {
        Map<String, Object> response = enlist(Json.members("branch", Map.of("participant", participant), "external", true));
        numbers.put(participant, (Long) response.get("branch"));
        return "xa".equals(Json.object(response.get("sql")).get("dialect")) ? Json.text(response, "cluster") : null;
    }

    void add(String participant, Json payload) {
        Map<String, Object> branch = Map.of("participant", participant, "json", payload);
        if (joined) {
            enlist(Json.members("branch", branch));
        } else {
            added.add(branch);
        }
    }

    boolean hasAddedBranches() {
        return !added.isEmpty();
    }

    /** Prepares a branch now, and returns its result. */
    Object prepare(String participant, Json payload) {
        return enlist(Json.members("branch", Map.of("participant", participant, "json", payload), "prepare", true)).get("result");
    }

    private Map<String, Object> enlist(Map<String, Object> request) {
        Map<String, String> unsent = unsentLabels();
        Cluster.Call call = call("enlist", request, unsent);
        call.callId = UUID.randomUUID().toString();
        // A joined block's first call does not append, so it fails if the service's own request is a repetition.
        call.append = hasEnlisted;
        Map<String, Object> response = cluster.send(call);
        hasEnlisted = true;
        labels.markSent(unsent); // After a failure, :abort carries them again.
        return response;
    }

    /** Runs before any resource prepares or commits, and throws to abort. */
    void beforeCommit() {}

    Result<Object> afterLocalCommit(Json value) {
        return new Result<>(null, null, Map.of(), List.of(), false);
    }

    /** Runs when the transaction has ended in this process, with any outcome. It can be repeated. */
    void end() {}

    Decision commit(Json value, List<String> readOnly, Map<String, List<String>> locations) {
        List<Map<String, Object>> votes = numbers.entrySet().stream()
                .map(e -> Json.members("branch", e.getValue(), "vote", readOnly.contains(e.getKey()) ? "read-only" : "commit",
                        "locations", locations.get(e.getKey()))).toList();
        Cluster.Call call = call("commit", Json.members("votes", votes, "value", value, "branches", added), unsentLabels());
        call.conclusive = Set.of("TRANSACTION_ABORTED");
        return new Decision(cluster.send(call));
    }

    /** Returns null if the call fails. The transaction then aborts at its timeout. */
    Decision abort(String reason, String wait, boolean brief) {
        try {
            Cluster.Call call = call("abort", Json.members("reason", reason, "wait", wait), unsentLabels());
            call.brief = brief;
            Decision decision = new Decision(cluster.send(call));
            return decision.aborted() ? decision : null;
        } catch (DecreeException | IllegalArgumentException e) {
            return RejectedException.matches(e, "TRANSACTION_COMMITTED") ? new Decision(Map.of("txid", txid, "outcome", "committed")) : null;
        }
    }

    /** Returns whether decree confirms that every branch has rolled back against the decision. */
    boolean allBranchesRolledBack() {
        var call = new Cluster.Call(Cluster.TRANSACTIONS + "/" + txid, null);
        call.brief = true;
        try {
            List<?> branches = Json.list(Json.object(cluster.send(call).get("transaction")).get("branches"));
            return !branches.isEmpty() && branches.stream().allMatch(b -> "RECEIPT_HEURISTIC_ABORT".equals(Json.object(b).get("receipt")));
        } catch (DecreeException | IllegalArgumentException e) {
            return false;
        }
    }

    private Map<String, Object> beginRequest(String key, List<String> participants, Duration timeout) {
        byte[] bytes = new byte[24];
        RANDOM.nextBytes(bytes);
        secret = HexFormat.of().formatHex(bytes);
        external = participants;
        IntStream.rangeClosed(1, participants.size()).forEach(number -> numbers.put(participants.get(number - 1), (long) number));
        Map<String, String> unsent = unsentLabels();
        labels.markSent(unsent); // Any later call either follows this request's response or carries the request.
        return Json.members("key", key, "txid", key == null ? chooseTxid() : null, "secret", secret, "timeout", Cluster.seconds(timeout),
                "external", participants, "labels", unsent);
    }

    /** Only the service that has begun a transaction can label it. */
    private Map<String, String> unsentLabels() {
        return joined ? null : labels.unsent();
    }

    private Map<String, Object> branchOptions() {
        return Json.members("isolation", settings.isolation(), "lock_timeout", Cluster.seconds(settings.lockTimeout()));
    }

    private Cluster.Call call(String verb, Map<String, Object> request, Map<String, String> unsent) {
        request.putAll(Json.members("secret", joined ? secret : null, "begin", carriedBegin, "labels", unsent));
        var call = new Cluster.Call(Cluster.TRANSACTIONS + "/" + txid + ":" + verb, request);
        call.txid = txid;
        call.holdsLocks = true;
        return call;
    }

    String chooseTxid() {
        if (txid == null) {
            txid = newTxid();
        }
        return txid;
    }

    /** A version 7 UUID is a version 4 UUID whose first 48 bits are the Unix time in milliseconds. */
    static String newTxid() {
        UUID random = UUID.randomUUID();
        long high = System.currentTimeMillis() << 16 | 0x7000 | random.getMostSignificantBits() & 0xfff;
        return new UUID(high, random.getLeastSignificantBits()).toString();
    }
}

package io.github.decreetx.tests;

import io.github.decreetx.AbortedException;
import io.github.decreetx.Block;
import io.github.decreetx.DamagedException;
import io.github.decreetx.DecreeException;
import io.github.decreetx.DecreeTransaction;
import io.github.decreetx.ReadResult;
import io.github.decreetx.RefusedException;
import io.github.decreetx.RejectedException;
import io.github.decreetx.Result;
import io.github.decreetx.UnavailableException;
import io.github.decreetx.UnknownOutcomeException;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import tools.jackson.databind.JsonNode;

/** One request of the scenario program. cmd/internal/tests/orm/program_test.go describes its fields and steps. */
final class Request {
    private static final Map<Class<?>, String> OUTCOMES = Map.of(UserError.class, "user_error", InterruptedException.class, "interrupted",
            AbortedException.class, "aborted", UnknownOutcomeException.class, "unknown", DamagedException.class, "damaged",
            RejectedException.class, "rejected", UnavailableException.class, "rejected", RefusedException.class, "refused");

    private final Stack stack;
    private final Escapes escapes;
    private final JsonNode request;
    private final List<JsonNode> steps;
    private final List<String> databases;
    private final List<String> reads = new ArrayList<>();
    private final List<String> hooks = new ArrayList<>();
    private final List<Object> prepared = new ArrayList<>();
    private final Map<String, Object> response = new HashMap<>(Map.of("reads", reads, "hooks", hooks, "prepared", prepared));
    private int runs;
    private PreparedStatement lateWrite;

    private static final class UserError extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    Request(Stack stack, JsonNode request) {
        this.stack = stack;
        this.request = request;
        escapes = new Escapes(stack);
        steps = request.path("steps").valueStream().toList();
        databases = request.path("databases").valueStream().map(JsonNode::asString).toList();
    }

    Map<String, Object> run() {
        Pools.beforeRelease = steps.stream().anyMatch(step -> text(step, "op").equals("late_write")) ? this::writeLate : null;
        try {
            response.put("outcome", runTransaction());
        } catch (Exception e) {
            report(e);
        }
        try {
            escapes.finish();
            for (JsonNode step : request.path("after")) {
                stack.transaction(0, () -> runStep(step));
            }
        } catch (Exception e) {
            response.putAll(Map.of("outcome", "database_error", "error", "after the block: " + e));
        }
        response.putAll(Map.of("runs", runs, "ran", runs > 0));
        return response;
    }

    private void report(Exception error) {
        response.putAll(Map.of("outcome", "database_error", "error", error.toString()));
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (OUTCOMES.containsKey(cause.getClass())) {
                response.putAll(Map.of("outcome", OUTCOMES.get(cause.getClass()), "error", cause.toString()));
                if (cause instanceof DecreeException failure && failure.txid() != null) {
                    response.put("txid", failure.txid());
                }
                if (cause instanceof AbortedException aborted) {
                    response.put("values", aborted.values());
                }
                return;
            }
        }
    }

    private String runTransaction() throws Exception {
        if (request.has("read")) {
            Map<String, Object> payloads = new HashMap<>();
            request.get("read").forEachEntry((participant, payload) -> payloads.put(participant, plain(payload)));
            ReadResult result = stack.decree().read(payloads);
            response.putAll(Map.of("position", result.position(), "results", result.results()));
            return "read";
        }
        if (request.has("plain")) {
            for (JsonNode step : steps) {
                stack.transaction(0, () -> runStep(step));
            }
        } else if (text(steps.get(0), "op").equals("nested")) {
            stack.transaction(0, () -> stack.decree().block().run(tx -> runs++));
        } else if (needsBlock()) {
            return runBlock();
        } else {
            stack.transaction((request.path("timeout_ms").asInt(0) + 999) / 1000, this::runSteps);
        }
        return "committed";
    }

    /** Most requests run as ordinary JTA transactions. JTA cannot express these settings, or name a database that is not used. */
    private boolean needsBlock() {
        return Stream.of("key", "join", "attempts", "isolation", "lock_timeout_ms").anyMatch(request::has)
                || !steps.stream().map(step -> text(step, "db")).toList().containsAll(databases);
    }

    private String runBlock() throws Exception {
        Block block = stack.decree().block().databases(databases.toArray(String[]::new)).attempts(request.path("attempts").asInt(1));
        request.optional("timeout_ms").ifPresent(ms -> block.timeout(Duration.ofMillis(ms.asLong())));
        request.optional("lock_timeout_ms").ifPresent(ms -> block.lockTimeout(Duration.ofMillis(ms.asLong())));
        request.optional("isolation").ifPresent(level -> block.isolation(level.asString()));
        if (request.has("join")) {
            block.join(text(request, "join"), tx -> runSteps());
            return "joined";
        }
        Result<Object> result = request.has("key") ? block.runOnce(text(request, "key"), tx -> runSteps()) : block.run(tx -> runSteps());
        response.put("value", result.value());
        response.putAll(Map.of("txid", result.txid(), "replayed", result.replayed()));
        return "committed";
    }

    private Object runSteps() throws Exception {
        runs++;
        for (JsonNode step : steps) {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            try {
                if (step.path("run").asInt(runs) == runs) {
                    runStep(step);
                }
            } catch (Exception e) {
                if (!step.has("catch")) {
                    throw e;
                }
            }
        }
        return request.has("value") ? plain(request.get("value")) : null;
    }

    private Object runStep(JsonNode step) throws Exception {
        String db = text(step, "db");
        long id = step.path("id").asLong(0);
        switch (text(step, "op")) {
            case "insert" -> stack.insert(db, id, step.has("note_from")
                    ? (String) ((Map<?, ?>) prepared.get(prepared.size() - 1)).get(text(step, "note_from")) : text(step, "note"));
            case "read" -> reads.add(stack.read(db, id));
            case "sql" -> stack.execute(db, text(step, "sql"));
            case "query" -> reads.add(JdbcStack.query(stack.source(db), text(step, "sql")));
            case "swallow" -> swallow(db, id);
            case "raise" -> throw new UserError();
            case "abort" -> stack.decree().current().abort("sold out");
            case "add" -> stack.decree().current().add(text(step, "participant"), plain(step.get("json")));
            case "prepare" -> prepared.add(stack.decree().current().prepare(text(step, "participant"), plain(step.get("json"))));
            case "hook" -> stack.afterCommit(() -> hooks.add(readElsewhere(db, id)));
            case "late_write" -> lateWrite = stack.source(db).getConnection().prepareStatement("INSERT INTO item VALUES (" + id + ", 'late')");
            case "escape" -> escapes.take(text(step, "route"), id, step.has("outside"));
            case "pause" -> {
                DecreeTransaction tx = stack.decree().current();
                Scenario.print(Map.of("paused", tx.header(), "txid", tx.txid()));
                response.put("txid", tx.txid());
                Scenario.RESUME.acquire();
            }
            default -> throw new IllegalArgumentException("unknown step " + step);
        }
        return null;
    }

    /** Uses JDBC, because JPA would already mark the transaction for rollback. */
    private void swallow(String db, long id) throws Exception {
        stack.read(db, id); // This flushes the first insert.
        try (Connection connection = stack.source(db).getConnection(); Statement statement = connection.createStatement()) {
            statement.execute("INSERT INTO item VALUES (" + id + ", 'duplicate')");
        } catch (SQLException e) {
            response.put("error", e.toString());
        }
    }

    private String readElsewhere(String db, long id) {
        try {
            return JdbcStack.query(stack.source(db), "SELECT note FROM item WHERE id = " + id);
        } catch (SQLException e) {
            return e.toString();
        }
    }

    private void writeLate() {
        try {
            if (lateWrite != null) {
                lateWrite.execute();
                response.put("late", "accepted");
            }
        } catch (SQLException e) {
            response.putIfAbsent("late", "rejected");
        }
    }

    private static String text(JsonNode node, String name) {
        return node.path(name).asString("");
    }

    private static Object plain(JsonNode node) {
        return Scenario.JSON.treeToValue(node, Object.class);
    }
}

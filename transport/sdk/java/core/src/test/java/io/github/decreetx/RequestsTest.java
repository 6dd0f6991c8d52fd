package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Checks which calls carry a transaction's labels and added branches. */
class RequestsTest {
    private static final String TXID = "01900000-0000-7000-8000-000000000001";

    private final List<Request> requests = new CopyOnWriteArrayList<>();
    private final Map<String, String> defaults = new TreeMap<>();
    private final List<String> appends = new CopyOnWriteArrayList<>();
    private HttpServer node;
    private Decree decree;

    private record Request(String verb, Map<String, Object> body) {
        @Override
        public String toString() {
            return verb + labelsOf(body) + (body.containsKey("begin") ? " with begin" + labelsOf(Json.object(body.get("begin"))) : "");
        }

        private static String labelsOf(Map<String, Object> request) {
            return request.containsKey("labels") ? " " + new TreeMap<>(Json.object(request.get("labels"))) : "";
        }
    }

    @BeforeEach
    void start() throws IOException {
        node = HttpServer.create(new InetSocketAddress(InetAddress.getByName("127.0.0.1"), 0), 0);
        node.createContext("/", this::answer);
        node.start();
        decree = Decree.builder().endpoints(List.of("http://127.0.0.1:" + node.getAddress().getPort())).defaultLabels(() -> defaults).build();
    }

    @AfterEach
    void stop() {
        decree.close();
        node.stop(0);
    }

    private void answer(HttpExchange exchange) throws IOException {
        try (exchange) {
            String text = new String(exchange.getRequestBody().readAllBytes(), StandardCharsets.UTF_8);
            String path = exchange.getRequestURI().getPath();
            String verb = text.contains("template_only") ? "template" : path.contains(":") ? path.split(":")[1] : "submit";
            appends.add(exchange.getRequestHeaders().getFirst("Decree-Append"));
            requests.add(new Request(verb, Json.object(Json.parse(text))));
            String response = switch (verb) {
                case "template", "begin" -> "200{\"txid\":\"" + TXID + "\",\"template\":{\"id\":\"a.b\"}}";
                case "enlist" -> text.contains("invalid") ? "400{\"reason\":\"INVALID_REQUEST\"}"
                        : text.contains("declined") ? "409{\"reason\":\"TRANSACTION_ABORTED\"}" : "200{\"branch\":1}";
                case "abort" -> "200{\"outcome\":\"aborted\",\"reason\":{\"code\":\"vote\"},\"result\":{\"delivered\":true}}";
                default -> "200{\"outcome\":\"committed\"}";
            };
            exchange.sendResponseHeaders(Integer.parseInt(response.substring(0, 3)), 0);
            exchange.getResponseBody().write(response.substring(3).getBytes(StandardCharsets.UTF_8));
        }
    }

    private void assertCalls(String... expected) {
        assertEquals(List.of(expected), requests.stream().map(Request::toString).toList());
    }

    private Object lastField(String name) {
        return requests.getLast().body().get(name);
    }

    @Test
    void submissionSendsItsLabelsAsText() {
        decree.submit("a", Map.of("events", 1));
        defaults.putAll(Map.of("app", "shop", "route", "POST /orders"));
        decree.submit("b", Map.of("events", 1), Map.of("order", 4711, "app", "till"));
        assertNull(requests.getFirst().body().get("labels"));
        assertEquals(Map.of("order", "4711", "app", "till", "route", "POST /orders"), lastField("labels"));
    }

    @Test
    void labelsAreSentAgainOnlyAfterAChange() {
        decree.block().label("cart", 7).runOnce("key", tx -> {
            tx.prepare("payments", 1);
            tx.label("order", 1);
            tx.prepare("stock", 1);
            tx.label("order", 1);
            tx.prepare("shipping", 1);
            tx.label("order", 2);
            return null;
        });
        assertCalls("begin {cart=7}", "enlist", "enlist {cart=7, order=1}", "enlist", "commit {cart=7, order=2}");
    }

    @Test
    void declinedPrepareCarriesTheLabels() {
        assertThrows(AbortedException.class, () -> decree.block().runOnce("key", tx -> {
            tx.label("order", 4711);
            return tx.prepare("payments", "declined");
        }));
        assertCalls("begin", "enlist {order=4711}", "abort {order=4711}");
    }

    @Test
    void abortCarriesTheLabelsOfAFailedBlock() {
        assertThrows(ArithmeticException.class, () -> decree.block().runOnce("key", tx -> {
            tx.label("order", 4711);
            throw new ArithmeticException();
        }));
        assertCalls("begin", "abort {order=4711}");
    }

    @Test
    void abortRecordsThatDecreeHasRejectedACall() {
        assertThrows(RejectedException.class, () -> decree.block().runOnce("key", tx -> tx.prepare("payments", "invalid")));
        assertEquals("decree rejected a call with INVALID_REQUEST", lastField("reason"));
    }

    @Test
    void enormousLabelIsCutSoThatTheAbortFitsIntoARequest() {
        assertThrows(ArithmeticException.class, () -> decree.block().runOnce("key", tx -> {
            tx.label("dump", "x".repeat(5 << 20));
            throw new ArithmeticException();
        }));
        assertCalls("begin", "abort {dump=" + "x".repeat(1024) + "}");
    }

    @Test
    void onlyCommitCarriesTheLabelsAndEveryAddInOrder() throws Exception {
        decree.transactionManager().begin();
        decree.current().add("events", "first");
        decree.current().add("events", "second");
        decree.current().label("order", 4711);
        decree.transactionManager().commit();
        assertCalls("template", "commit with begin {order=4711}");
        assertEquals(List.of(Map.of("participant", "events", "json", "first"), Map.of("participant", "events", "json", "second")),
                lastField("branches"));
    }

    @Test
    void labelsCauseNoCall() throws Exception {
        defaults.put("app", "shop");
        assertNull(decree.block().label("order", 1).run(tx -> null).txid());
        decree.transactionManager().begin();
        decree.current().label("order", 2);
        decree.current().add("events", 1);
        decree.transactionManager().rollback();
        assertCalls();
    }

    @Test
    void joinedBlockSendsNoLabelsAndAppendsOnlyAfterItsFirstBranch() {
        defaults.put("app", "billing");
        decree.block().label("order", 1).join(TXID + ".0123456789abcdef", tx -> {
            tx.add("events", 1);
            tx.add("events", 2);
            return null;
        });
        assertCalls("enlist", "enlist");
        assertEquals(List.of("false", "true"), appends);
    }

    @Test
    void defaultLabelsFitTheLimits() {
        defaults.putAll(Map.of("app", "x" + "🍵".repeat(100), "route", "GET /"));
        Map<String, String> own = new HashMap<>();
        IntStream.range(0, 15).forEach(i -> own.put("n" + i, "v"));
        decree.submit("key", Map.of("events", 1), own);
        own.put("app", "x" + "🍵".repeat(63));
        assertEquals(own, lastField("labels"));
    }

    @Test
    void nullValueIsRefused() {
        assertThrows(IllegalArgumentException.class, () -> decree.block().label("order", null));
    }
}

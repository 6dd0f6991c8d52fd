package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.sun.net.httpserver.HttpServer;
import jakarta.transaction.Status;
import jakarta.transaction.Transaction;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Checks what JTA reports for the responses to :commit and :abort that a real cluster gives only after several faults. */
class OutcomeTest {
    private static final Map<String, String> RESPONSES = Map.of(
            "aborted", "200{\"outcome\":\"aborted\",\"reason\":{\"code\":\"vote\"}}",
            "hazard", "200{\"outcome\":\"committed\",\"damage\":\"heuristic-hazard\"}",
            "damagedAbort", "200{\"outcome\":\"aborted\",\"damage\":\"heuristic-commit\"}",
            "odd", "200{\"status\":\"ok\"}",
            "proxy", "502Bad Gateway",
            "busy", "503{\"reason\":\"BUSY\"}",
            "denied", "403{\"reason\":\"FORBIDDEN\"}",
            "invalid", "400{\"reason\":\"INVALID_REQUEST\"}",
            "wasCommitted", "409{\"reason\":\"TRANSACTION_COMMITTED\"}",
            "restored", "409{\"reason\":\"TXID_LOST\"}");

    /** The last response is repeated. */
    @ParameterizedTest
    @CsvSource({
        "aborted, RollbackException",
        "busy, RollbackException",
        "invalid aborted, RollbackException",
        "lost invalid aborted, RollbackException",
        "lost, SystemException",
        "odd, SystemException",
        "restored, SystemException",
        "proxy busy, SystemException",
        "lost denied, SystemException",
        "lost invalid busy, SystemException",
        "lost invalid wasCommitted, SystemException",
        "hazard, HeuristicMixedException",
        "damagedAbort, HeuristicMixedException",
        "invalid damagedAbort, HeuristicMixedException"})
    void reportsOnlyWhatIsKnown(String responses, String exception) throws Exception {
        var script = new ArrayDeque<>(List.of(responses.split(" ")));
        HttpServer node = serve(script);
        String endpoint = "http://127.0.0.1:" + node.getAddress().getPort();
        try (Decree decree = Decree.builder().endpoints(List.of(endpoint)).patience(Duration.ofSeconds(10)).build()) {
            decree.transactionManager().begin();
            Transaction transaction = decree.transactionManager().getTransaction();
            decree.current().add("events", 1);
            Exception error = assertThrows(Exception.class, decree.transactionManager()::commit);
            assertEquals(exception, error.getClass().getSimpleName(), error::toString);
            assertEquals(exception.equals("RollbackException") ? Status.STATUS_ROLLEDBACK : Status.STATUS_UNKNOWN, transaction.getStatus());
            assertFalse(script.size() > 1, "some responses were not requested");
        } finally {
            node.stop(0);
        }
    }

    private static HttpServer serve(ArrayDeque<String> script) throws IOException {
        HttpServer node = HttpServer.create(new InetSocketAddress(InetAddress.getByName("127.0.0.1"), 0), 0);
        node.createContext("/", exchange -> {
            try (exchange) {
                boolean begin = exchange.getRequestURI().getPath().endsWith(":begin");
                boolean last = !begin && script.size() == 1;
                String name = begin ? "" : last ? script.peek() : script.poll();
                String response = begin ? "200{\"template\":{\"id\":\"a.b\"}}" : RESPONSES.get(name.equals("lost") && last ? "proxy" : name);
                if (response != null) {
                    if (last) { // This is longer than the client's patience, so it gives up at once.
                        exchange.getResponseHeaders().set("Retry-After", "60");
                    }
                    exchange.sendResponseHeaders(Integer.parseInt(response.substring(0, 3)), 0);
                    exchange.getResponseBody().write(response.substring(3).getBytes(StandardCharsets.UTF_8));
                }
            }
        });
        node.start();
        return node;
    }
}

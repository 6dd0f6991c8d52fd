package io.github.decreetx.tests.xa;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import io.github.decreetx.Decree;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** A proxy in front of the node, which records calls and can lose them. */
final class Link implements AutoCloseable {
    final List<String> paths = new CopyOnWriteArrayList<>();
    /** Regular expressions for the paths whose requests or responses are lost. */
    volatile String losesRequests = "";
    volatile String losesResponses = "";
    volatile boolean holdsMessages;

    private final HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    private final ExecutorService threads = Executors.newCachedThreadPool();

    Link() throws IOException {
        server.createContext("/", this::forward);
        server.setExecutor(threads);
        server.start();
    }

    Decree.Builder client() {
        return Cluster.client().endpoints(List.of("127.0.0.1:" + server.getAddress().getPort()));
    }

    private void forward(HttpExchange exchange) throws IOException {
        try (exchange) {
            String path = exchange.getRequestURI().getPath();
            String body = new String(exchange.getRequestBody().readAllBytes(), StandardCharsets.UTF_8);
            var response = path.matches(losesRequests) ? null : Cluster.send(exchange.getRequestMethod(), path, body);
            paths.add(path);
            if (response == null || path.matches(losesResponses)) {
                exchange.sendResponseHeaders(502, -1);
            } else {
                exchange.sendResponseHeaders(response.statusCode(), 0);
                String text = holdsMessages ? "{\"hold_messages\":true," + response.body().substring(1) : response.body();
                exchange.getResponseBody().write(text.getBytes(StandardCharsets.UTF_8));
            }
        }
    }

    @Override
    public void close() {
        server.stop(0);
        threads.shutdown();
    }
}

package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.UnavailableException;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.Test;

/** Takes decree away from a client that has been using it. The client connects through a relay. */
class OutageTest {
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();
    /** The connections that were taken from the pool of "orders" at each call during the outage. */
    private final List<Integer> taken = new CopyOnWriteArrayList<>();
    private volatile HikariDataSource watched;

    private Void relay(ServerSocket listener) throws IOException {
        URI node = URI.create("//" + System.getenv("DECREE_ENDPOINTS"));
        while (true) {
            Socket client = listener.accept();
            if (watched != null) {
                taken.add(watched.getHikariPoolMXBean().getActiveConnections());
                client.close();
                continue;
            }
            Socket server = new Socket(node.getHost(), node.getPort());
            sockets.addAll(List.of(client, server));
            threads.submit(() -> client.getInputStream().transferTo(server.getOutputStream()));
            threads.submit(() -> server.getInputStream().transferTo(client.getOutputStream()));
        }
    }

    @Test
    void transactionsThatNeedDecreeLeaveThePoolToTheOthers() throws Exception {
        try (ServerSocket listener = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"))) {
            threads.submit(() -> relay(listener));
            JdbcStack stack = new JdbcStack(
                    Clients.builder().endpoints(List.of("127.0.0.1:" + listener.getLocalPort())).patience(Duration.ofSeconds(8)).build());
            Callable<?> order = () -> {
                long id = Rows.newId();
                stack.insert("orders", id, "tea");
                stack.insert("billing", id, "tea");
                return null;
            };
            stack.transaction(0, order);
            watched = stack.source("orders").unwrap(HikariDataSource.class);
            for (Socket socket : sockets) {
                socket.close();
            }
            // The first order prepares, and waits for decree without its connections.
            assertThatThrownBy(() -> stack.transaction(0, order)).hasMessageMatching("(?s).*(unknown|unavailable).*");
            assertThat(taken).isNotEmpty().containsOnly(0);
            // The next one fails before it prepares, so it has no txid.
            assertThatThrownBy(() -> stack.transaction(0, order)).rootCause()
                    .isInstanceOfSatisfying(UnavailableException.class, error -> assertThat(error.txid()).isNull());
        }
    }
}

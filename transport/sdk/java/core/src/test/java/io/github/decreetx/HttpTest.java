package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.KeyStore;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLHandshakeException;
import javax.net.ssl.TrustManagerFactory;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Checks what the client does with each way in which a connection can behave. */
@Timeout(120)
class HttpTest {
    private static final String OK = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
    private static final long PATIENT_MS = 60_000;

    private final ServerSocket server = new ServerSocket(0, 0, InetAddress.ofLiteral("127.0.0.1"));
    private final String node = "http://127.0.0.1:" + server.getLocalPort();
    private final Http http = new Http(Decree.builder(), false, false);
    private final ProxySelector originalProxies = ProxySelector.getDefault();
    private final List<String> requests = new CopyOnWriteArrayList<>();
    private final AtomicInteger connections = new AtomicInteger();
    private final Semaphore closed = new Semaphore(0);

    HttpTest() throws IOException {}

    private interface Script {
        void run(Socket socket) throws Exception;
    }

    @AfterEach
    void stop() throws IOException {
        ProxySelector.setDefault(originalProxies);
        server.close();
    }

    /** Runs the script for one connection after another, and closes each afterwards. The returned thread ends with the server. */
    private Thread serve(Script script) {
        return Thread.ofVirtual().start(() -> {
            while (!server.isClosed()) {
                try (Socket socket = server.accept()) {
                    connections.incrementAndGet();
                    script.run(socket);
                } catch (Exception e) {
                    // The client has closed the connection, or the test has ended.
                }
                closed.release();
            }
        });
    }

    /** Reads a request whose body, if it has one, is "{}", and then writes the response. */
    private void answer(Socket socket, String response) throws IOException {
        InputStream in = socket.getInputStream();
        var text = new StringBuilder();
        while (!text.toString().endsWith(text.indexOf("POST") == 0 ? "{}" : "\r\n\r\n")) {
            text.append((char) in.readNBytes(1)[0]);
        }
        requests.add(text.substring(0, text.indexOf(" HTTP/1.1")));
        socket.getOutputStream().write(response.getBytes(StandardCharsets.UTF_8));
    }

    private HttpConnection.Response post(long timeoutMs) throws IOException {
        return http.send(node, "/v1/x:commit", Map.of(), "{}", timeoutMs);
    }

    @Test
    void oneConnectionCarriesEveryKindOfResponse() throws IOException {
        serve(socket -> {
            answer(socket, "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\né\r\n1\r\n!\r\n0\r\n\r\n");
            answer(socket, "HTTP/1.1 204 No Content\r\n\r\n");
            answer(socket, "HTTP/1.1 307 Temporary Redirect\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n");
            answer(socket, "HTTP/1.1 502 Bad Gateway\r\n\r\nuntil the end");
        });
        assertEquals("é!", post(PATIENT_MS).body());
        assertEquals(204, post(PATIENT_MS).status());
        assertEquals("/elsewhere", post(PATIENT_MS).header("location"));
        assertEquals("until the end", http.send(node, "/v1/x?a=b%20c", Map.of(), null, PATIENT_MS).body());
        assertEquals(List.of("POST /v1/x:commit", "POST /v1/x:commit", "POST /v1/x:commit", "GET /v1/x?a=b%20c"), requests);
        assertEquals(1, connections.get());
    }

    @Test
    void connectionThatTheNodeHasClosedIsNotUsed() throws Exception {
        Thread serving = serve(socket -> answer(socket, OK));
        post(PATIENT_MS);
        closed.acquire();
        assertEquals(200, post(PATIENT_MS).status());
        closed.acquire();
        server.close();
        serving.join(); // The port stays open until the pending accept has returned.
        assertThrows(Http.NotSentException.class, () -> post(PATIENT_MS));
    }

    @Test
    void requestWhoseResponseIsLostIsNotRepeated() throws IOException {
        serve(socket -> {
            answer(socket, OK);
            answer(socket, connections.get() == 1 ? "" : "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}");
        });
        for (int round = 1; round <= 2; round++) {
            post(PATIENT_MS);
            assertFalse(assertThrows(IOException.class, () -> post(PATIENT_MS)) instanceof Http.NotSentException);
            assertEquals(2 * round, requests.size());
        }
    }

    @Test
    void timeoutEndsAResponseThatTricklesIn() {
        serve(socket -> {
            answer(socket, "HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n");
            while (Cluster.pause(10)) {
                socket.getOutputStream().write(' ');
            }
        });
        assertThrows(SocketTimeoutException.class, () -> post(2000));
    }

    @Test
    void timeoutEndsARequestThatTheNodeDoesNotRead() {
        assertThrows(SocketTimeoutException.class, () -> http.send(node, "/", Map.of(), " ".repeat(32 << 20), 2000));
    }

    @Test
    void rejectionOfALargeRequestIsRead() throws IOException {
        serve(socket -> socket.getOutputStream().write("HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n".getBytes(StandardCharsets.UTF_8)));
        assertEquals(413, http.send(node, "/", Map.of(), " ".repeat(32 << 20), PATIENT_MS).status());
    }

    @Test
    void interruptEndsTheWaitAndLeavesTheOutcomeOpen() {
        Thread caller = Thread.currentThread();
        serve(socket -> {
            answer(socket, "");
            caller.interrupt();
            socket.getInputStream().readAllBytes();
        });
        assertFalse(assertThrows(IOException.class, () -> post(PATIENT_MS)) instanceof Http.NotSentException);
        assertTrue(Thread.interrupted());
    }

    @Test
    void pathCannotAddAHeader() {
        assertThrows(IllegalArgumentException.class, () -> http.send(node, "/x\r\nName: value", Map.of(), null, PATIENT_MS));
    }

    @Test
    void proxyGetsTheWholeUrl() throws IOException {
        serve(socket -> answer(socket, OK));
        ProxySelector.setDefault(ProxySelector.of((InetSocketAddress) server.getLocalSocketAddress()));
        http.send(node + "/prefix", "/v1/x", Map.of(), null, PATIENT_MS);
        assertEquals(List.of("GET " + node + "/prefix/v1/x"), requests);
    }

    @Test
    void tlsChecksTheNameAndPassesThroughAProxy(@TempDir Path directory) throws Exception {
        SSLContext context = selfSigned(directory.resolve("keys.p12"));
        HttpsServer secure = HttpsServer.create(new InetSocketAddress(server.getInetAddress(), 0), 0);
        secure.setHttpsConfigurator(new HttpsConfigurator(context));
        secure.createContext("/", exchange -> {
            exchange.sendResponseHeaders(204, -1);
            exchange.close();
        });
        secure.start();
        try {
            int port = secure.getAddress().getPort();
            serve(socket -> {
                answer(socket, "HTTP/1.1 200 Connection established\r\n\r\n");
                try (var onward = new Socket(server.getInetAddress(), port)) {
                    Thread.ofVirtual().start(() -> copy(onward, socket));
                    copy(socket, onward);
                }
            });
            var client = new Http(Decree.builder().sslContext(context), false, true);
            var refused = assertThrows(Http.NotSentException.class, () -> client.send("https://localhost:" + port, "/", Map.of(), null, PATIENT_MS));
            assertInstanceOf(SSLHandshakeException.class, refused.getCause());
            ProxySelector.setDefault(ProxySelector.of((InetSocketAddress) server.getLocalSocketAddress()));
            for (int i = 0; i < 2; i++) {
                assertEquals(204, client.send("https://127.0.0.1:" + port, "/", Map.of(), null, PATIENT_MS).status());
            }
            assertEquals(List.of("CONNECT 127.0.0.1:" + port), requests);
        } finally {
            secure.stop(0);
        }
    }

    private static void copy(Socket from, Socket to) {
        try {
            from.getInputStream().transferTo(to.getOutputStream());
        } catch (IOException e) {
            // One side has closed the tunnel.
        }
    }

    /** Returns a context that has and trusts a certificate for 127.0.0.1. */
    private static SSLContext selfSigned(Path file) throws Exception {
        String password = "password";
        assertEquals(0, new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "keytool").toString(), "-genkeypair", "-keyalg", "EC",
                "-dname", "CN=node", "-ext", "san=ip:127.0.0.1", "-keystore", file.toString(), "-storepass", password).start().waitFor());
        KeyStore store = KeyStore.getInstance(file.toFile(), password.toCharArray());
        var keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(store, password.toCharArray());
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
        return context;
    }
}

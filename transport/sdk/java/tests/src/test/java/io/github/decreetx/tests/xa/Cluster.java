package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.decreetx.Decree;
import io.github.decreetx.Json;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.UUID;
import java.util.regex.Pattern;
import javax.transaction.xa.Xid;
import org.awaitility.Awaitility;
import org.awaitility.core.ThrowingRunnable;

/** The operator's view of the node that xa_test.go starts. The tests run at the same time, so each registers its own participants. */
final class Cluster {
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    private Cluster() {}

    static Decree.Builder client() {
        return Decree.builder().requestTimeout(Duration.ofMinutes(2));
    }

    static HttpResponse<String> send(String method, String path, String body) {
        var request = HttpRequest.newBuilder(URI.create("http://" + System.getenv("DECREE_ENDPOINTS") + path))
                .header("Authorization", "Bearer " + System.getenv("OPERATOR_TOKEN"))
                .header("Content-Type", "application/json").method(method, HttpRequest.BodyPublishers.ofString(body));
        return HTTP.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString()).join();
    }

    /** Registers an XA participant, and returns its name, which starts with the prefix. */
    static String register(String prefix, Map<String, ?> config) {
        String name = prefix + "-" + UUID.randomUUID().toString().substring(0, 8);
        var response = send("PUT", "/v1/participants/" + name, Json.of(Map.of("driver", "xa", "config", config)).toString());
        assertThat(response.statusCode()).as(response.body()).isEqualTo(200);
        return name;
    }

    /** Registers a database that can do without marker rows. */
    static String registerUnmarked(String prefix) {
        return register(prefix, Map.of("missing", "damage"));
    }

    static String txid(Xid xid) {
        return new String(xid.getGlobalTransactionId(), 0, 36, StandardCharsets.US_ASCII);
    }

    /** Returns the receipts that a transaction's branches have, such as "DONE HEURISTIC_ABORT". */
    static String receipts(String txid) {
        String json = send("GET", "/v1/transactions/" + txid, "").body();
        return String.join(" ", Pattern.compile("\"receipt\":\\s*\"RECEIPT_(?!UNSPECIFIED)(\\w+)").matcher(json).results()
                .map(match -> match.group(1)).toList());
    }

    static void awaitReceipts(String txid, String expected) {
        eventually(() -> assertThat(receipts(txid)).isEqualTo(expected));
    }

    static void eventually(ThrowingRunnable assertion) {
        Awaitility.await().pollInSameThread().pollInterval(Duration.ofMillis(250)).atMost(Duration.ofMinutes(2)).untilAsserted(assertion);
    }
}

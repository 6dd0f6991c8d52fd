package io.github.decreetx;

import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Chooses the node for the next request. It is safe for concurrent use. */
final class Endpoints {
    /** The search for the leader skips a node for this long after it has failed. */
    private static final long AVOID_NANOS = Duration.ofSeconds(30).toNanos();

    private final List<String> urls = new ArrayList<>();
    private final Map<String, Long> failedAt = new HashMap<>(); // guarded by this
    private volatile String current;

    /** An endpoint without a scheme uses TLS if secure is true. */
    Endpoints(List<String> endpoints, boolean secure) {
        for (String endpoint : endpoints) {
            String text = endpoint.strip();
            if (!text.isEmpty()) {
                urls.add(check(text, text.contains("://") ? text : (secure ? "https://" : "http://") + text));
            }
        }
        if (urls.isEmpty()) {
            throw new IllegalArgumentException(
                    "no decree endpoints: set DECREE_ENDPOINTS, the Spring property decree.endpoints, or Builder.endpoints"
                            + "; tests can set decree.test-mode=true instead");
        }
        current = urls.get(0);
        if (urls.stream().anyMatch(url -> url.startsWith("https:") != usesTls())) {
            throw new IllegalArgumentException("the decree endpoints must all be http:// or all be https://");
        }
        if (secure && !usesTls()) {
            throw new IllegalArgumentException("tokens and certificates require https:// endpoints");
        }
    }

    private static String check(String endpoint, String url) {
        String problem = "invalid decree endpoint \"" + endpoint + "\": use the address of a node, such as http://HOST:7201";
        URI uri;
        try {
            uri = URI.create(url);
        } catch (IllegalArgumentException e) {
            throw new IllegalArgumentException(problem, e);
        }
        if (!url.matches("https?://[^?#@]+") || uri.getHost() == null || uri.getPort() > 65535) {
            throw new IllegalArgumentException(problem);
        }
        return url.replaceAll("/+$", "");
    }

    boolean usesTls() {
        return current.startsWith("https:");
    }

    int size() {
        return urls.size();
    }

    String current() {
        return current;
    }

    /** Calls that fail on the same node at the same time all move to the same next node. */
    synchronized void onFailure(String node) {
        failedAt.put(node, System.nanoTime());
        if (current.equals(node)) {
            current = after(node, 1);
        }
    }

    /** Leaves a node that is a follower or is busy. The search for the leader can return to it at once. */
    synchronized void moveOn(String node) {
        for (int i = 1; i < urls.size() && current.equals(node); i++) {
            Long failed = failedAt.get(after(node, i));
            if (failed == null || System.nanoTime() - failed > AVOID_NANOS) {
                current = after(node, i);
            }
        }
    }

    private String after(String node, int steps) {
        return urls.get((urls.indexOf(node) + steps) % urls.size());
    }
}

package io.github.decreetx.tests;

import io.github.decreetx.Decree;
import java.time.Duration;

/** The tests' cluster has one node, so their clients wait for it as long as a busy machine needs. */
final class Clients {
    static final String REQUEST_TIMEOUT = "decree.request-timeout=2m";

    private Clients() {}

    static Decree.Builder builder() {
        return Decree.builder().requestTimeout(Duration.ofMinutes(2));
    }
}

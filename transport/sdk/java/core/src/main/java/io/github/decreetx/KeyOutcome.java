package io.github.decreetx;

import java.util.Map;

/**
 * The outcome of the request with an idempotency key.
 *
 * @param outcome "committed", "aborted" or "undecided"; only the last can still change
 * @param result the commit, or null for another outcome
 * @param values what a participant returned with its no vote
 */
public record KeyOutcome(String outcome, Result<Object> result, Map<String, Object> values) {
    @Override
    public String toString() {
        return outcome; // The values can hold secrets.
    }
}

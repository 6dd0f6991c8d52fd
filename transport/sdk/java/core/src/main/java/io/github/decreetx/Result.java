package io.github.decreetx;

import java.util.List;
import java.util.Map;

/**
 * A committed transaction.
 *
 * @param txid its ID, or null if it was a local transaction that decree has not seen
 * @param value what the application's function returned
 * @param results what each branch that decree ran returned, by participant
 * @param owed the participants that have not acknowledged the commit yet
 * @param replayed whether an earlier request with the same key ran the transaction
 */
public record Result<T>(String txid, T value, Map<String, Object> results, List<String> owed, boolean replayed) {
    <U> Result<U> withValue(U other) {
        return new Result<>(txid, other, results, owed, replayed);
    }
}

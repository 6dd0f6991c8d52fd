package io.github.decreetx;

/** The transaction may or may not have committed. Repeat it with the same key, or run "decree tx inquire", to find out. */
public final class UnknownOutcomeException extends DecreeException {
    private static final long serialVersionUID = 1;

    UnknownOutcomeException(String txid, Throwable cause) {
        super("the outcome of " + describe(txid) + " is unknown: " + cause.getMessage(), txid, cause);
    }
}

package io.github.decreetx;

/** The library was used in a way that cannot be atomic. The message says what to change. */
public final class RefusedException extends DecreeException {
    private static final long serialVersionUID = 1;

    /** Ends the message about a write that could be meant to survive a rollback. */
    static final String ESCAPE = ". To work outside the transaction, suspend it, in Spring with the propagation NOT_SUPPORTED or REQUIRES_NEW";

    RefusedException(String message) {
        super(message, null, null);
    }
}

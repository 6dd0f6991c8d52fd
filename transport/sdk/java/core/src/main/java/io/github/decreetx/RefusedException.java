package io.github.decreetx;

/** The library was used in a way that cannot be atomic. The message says what to change. */
public final class RefusedException extends DecreeException {
    private static final long serialVersionUID = 1;

    RefusedException(String message) {
        super(message, null, null);
    }
}

package io.github.decreetx;

/** No node could serve a request in time. This call has not committed anything. */
public final class UnavailableException extends DecreeException {
    private static final long serialVersionUID = 1;

    UnavailableException(String txid, Throwable cause) {
        super("no decree node could serve the request: " + cause.getMessage(), txid, cause);
    }
}

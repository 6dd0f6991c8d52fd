package io.github.decreetx;

/** No node could serve a request in time. This call has not committed anything. */
public final class UnavailableException extends DecreeException {
    private static final long serialVersionUID = 1;

    UnavailableException(String txid, int nodes, String lastError) {
        super("decree is unavailable on " + (nodes == 1 ? "its endpoint" : "all " + nodes + " endpoints") + "; the last error was: " + lastError,
                txid, null);
    }
}

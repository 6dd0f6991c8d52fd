package io.github.decreetx;

/** The base class of this library's errors. The JTA methods report one as the cause of their own exceptions. */
public abstract class DecreeException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** What has committed despite this error, or null. */
    volatile String separateCommits;

    private final String txid;

    DecreeException(String message, String txid, Throwable cause) {
        super(message, cause);
        this.txid = txid;
    }

    /** Returns the transaction's ID, or null if it has none. */
    public String txid() {
        return txid;
    }

    static String describe(String txid) {
        return txid == null ? "the transaction" : "transaction " + txid;
    }

    @Override
    public String getMessage() {
        return separateCommits == null ? super.getMessage() : super.getMessage() + "; " + separateCommits;
    }
}

package io.github.decreetx;

import java.util.Map;

/** The transaction was aborted and changed nothing. */
public final class AbortedException extends DecreeException {
    private static final long serialVersionUID = 1;

    /** It may be null. */
    final String detail;

    private final String code;
    private final String participant;
    private final boolean retry;
    private final boolean noRerun;
    private final transient Map<String, Object> values;

    /** The reason has the fields of the HTTP API. */
    AbortedException(String txid, Map<String, Object> reason, Throwable cause) {
        super(message(txid, reason), txid, cause);
        detail = Json.text(reason, "detail");
        code = Json.text(reason, "code");
        participant = Json.text(reason, "participant");
        retry = Json.flag(reason, "retry");
        noRerun = Json.flag(reason, "no_rerun");
        values = Json.object(reason.get("values"));
    }

    AbortedException(String txid, String code, String detail, boolean retry, Throwable cause) {
        this(txid, Map.of("code", code, "detail", detail, "retry", retry), cause);
    }

    private static String message(String txid, Map<String, Object> reason) {
        String participant = Json.text(reason, "participant");
        String detail = Json.text(reason, "detail");
        return describe(txid) + " was aborted" + (participant == null ? "" : " by " + participant)
                + ": " + (detail == null ? reason.get("code") : detail)
                + (Json.flag(reason, "no_rerun")
                        ? "; it is not run again automatically, because it may already have called a participant that has prepare_last"
                        : "");
    }

    /** Returns the kind of abort, such as "vote" or "timeout". It is "database" if the cause is an error of a database. */
    public String code() {
        return code;
    }

    /** Returns the participant that caused the abort, or null. */
    public String participant() {
        return participant;
    }

    /** Returns whether another attempt can succeed. */
    public boolean retry() {
        return retry;
    }

    /** Returns whether a participant with prepare_last may have been called, so that the work must not run again automatically. */
    public boolean noRerun() {
        return noRerun;
    }

    /** Returns what the participant returned with its no vote. It can hold secrets, so it is neither printed nor serialized. */
    public Map<String, Object> values() {
        return values == null ? Map.of() : values;
    }
}

package io.github.decreetx;

import java.util.Map;

/** The API's response for a decided transaction. */
record Decision(Map<String, Object> fields) {
    String txid() {
        return Json.text(fields, "txid");
    }

    boolean committed() {
        return "committed".equals(fields.get("outcome"));
    }

    boolean aborted() {
        return "aborted".equals(fields.get("outcome"));
    }

    boolean damaged() {
        return Json.text(fields, "damage") != null;
    }

    Map<String, Object> reason() {
        return Json.object(fields.get("reason"));
    }

    /** Returns the error that reports any decision other than a commit without damage. */
    DecreeException error(Throwable cause) {
        if (damaged()) {
            return new DamagedException(txid(), committed(), Json.text(fields, "damage"), cause);
        }
        return aborted()
                ? new AbortedException(txid(), reason(), cause)
                : new UnknownOutcomeException(txid(), new IllegalStateException("the response has no outcome"));
    }

    /** Returns the result of a commit without damage, and throws for any other decision. */
    Result<Object> result() {
        if (!committed() || damaged()) {
            throw error(null);
        }
        return new Result<>(txid(), fields.get("value"), Json.object(fields.get("results")), Json.texts(fields.get("owed")),
                Json.flag(fields, "replayed"));
    }
}

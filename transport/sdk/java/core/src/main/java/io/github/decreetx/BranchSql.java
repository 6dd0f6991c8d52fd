package io.github.decreetx;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.List;
import java.util.Map;
import java.util.function.UnaryOperator;

/** decree's statements for one branch. In a template they have placeholders, and only there are xid and adopt set. */
record BranchSql(String dialect, List<String> begin, List<String> adopt, List<String> prepare, List<String> rollback,
        List<String> discard, String xid, String lockName, boolean serializable) {

    static BranchSql parse(Object json) {
        Map<String, Object> sql = Json.object(json);
        return new BranchSql(Json.text(sql, "dialect"), list(sql, "begin"), list(sql, "adopt"), list(sql, "prepare"),
                list(sql, "rollback"), list(sql, "discard"), Json.text(sql, "xid"), Json.text(sql, "lock_name"),
                Json.flag(sql, "serializable"));
    }

    /** Leaves out the empty transaction that protects against late statements, because this library stops those itself. */
    private static List<String> list(Map<String, Object> sql, String name) {
        return Json.texts(sql.get(name)).stream().filter(text -> !text.matches("(BEGIN|START TRANSACTION) READ ONLY")).toList();
    }

    /** Replaces a template's placeholders. */
    BranchSql fill(String txid) {
        String millis = Long.toString(millis(txid));
        String lock = Long.toString(hash(lockName.replace("{txid}", txid)));
        UnaryOperator<String> one = text -> text.replace("{txid}", txid).replace("{millis}", millis).replace("{lock}", lock);
        UnaryOperator<List<String>> all = statements -> statements.stream().map(one).toList();
        return new BranchSql(dialect, all.apply(begin), all.apply(adopt), all.apply(prepare), all.apply(rollback), all.apply(discard),
                xid == null ? null : one.apply(xid), null, serializable);
    }

    /** Returns the Unix time in a txid. */
    static long millis(String txid) {
        return Long.parseLong(txid.substring(0, 8) + txid.substring(9, 13), 16);
    }

    static long hash(String text) {
        try {
            return ByteBuffer.wrap(MessageDigest.getInstance("SHA-256").digest(text.getBytes(StandardCharsets.UTF_8))).getLong();
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("every Java runtime must have SHA-256", e);
        }
    }
}

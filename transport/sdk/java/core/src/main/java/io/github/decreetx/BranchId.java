package io.github.decreetx;

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.transaction.xa.Xid;

/**
 * The XID of a branch at an XA participant. Its parts are "TXID.CLUSTER" and "SEQUENCE.PARTICIPANT", where CLUSTER is a hash of the
 * cluster's ID. Prepared branches outlive the process, so this format must not change.
 */
final class BranchId implements Xid {
    /** "dcXA" in ASCII. */
    private static final int FORMAT = 0x64635841;
    /** A longer name and the sequence number might not fit into 64 bytes. */
    private static final Pattern READABLE_NAME = Pattern.compile("[\\w.-]{1,53}");
    private static final Pattern GLOBAL = Pattern.compile("([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})\\.(.+)");
    private static final Pattern QUALIFIER = Pattern.compile("\\d+\\.(.+)");

    /** The JDBC connection that has started this branch, or null. A pool can hide its XAResource, but passes the XID on to it. */
    volatile XaConnectionGuard connection;
    /** What that connection applies when it starts the branch, or null. */
    volatile XaSettings settings;

    private final String global;
    private final String qualifier;

    /** Creates and recognizes the XIDs of one participant. While the cluster is null, their branches must not prepare. */
    record Namespace(String cluster, String clusterPart, String participantPart) {
        Namespace(String cluster, String participant) {
            this(cluster, cluster == null ? "local" : hash(cluster),
                    READABLE_NAME.matcher(participant).matches() ? participant : "#" + hash(participant));
        }

        BranchId create(String txid, int sequence) {
            return new BranchId(txid + "." + clusterPart, sequence + "." + participantPart);
        }

        /** Returns null for the XID of another transaction manager, cluster or participant. */
        String txidOf(Xid xid) {
            if (xid == null || xid.getFormatId() != FORMAT) {
                return null;
            }
            Matcher global = GLOBAL.matcher(text(xid.getGlobalTransactionId()));
            Matcher qualifier = QUALIFIER.matcher(text(xid.getBranchQualifier()));
            boolean own = global.matches() && global.group(2).equals(clusterPart)
                    && qualifier.matches() && qualifier.group(1).equals(participantPart);
            return own ? global.group(1) : null;
        }
    }

    private BranchId(String global, String qualifier) {
        this.global = global;
        this.qualifier = qualifier;
    }

    /** Returns a text with which XIDs of any class can be compared. */
    static String key(Xid xid) {
        return xid.getFormatId() + Arrays.toString(xid.getGlobalTransactionId()) + Arrays.toString(xid.getBranchQualifier());
    }

    private static String hash(String text) {
        return HexFormat.of().toHexDigits(BranchSql.hash(text));
    }

    private static String text(byte[] bytes) {
        return bytes == null ? "" : new String(bytes, StandardCharsets.US_ASCII);
    }

    @Override
    public int getFormatId() {
        return FORMAT;
    }

    @Override
    public byte[] getGlobalTransactionId() {
        return global.getBytes(StandardCharsets.US_ASCII);
    }

    @Override
    public byte[] getBranchQualifier() {
        return qualifier.getBytes(StandardCharsets.US_ASCII);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Xid xid && key(this).equals(key(xid));
    }

    @Override
    public int hashCode() {
        return global.hashCode() ^ qualifier.hashCode();
    }

    @Override
    public String toString() {
        return global + ":" + qualifier;
    }
}

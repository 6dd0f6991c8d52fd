package io.github.decreetx;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * Carries out a decision for the XIDs that one transaction has at one participant, and combines the results into the single ending that
 * decree records. The committing thread and recovery both use it. It is not safe for concurrent use.
 */
final class XaEnding {
    enum Outcome { COMMITTED, ROLLED_BACK, UNKNOWN, MISSING, FAILED }

    /** Lists the resource's branches again. */
    interface Scan {
        List<Xid> run() throws Exception;
    }

    private static final String INSUFFICIENT_PRIVILEGE = "42501";

    final String cluster;
    final String txid;
    /** The locations in which the branch has been looked for. decree compares them with those of the vote. */
    final Set<String> searched = new TreeSet<>();

    private final Outcome decided;
    private final boolean recovering;
    private final List<XaErrors.Call> forgets = new ArrayList<>();
    private Outcome outcome;
    private boolean anyFailed;
    private Exception error;

    XaEnding(String cluster, String txid, boolean commit, boolean recovering) {
        this.cluster = cluster;
        this.txid = txid;
        this.recovering = recovering;
        decided = commit ? Outcome.COMMITTED : Outcome.ROLLED_BACK;
    }

    /** Commits or rolls back a prepared branch, and returns whether the resource did so without an error. */
    boolean finish(XAResource resource, Xid xid, Scan scan) {
        try {
            finishAsOwner(resource, xid, decided == Outcome.COMMITTED ? () -> resource.commit(xid, false) : () -> resource.rollback(xid));
            add(decided);
            return true;
        } catch (Exception e) {
            error = e;
            if (XaErrors.isHeuristic(e)) {
                forgets.add(() -> resource.forget(xid));
            }
            add(interpret(resource, xid, scan));
            return false;
        }
    }

    /** PostgreSQL lets only the role that has prepared a branch finish it, and the session no longer has the role of a SET LOCAL ROLE. */
    private static void finishAsOwner(XAResource resource, Xid xid, XaErrors.Call finish) throws Exception {
        try {
            finish.run();
        } catch (XAException e) {
            Connection postgres = (resource instanceof NamedResource named ? named : new NamedResource(null, resource)).postgres;
            if (postgres == null || !(e.getCause() instanceof SQLException cause) || !INSUFFICIENT_PRIVILEGE.equals(cause.getSQLState())) {
                throw e;
            }
            boolean autoCommit = postgres.getAutoCommit();
            postgres.setAutoCommit(true);
            String gid = xid.getFormatId() + "_" + Base64.getEncoder().encodeToString(xid.getGlobalTransactionId()) + "_"
                    + Base64.getEncoder().encodeToString(xid.getBranchQualifier());
            XaMarkers.ask(postgres, "SELECT set_config('decree.role', current_setting('role'), false);"
                    + " SELECT set_config('role', owner, false) FROM pg_prepared_xacts WHERE gid = '" + gid + "'");
            try {
                finish.run();
            } finally {
                XaMarkers.ask(postgres, "SELECT set_config('role', current_setting('decree.role'), false)");
                postgres.setAutoCommit(autoCommit);
            }
        }
    }

    private Outcome interpret(XAResource resource, Xid xid, Scan scan) {
        if (XaErrors.isRollback(error)) {
            // MariaDB gives this response for a prepared branch that has changed nothing, once its session has ended.
            boolean empty = recovering && XaErrors.code(error) == XAException.XA_RBROLLBACK
                    && NamedResource.unwrap(resource).getClass().getName().startsWith("org.mariadb.");
            return empty ? decided : Outcome.ROLLED_BACK;
        }
        return switch (XaErrors.code(error)) {
            case XAException.XA_HEURCOM -> Outcome.COMMITTED;
            case XAException.XA_HEURRB -> Outcome.ROLLED_BACK;
            case XAException.XA_HEURMIX, XAException.XA_HEURHAZ -> Outcome.UNKNOWN;
            // By the standard, both mean that the branch is gone. However, MariaDB reports the first while another session holds the
            // branch, and some drivers report the second for any error.
            case XAException.XAER_NOTA, XAException.XAER_RMERR -> isGone(xid, scan) ? afterLoss() : Outcome.FAILED;
            default -> Outcome.FAILED;
        };
    }

    private Outcome afterLoss() {
        if (decided == Outcome.ROLLED_BACK) {
            return decided;
        }
        // XAER_RMERR can mean a rollback, so decree must not count the branch as committed. first_attempt has the same effect.
        return recovering && XaErrors.code(error) == XAException.XAER_RMERR ? Outcome.UNKNOWN : Outcome.MISSING;
    }

    private static boolean isGone(Xid xid, Scan scan) {
        try {
            return scan.run().stream().map(BranchId::key).noneMatch(BranchId.key(xid)::equals);
        } catch (Exception e) {
            return false;
        }
    }

    /** Lets the marker rows settle a commit of which no part is prepared any more. Some parts may have been lost. */
    void consult(XaMarkers markers) {
        boolean open = decided == Outcome.COMMITTED && (outcome() == Outcome.MISSING || recovering && outcome() == decided);
        Outcome proven = open ? markers.read(cluster, txid) : null;
        if (proven != null) {
            searched.add(XaMarkers.LOCATION);
            outcome = proven == Outcome.MISSING ? outcome : proven;
        }
    }

    /** Adds the outcome of one XID. */
    void add(Outcome next) {
        anyFailed |= next == Outcome.FAILED;
        if (outcome == null || outcome == next || outcome == decided && isInconclusive(next)) {
            outcome = next;
        } else if (isInconclusive(outcome) && isInconclusive(next)) {
            outcome = Outcome.FAILED; // Another instance may have finished both.
        } else if (next != decided || !isInconclusive(outcome)) {
            outcome = Outcome.UNKNOWN;
        }
    }

    private static boolean isInconclusive(Outcome outcome) {
        return outcome == Outcome.FAILED || outcome == Outcome.MISSING;
    }

    Outcome outcome() {
        return outcome == null ? Outcome.MISSING : outcome;
    }

    /** Returns the resource's last error, or null. */
    Exception error() {
        return error;
    }

    boolean mayBeDamage() {
        return outcome() != decided && outcome() != Outcome.FAILED;
    }

    boolean needsForget() {
        return !forgets.isEmpty();
    }

    /** It must not be called before decree has recorded the ending, because the resource has the only other record. */
    void forget() {
        if (!anyFailed) { // Recovery would otherwise find only the remaining XID, and report the whole branch as committed.
            forgets.forEach(XaErrors::quietly);
        }
    }

    DamagedException damage() {
        String kind = outcome == Outcome.COMMITTED ? "heuristic-commit" : outcome == Outcome.ROLLED_BACK ? "heuristic-abort" : "heuristic-hazard";
        return new DamagedException(txid, decided == Outcome.COMMITTED, kind, error);
    }

    Map<String, Object> toJson() {
        return Json.members("txid", txid, "ending", outcome().name().toLowerCase(Locale.ROOT),
                "detail", error == null ? null : XaClient.shorten(XaErrors.describe(error)),
                "first_attempt", outcome() == Outcome.MISSING && !recovering ? true : null,
                "searched", searched.isEmpty() ? null : List.copyOf(searched));
    }
}

package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.util.concurrent.CompletionException;
import javax.transaction.xa.XAException;

/** Classifies and describes the errors of XA resources. */
final class XaErrors {
    static final System.Logger LOG = System.getLogger(XaParticipant.class.getName());

    interface Call {
        void run() throws Exception;
    }

    private XaErrors() {}

    /** An exception of another class says as little about the branch as a lost connection does. */
    static int code(Exception error) {
        return error instanceof XAException e ? e.errorCode : XAException.XAER_RMFAIL;
    }

    static boolean isRollback(Exception error) {
        return code(error) >= XAException.XA_RBBASE && code(error) <= XAException.XA_RBEND;
    }

    /** Returns whether the resource keeps the branch until a call of forget. */
    static boolean isHeuristic(Exception error) {
        return code(error) >= XAException.XA_HEURMIX && code(error) <= XAException.XA_HEURHAZ;
    }

    static boolean isRetryable(Exception error) {
        return switch (code(error)) {
            case XAException.XA_RBDEADLOCK, XAException.XA_RBTIMEOUT, XAException.XA_RBTRANSIENT -> true;
            default -> SqlErrors.isRetryable(error);
        };
    }

    static String describe(Exception error) {
        if (!(error instanceof XAException)) {
            return error instanceof CompletionException && error.getCause() instanceof Exception cause ? describe(cause) : error.toString();
        }
        String name = switch (code(error)) {
            case XAException.XA_HEURCOM -> "XA_HEURCOM";
            case XAException.XA_HEURRB -> "XA_HEURRB";
            case XAException.XA_HEURMIX -> "XA_HEURMIX";
            case XAException.XA_HEURHAZ -> "XA_HEURHAZ";
            case XAException.XAER_NOTA -> "XAER_NOTA";
            case XAException.XAER_RMERR -> "XAER_RMERR";
            case XAException.XAER_RMFAIL -> "XAER_RMFAIL";
            default -> (isRollback(error) ? "XA rollback code " : "XA error code ") + code(error);
        };
        Object detail = error.getMessage() != null ? error.getMessage() : error.getCause();
        return detail == null ? name : name + ": " + detail;
    }

    /** Follows a chain of getters of a driver that this library does not depend on. It returns null if one is missing or fails. */
    static Object get(Object value, String... getters) {
        try {
            for (String getter : getters) {
                value = value == null ? null : value.getClass().getMethod(getter).invoke(value);
            }
            return value;
        } catch (ReflectiveOperationException e) {
            return null;
        }
    }

    /** Makes a call whose failure cannot change an outcome, and returns whether it succeeded. */
    static boolean quietly(Call call) {
        try {
            call.run();
            return true;
        } catch (Exception e) {
            LOG.log(Level.DEBUG, "An optional call failed", e);
            return false;
        }
    }
}

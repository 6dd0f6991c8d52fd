package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import jakarta.transaction.Status;
import java.util.function.Supplier;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/**
 * Lets decree pause a listener container during an outage. Only the first receive of a listener's transaction is the container's own.
 * The application's receives are never paused, because it would take their result for an empty queue.
 *
 * @param xa whether this is for the containers whose connection factory is an XA participant, or for the others
 */
record ListenerPause(Supplier<Decree> decree, boolean xa) {
    /** Returns the start of the name of a listener container's transactions. */
    static String transactionPrefix(boolean xa) {
        return xa ? "XA JMS listener " : "JMS listener ";
    }

    /** Returns whether the thread's next receive is that of a listener container. */
    boolean appliesToNextReceive() {
        if (!String.valueOf(TransactionSynchronizationManager.getCurrentTransactionName()).startsWith(transactionPrefix(xa))) {
            return false;
        }
        var manager = decree.get().transactionManager();
        return manager.getStatus() != Status.STATUS_NO_TRANSACTION && manager.getResource(ListenerPause.class) == null;
    }

    /** Runs one of a consumer's receive methods, or returns null if its listener is paused. */
    Object receive(Object destination, XaProxy.Call call) throws Throwable {
        if (!appliesToNextReceive()) {
            return call.proceed();
        }
        decree.get().transactionManager().putResource(ListenerPause.class, true);
        return decree.get().receiveForListener(String.valueOf(destination), () -> {
            try {
                return call.proceed();
            } catch (Throwable e) {
                ReflectionUtils.rethrowException(e);
                return null;
            }
        });
    }
}

package io.github.decreetx.spring;

import io.github.decreetx.Block;
import io.github.decreetx.DecreeTransaction;
import java.util.List;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/** Opens a Spring transaction scope for a block's transaction, so that all code in the block shares one EntityManager and can register callbacks. */
record SpringScope(ObjectProvider<JtaTransactionManager> managers) implements Block.Scope {
    /** Spring does not call afterBegin for a block's transaction, so a TransactionExecutionListener can also implement this. */
    interface Listener {
        void afterBlockBegin();
    }

    @Override
    public <T, E extends Exception> T run(Block.Work<T, E> work, DecreeTransaction tx) throws E {
        JtaTransactionManager manager = managers.getObject();
        TransactionStatus status = manager.getTransaction(TransactionDefinition.withDefaults());
        T value;
        try {
            manager.getTransactionExecutionListeners().stream().filter(Listener.class::isInstance).map(Listener.class::cast)
                    .forEach(Listener::afterBlockBegin);
            value = work.run(tx);
        } catch (Exception | Error e) {
            manager.rollback(status);
            throw e;
        }
        if (TransactionSynchronizationManager.isSynchronizationActive()) {
            TransactionSynchronizationManager.registerSynchronization(new DeferredCallbacks());
        }
        manager.commit(status); // Spring has not begun the JTA transaction, so it does not end it either.
        return value;
    }

    /**
     * Spring calls afterCommit when its scope ends, although a JTA transaction that it has not begun can still abort. This takes
     * the place of the other callbacks until the outcome is known.
     */
    private static final class DeferredCallbacks implements TransactionSynchronization {
        private List<TransactionSynchronization> others = List.of();

        @Override
        public void beforeCompletion() {
            others = TransactionSynchronizationManager.getSynchronizations().stream().filter(callback -> callback != this).toList();
            TransactionSynchronizationManager.clearSynchronization();
            TransactionSynchronizationManager.initSynchronization();
            TransactionSynchronizationManager.registerSynchronization(this);
        }

        @Override
        public void afterCompletion(int status) {
            try {
                if (status == STATUS_COMMITTED) {
                    TransactionSynchronizationUtils.invokeAfterCommit(others);
                }
            } finally {
                TransactionSynchronizationUtils.invokeAfterCompletion(others, status);
            }
        }
    }
}

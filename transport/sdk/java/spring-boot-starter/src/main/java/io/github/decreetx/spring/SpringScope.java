package io.github.decreetx.spring;

import io.github.decreetx.Block;
import io.github.decreetx.DecreeTransaction;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Opens a Spring transaction scope for a block's transaction, so that all code in the block shares one EntityManager and can register callbacks. */
record SpringScope(ObjectProvider<JtaTransactionManager> managers) implements Block.Scope {
    @Override
    public <T, E extends Exception> T run(Block.Work<T, E> work, DecreeTransaction tx) throws E {
        JtaTransactionManager manager = managers.getObject();
        TransactionStatus status = manager.getTransaction(TransactionDefinition.withDefaults());
        T value;
        try {
            OpenEntityManagers.join();
            value = work.run(tx);
        } catch (Exception | Error e) {
            manager.rollback(status);
            throw e;
        }
        manager.commit(status); // Spring has not begun the JTA transaction, so it does not end it either.
        return value;
    }
}

package io.github.decreetx.spring;

import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/** Recognizes the transaction in which Spring wraps a transactional test. It needs Spring's test framework. */
final class TestTransactions {
    private TestTransactions() {}

    /** Spring names a test's transaction after its method. That of a block or a TransactionTemplate has no name. */
    static boolean flushIfCurrent() {
        if (!TestTransaction.isActive() || TransactionSynchronizationManager.getCurrentTransactionName() == null || isInTransactionalMethod()) {
            return false;
        }
        TransactionSynchronizationUtils.triggerFlush();
        if (SetupCheck.HAS_JPA) {
            TransactionSynchronizationManager.getResourceMap().values().forEach(Jpa::clear);
        }
        return true;
    }

    private static boolean isInTransactionalMethod() {
        try {
            TransactionAspectSupport.currentTransactionStatus();
            return true;
        } catch (NoTransactionException e) {
            return false;
        }
    }

    /** This is a class of its own, so that the rest loads without JPA. */
    private static final class Jpa {
        /** A block has its own EntityManager, so the test's would otherwise keep returning the entities from before the block. */
        static void clear(Object resource) {
            if (resource instanceof EntityManagerHolder holder) {
                holder.getEntityManager().clear();
            }
        }
    }
}

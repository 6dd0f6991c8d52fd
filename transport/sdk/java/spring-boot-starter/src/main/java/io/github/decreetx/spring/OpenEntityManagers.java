package io.github.decreetx.spring;

import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.SynchronizationType;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ConcurrentReferenceHashMap;

/**
 * Makes the EntityManager of open-in-view join each transaction at its start, as JpaTransactionManager does. Under JTA, Spring
 * joins it only when it is used, so a change to an entity that was loaded earlier would be neither committed nor rolled back.
 */
final class OpenEntityManagers implements BeanPostProcessor, TransactionExecutionListener {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof JtaTransactionManager manager && !manager.getTransactionExecutionListeners().contains(this)) {
            manager.addListener(this);
        }
        return bean;
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure == null && SetupCheck.HAS_JPA && !TransactionSynchronizationManager.getResourceMap().isEmpty()) {
            List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet()).forEach(Jpa::join);
        }
    }

    /** This is a class of its own, so that the rest loads without JPA. */
    private static final class Jpa {
        private static final Map<EntityManagerFactory, Boolean> USES_JTA = new ConcurrentReferenceHashMap<>();

        /** Before version 3.2, JPA has no getTransactionType, but a resource-local factory must reject a synchronization type. */
        private static boolean usesJta(EntityManagerFactory factory) {
            try {
                factory.createEntityManager(SynchronizationType.UNSYNCHRONIZED).close();
                return true;
            } catch (IllegalStateException e) {
                return false;
            }
        }

        static void join(Object resource) {
            if (resource instanceof EntityManagerFactory factory && USES_JTA.computeIfAbsent(factory, Jpa::usesJta)) {
                EntityManagerFactoryUtils.getTransactionalEntityManager(factory);
            }
        }
    }
}

package io.github.decreetx.spring;

import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.PersistenceUnitTransactionType;
import java.util.List;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Makes the EntityManager of open-in-view join each transaction at its start, as JpaTransactionManager does. Under JTA, Spring
 * joins it only when it is used, so a change to an entity that was loaded earlier would be neither committed nor rolled back.
 */
final class OpenEntityManagers implements BeanPostProcessor, TransactionExecutionListener {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof JtaTransactionManager manager) {
            manager.addListener(this);
        }
        return bean;
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure == null) {
            join();
        }
    }

    static void join() {
        if (SetupCheck.HAS_JPA && !TransactionSynchronizationManager.getResourceMap().isEmpty()) {
            List.copyOf(TransactionSynchronizationManager.getResourceMap().keySet()).forEach(Jpa::join);
        }
    }

    /** This is a class of its own, so that the rest loads without JPA. */
    private static final class Jpa {
        static void join(Object resource) {
            if (resource instanceof EntityManagerFactory factory && factory.getTransactionType() == PersistenceUnitTransactionType.JTA) {
                EntityManagerFactoryUtils.getTransactionalEntityManager(factory);
            }
        }
    }
}

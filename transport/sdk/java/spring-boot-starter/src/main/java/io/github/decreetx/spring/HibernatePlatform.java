package io.github.decreetx.spring;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.transaction.Synchronization;
import jakarta.transaction.UserTransaction;
import org.hibernate.engine.transaction.jta.platform.internal.AbstractJtaPlatform;

/** Gives Hibernate the transaction manager. */
final class HibernatePlatform extends AbstractJtaPlatform {
    private static final long serialVersionUID = 1;

    private final transient DecreeTransactionManager manager;

    HibernatePlatform(DecreeTransactionManager manager) {
        this.manager = manager;
    }

    @Override
    protected DecreeTransactionManager locateTransactionManager() {
        return manager;
    }

    /** Hibernate must leave the transaction before Spring's after-commit callbacks, which are interposed, can start another. */
    @Override
    public void registerSynchronization(Synchronization callback) {
        manager.registerInterposedSynchronization(new Synchronization() {
            @Override
            public void beforeCompletion() {
                LateWrites.startWatching(manager);
                callback.beforeCompletion();
            }

            @Override
            public void afterCompletion(int status) {
                callback.afterCompletion(status);
            }
        });
    }

    @Override
    protected UserTransaction locateUserTransaction() {
        return manager;
    }
}

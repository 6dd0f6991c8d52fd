package io.github.decreetx.spring;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.transaction.TransactionManager;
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
    protected TransactionManager locateTransactionManager() {
        return manager;
    }

    @Override
    protected UserTransaction locateUserTransaction() {
        return manager;
    }
}

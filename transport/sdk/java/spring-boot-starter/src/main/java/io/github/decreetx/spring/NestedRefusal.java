package io.github.decreetx.spring;

import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.RefusedException;
import org.springframework.transaction.NestedTransactionNotSupportedException;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;

/**
 * Refuses the propagation NESTED inside a transaction, which then rolls back. The caller of such a method usually catches its exceptions,
 * and would otherwise commit without the method's work. Savepoints cannot replace it: they do not undo an early prepare, a JMS message or
 * the state of an EntityManager, and they would undo the statements with which a database has become a branch in the meantime.
 */
record NestedRefusal(DecreeTransactionManager manager) implements TransactionExecutionListener {
    @Override
    public void beforeBegin(TransactionExecution transaction) {
        if (transaction.isNested()) {
            RefusedException refused = manager.refuse("decree does not support the propagation NESTED inside a transaction; use REQUIRED, "
                    + "or REQUIRES_NEW if the work may commit on its own, or set a savepoint on the JDBC connection");
            throw new NestedTransactionNotSupportedException(refused.getMessage(), refused);
        }
    }
}

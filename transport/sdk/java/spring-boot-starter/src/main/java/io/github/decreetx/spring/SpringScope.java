package io.github.decreetx.spring;

import io.github.decreetx.Block;
import io.github.decreetx.DecreeTransaction;
import io.github.decreetx.DecreeTransactionManager;
import java.util.ArrayList;
import java.util.List;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.ResourceHolderSynchronization;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Opens a Spring transaction scope for a block's transaction, so that all code in the block shares one EntityManager and can register callbacks. */
record SpringScope(ObjectProvider<JtaTransactionManager> managers) implements Block.Scope {
    private static final boolean HAS_HIBERNATE =
            SetupCheck.HAS_JPA && ClassUtils.isPresent("org.hibernate.Session", SpringScope.class.getClassLoader());

    /** A block in a method with NOT_SUPPORTED would otherwise share that method's connections, sessions and callbacks. */
    @Override
    public Runnable suspend() {
        return TransactionSynchronizationManager.isSynchronizationActive() ? new Suspension().begin() : () -> { };
    }

    @Override
    public <T, E extends Exception> T run(Block.Work<T, E> work, DecreeTransaction tx) throws E {
        JtaTransactionManager manager = managers.getObject();
        TransactionStatus status = manager.getTransaction(TransactionDefinition.withDefaults());
        T value;
        try {
            // Spring calls afterBegin only for a transaction that it has begun, but the starter's own listeners must also see blocks.
            manager.getTransactionExecutionListeners().stream().filter(SpringScope::isOwn).forEach(listener -> listener.afterBegin(status, null));
            value = work.run(tx);
        } catch (Exception | Error e) {
            manager.rollback(status);
            throw e;
        }
        if (TransactionSynchronizationManager.isSynchronizationActive()) {
            TransactionSynchronizationManager.registerSynchronization(new DeferredCallbacks(manager, new ArrayList<>()));
        }
        manager.commit(status); // Spring has not begun the JTA transaction, so it does not end it either.
        return value;
    }

    @Override
    public <T, E extends Exception> Block.Work<T, E> guardRetries(Block.Work<T, E> work) {
        return HAS_HIBERNATE && managers.getObject().getTransactionManager() instanceof DecreeTransactionManager manager
                ? DetachedEntities.guard(work, manager) : work;
    }

    @Override
    public boolean flushIfTestTransaction() {
        return ClassUtils.isPresent("org.springframework.test.context.transaction.TestTransaction", SpringScope.class.getClassLoader())
                && TestTransactions.flushIfCurrent();
    }

    /** Returns whether a callback has work that only a known commit starts. Most of Spring's own only release a resource. */
    private static boolean waitsForCommit(TransactionSynchronization callback) {
        if (callback.getClass().getPackage() == TransactionPhase.class.getPackage()) {
            return call(callback, "getTransactionPhase") == TransactionPhase.AFTER_COMMIT;
        }
        Class<?> owner = ClassUtils.getMethod(callback.getClass(), "afterCommit").getDeclaringClass();
        return owner == ResourceHolderSynchronization.class ? !(Boolean) call(callback, "shouldReleaseBeforeCompletion")
                : owner != TransactionSynchronization.class && !isOwn(callback);
    }

    private static boolean isOwn(Object callback) {
        return callback.getClass().getPackage() == SpringScope.class.getPackage();
    }

    private static Object call(Object callback, String name) {
        return ReflectionUtils.invokeMethod(FrameworkNames.require(callback.getClass(), name, "find a joined block's callbacks"), callback);
    }

    /** Spring lets only a transaction manager suspend a scope. */
    private static final class Suspension extends JtaTransactionManager {
        private static final long serialVersionUID = 1;

        Runnable begin() {
            SuspendedResourcesHolder scope = suspend(null);
            return () -> resume(null, scope);
        }
    }

    /**
     * Spring calls afterCommit when its scope ends, although a JTA transaction that it has not begun can still abort. This takes
     * the place of the other callbacks until the outcome is known.
     */
    private record DeferredCallbacks(JtaTransactionManager spring, List<TransactionSynchronization> others) implements TransactionSynchronization {
        @Override
        public void beforeCompletion() {
            TransactionSynchronizationManager.getSynchronizations().stream().filter(callback -> callback != this).forEach(others::add);
            TransactionSynchronizationManager.clearSynchronization();
            TransactionSynchronizationManager.initSynchronization();
            TransactionSynchronizationManager.registerSynchronization(this);
            // Spring would only log an exception here, but a refusal also fails the block's commit.
            if (spring.getTransactionManager() instanceof DecreeTransactionManager manager && manager.isJoined()) {
                others.stream().filter(SpringScope::waitsForCommit).findFirst().ifPresent(callback -> manager.refuse("a joined block ends before "
                        + "the decision, so its after-commit callback " + callback.getClass().getName() + " would never run; "
                        + "use decree.current().add for the effect, or leave it to the calling service"));
            }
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

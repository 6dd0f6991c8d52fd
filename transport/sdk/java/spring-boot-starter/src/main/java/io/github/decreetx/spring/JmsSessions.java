package io.github.decreetx.spring;

import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Session;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jms.connection.JmsResourceHolder;
import org.springframework.jms.connection.SynchedLocalTransactionFailedException;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.support.JmsUtils;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Gives each transaction a transacted session for every connection factory that it uses. Without XA, the session commits just after
 * the transaction. A JmsTemplate finds the session by its factory, so the template need not be a bean, and works as usual outside
 * transactions.
 */
final class JmsSessions implements BeanPostProcessor, TransactionExecutionListener, SpringScope.Listener {
    /** Marks the connection factories and connections of XA participants. */
    public interface Enlisting {}

    private final List<String> excludedNames;
    private final List<ConnectionFactory> excluded = new CopyOnWriteArrayList<>();
    private final CopyOnWriteArrayList<ConnectionFactory> factories = new CopyOnWriteArrayList<>();
    private final AtomicBoolean warned = new AtomicBoolean();

    JmsSessions(List<String> excludedNames) {
        this.excludedNames = excludedNames;
    }

    /** Returns the name for the transactions of a listener container, which opens its own session with this factory. */
    static String listenerTransaction(ConnectionFactory factory) {
        return "JMS listener " + System.identityHashCode(factory);
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof JtaTransactionManager manager) {
            manager.addListener(this);
        } else if (bean instanceof ConnectionFactory factory) {
            if (excludedNames.contains(name)) {
                excluded.add(factory);
            }
            include(factory);
        } else if (bean instanceof JmsTemplate template) {
            include(template.getConnectionFactory());
        }
        return bean;
    }

    private void include(ConnectionFactory factory) {
        if (factory != null && !excluded.contains(factory)) {
            factories.addIfAbsent(factory);
        }
    }

    void warnOnce() {
        if (!warned.getAndSet(true)) {
            LogFactory.getLog(JmsSessions.class).warn("A JMS session commits after its JTA transaction, so processing is at-least-once: "
                    + "after a crash between the two commits, received messages arrive again and sent messages are discarded. For an atomic "
                    + "commit, set decree.xa.connection-factories.NAME.bean, and give listener containers the JtaTransactionManager.");
        }
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure == null) {
            factories.stream().filter(factory -> !listenerTransaction(factory).equals(transaction.getTransactionName()))
                    .forEach(factory -> bind(factory, false));
        }
    }

    @Override
    public void afterBlockBegin() {
        factories.forEach(factory -> bind(factory, true));
    }

    private void bind(ConnectionFactory factory, boolean block) {
        JmsResourceHolder outer = (JmsResourceHolder) TransactionSynchronizationManager.getResource(factory);
        if (outer instanceof Binding) {
            return; // Spring Boot also adds this listener to the manager, so it can be called twice.
        }
        if (TransactionSynchronizationManager.isSynchronizationActive() && (factory instanceof Enlisting || !isTransacted(outer))) {
            Binding binding = new Binding(factory, outer, block);
            TransactionSynchronizationManager.registerSynchronization(binding);
            binding.resume();
        }
    }

    /** A listener's own transacted session stays in use, because it commits the replies together with the received message. */
    private static boolean isTransacted(JmsResourceHolder holder) {
        try {
            return holder != null && holder.getSession() != null && holder.getSession().getTransacted();
        } catch (JMSException e) {
            return true; // The session is broken, so a send will report the error.
        }
    }

    /** Opens its session at the first use. It hides the session of a listener around the transaction, which would ignore a rollback. */
    private final class Binding extends JmsResourceHolder implements TransactionSynchronization {
        private final ConnectionFactory factory;
        private final JmsResourceHolder outer;
        private final boolean block;
        private boolean completing;
        private boolean committed;

        Binding(ConnectionFactory factory, JmsResourceHolder outer, boolean block) {
            super(factory);
            this.factory = factory;
            this.outer = outer;
            this.block = block;
        }

        @Override
        public Session getSession() {
            try {
                if (getConnection() == null) {
                    addConnection(factory.createConnection());
                }
                if (super.getSession() == null) {
                    Connection connection = getConnection();
                    addSession(connection.createSession(true, Session.SESSION_TRANSACTED), connection);
                    if (!(connection instanceof Enlisting)) {
                        warnOnce();
                    }
                }
                return super.getSession();
            } catch (JMSException e) {
                throw JmsUtils.convertJmsAccessException(e);
            }
        }

        @Override
        public void suspend() {
            expose(outer);
        }

        @Override
        public void resume() {
            expose(this);
        }

        private void expose(JmsResourceHolder holder) {
            if (!completing) {
                TransactionSynchronizationManager.unbindResourceIfPossible(factory);
                if (holder != null) {
                    TransactionSynchronizationManager.bindResource(factory, holder);
                }
            }
        }

        /** Runs first, because Spring skips the remaining after-commit callbacks when one fails. */
        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }

        @Override
        public void beforeCompletion() {
            expose(outer);
            completing = true;
        }

        @Override
        public void afterCommit() {
            committed = true;
            try {
                commitAll();
            } catch (JMSException e) {
                throw new SynchedLocalTransactionFailedException("The transaction has committed, but its JMS session has not", e);
            }
        }

        @Override
        public void afterCompletion(int status) {
            try {
                // A joined block never learns its outcome, so it would otherwise lose every message that it sends.
                if (!committed && (status == STATUS_COMMITTED || block && status == STATUS_UNKNOWN)) {
                    afterCommit();
                }
            } finally {
                closeAll();
            }
        }
    }
}

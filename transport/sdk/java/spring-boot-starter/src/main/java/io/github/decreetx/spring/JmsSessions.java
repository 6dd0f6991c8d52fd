package io.github.decreetx.spring;

import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Session;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.TransactionSynchronizationRegistry;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.jms.connection.JmsResourceHolder;
import org.springframework.jms.connection.SingleConnectionFactory;
import org.springframework.jms.connection.SynchedLocalTransactionFailedException;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.support.JmsUtils;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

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
    private final AtomicBoolean warnedOfRefusal = new AtomicBoolean();
    private volatile TransactionSynchronizationRegistry registry;

    JmsSessions(List<String> excludedNames) {
        this.excludedNames = excludedNames;
    }

    /** Returns the name for the transactions of a listener container, which opens its own session with this factory. */
    static String listenerTransaction(ConnectionFactory factory) {
        return "JMS listener "
                + System.identityHashCode(factory == null ? null : TransactionSynchronizationUtils.unwrapResourceIfNecessary(factory));
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof JtaTransactionManager manager) {
            manager.addListener(this);
            registry = manager.getTransactionSynchronizationRegistry();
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

    /** Spring Boot gives its listeners the target of a caching factory. */
    boolean isExcluded(ConnectionFactory factory) {
        return !factories.contains(factory) && excluded.stream().anyMatch(
                bean -> bean == factory || bean instanceof SingleConnectionFactory cache && cache.getTargetConnectionFactory() == factory);
    }

    /**
     * Returns a connection that opens transacted sessions instead of ordinary ones.
     *
     * @param forListener whether a request for a transacted session comes from {@link JmsListeners} and not from the application
     * @param bound whether the sessions now belong to a transaction that will close them
     */
    Connection transacted(Connection connection, boolean forListener, BooleanSupplier bound) {
        return XaProxy.like(Connection.class, connection, call -> {
            if (!call.name().equals("createSession") || call.args().length != 2) {
                return call.proceed();
            }
            if (connection instanceof Enlisting) {
                return connection.createSession(true, Session.SESSION_TRANSACTED);
            }
            warnOnce();
            boolean requested = !forListener && (boolean) call.args()[0];
            return requested ? call.proceed() : JmsLocalSession.open(connection, (int) call.args()[1], bound, this::warnOfRefusal);
        });
    }

    private void warnOfRefusal() {
        if (!warnedOfRefusal.getAndSet(true)) {
            LogFactory.getLog(JmsSessions.class).warn("A JMS provider refuses transacted sessions, so a rollback does not undo its sends "
                    + "and receives. To turn this warning off, list its bean in decree.excluded-connection-factories.");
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

    /** Spring has unbound a listener's session by now, but an ORM's callbacks can still send messages during the last flush. */
    @Override
    public void beforeCommit(TransactionExecution transaction) {
        factories.stream().filter(factory -> listenerTransaction(factory).equals(transaction.getTransactionName()))
                .forEach(factory -> bind(factory, false));
    }

    @Override
    public void afterBlockBegin() {
        factories.forEach(factory -> bind(factory, true));
    }

    private void bind(ConnectionFactory factory, boolean block) {
        JmsResourceHolder outer = (JmsResourceHolder) TransactionSynchronizationManager.getResource(factory);
        Object key = registry == null ? null : registry.getTransactionKey();
        if (outer instanceof Binding other && Objects.equals(other.key, key)) {
            return; // Spring Boot also adds this listener to the manager, so it can be called twice.
        }
        boolean needed = factory instanceof Enlisting || outer == null || outer instanceof Binding || !isTransacted(outer.getSession());
        if (needed && TransactionSynchronizationManager.isSynchronizationActive()) {
            Binding binding = new Binding(factory, outer, key, block);
            if (key != null && registry.getTransactionStatus() == Status.STATUS_ACTIVE) {
                registry.registerInterposedSynchronization(new Unbinder(binding));
            }
            TransactionSynchronizationManager.registerSynchronization(binding);
            binding.resume();
        }
    }

    /** A listener's own transacted session stays in use, because it commits the replies together with the received message. */
    private static boolean isTransacted(Session session) {
        try {
            return session != null && session.getTransacted();
        } catch (JMSException e) {
            return true; // The session is broken, so a send will report the error.
        }
    }

    /** Ends a binding after the last flush, and before the JTA callbacks that run outside the transaction. */
    private record Unbinder(Binding binding) implements Synchronization {
        @Override
        public void beforeCompletion() {}

        @Override
        public void afterCompletion(int status) {
            if (TransactionSynchronizationManager.getResource(binding.factory) == binding) {
                binding.unbind();
            }
        }
    }

    /** Opens its session at the first use. It hides the session of a listener around the transaction, which would ignore a rollback. */
    private final class Binding extends JmsResourceHolder implements TransactionSynchronization {
        private final ConnectionFactory factory;
        private final JmsResourceHolder outer;
        private final Object key;
        private final boolean block;
        private boolean completing;
        private boolean committed;

        Binding(ConnectionFactory factory, JmsResourceHolder outer, Object key, boolean block) {
            super(factory);
            this.factory = factory;
            this.outer = outer;
            this.key = key;
            this.block = block;
        }

        @Override
        public Connection getConnection() {
            try {
                if (super.getConnection() == null) {
                    addConnection(transacted(factory.createConnection(), false, () -> !completing));
                }
                return super.getConnection();
            } catch (JMSException e) {
                throw JmsUtils.convertJmsAccessException(e);
            }
        }

        /** A template opens the session with its own settings, except in a block's last flush, which runs after Spring's scope. */
        @Override
        public Session getSession() {
            try {
                if (super.getSession() == null && !TransactionSynchronizationManager.isSynchronizationActive()) {
                    addSession(getConnection().createSession(false, Session.AUTO_ACKNOWLEDGE), getConnection());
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

        void unbind() {
            expose(outer);
            completing = true;
        }

        @Override
        public void afterCommit() {
            unbind();
            committed = true;
            try {
                if (isTransacted(super.getSession())) {
                    commitAll();
                }
            } catch (JMSException e) {
                throw new SynchedLocalTransactionFailedException("The transaction has committed, but its JMS session has not", e);
            }
        }

        @Override
        public void afterCompletion(int status) {
            unbind();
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

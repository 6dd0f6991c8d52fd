package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.TransactionSynchronizationRegistry;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import java.util.stream.Stream;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationContextAware;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jms.connection.JmsResourceHolder;
import org.springframework.jms.connection.SynchedLocalTransactionFailedException;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.support.JmsUtils;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Gives each transaction a transacted session for every connection factory that it uses. Without XA, the session commits just after
 * the transaction. A JmsTemplate finds the session by its factory, so the template need not be a bean, and works as usual outside
 * transactions.
 */
final class JmsSessions implements ApplicationContextAware, BeanPostProcessor, TransactionExecutionListener {
    /** Marks the connection factories and connections of XA participants. */
    public interface Enlisting {}

    private volatile JmsFactories factories; // set once, before the first bean is processed
    private volatile BeanChoices choices;
    private volatile ListenerPause pause;
    private volatile TransactionSynchronizationRegistry registry;

    @Override
    public void setApplicationContext(ApplicationContext context) {
        var beans = ((ConfigurableApplicationContext) context).getBeanFactory();
        choices = new BeanChoices(JmsFactories.KIND, Stream.of("nonXaJmsConnectionFactory").filter(beans::containsBean).toList(),
                context.getEnvironment());
        beans.registerSingleton("decreeJmsChoices", choices); // SetupCheck must also load without JMS.
        factories = new JmsFactories(choices, beans);
        pause = new ListenerPause(SingletonSupplier.of(() -> beans.getBean(Decree.class)), false);
    }

    JmsFactories factories() {
        return factories;
    }

    /** Returns the name for the transactions of a listener container, which opens its own session with this factory. */
    static String listenerTransaction(ConnectionFactory factory) {
        Object original = factory == null ? null : TransactionSynchronizationUtils.unwrapResourceIfNecessary(factory);
        boolean xa = original instanceof ConnectionFactory unwrapped && JmsFactories.isXa(unwrapped);
        return ListenerPause.transactionPrefix(xa) + System.identityHashCode(original);
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof JtaTransactionManager manager) {
            manager.addListener(this);
            registry = manager.getTransactionSynchronizationRegistry();
        } else if (bean instanceof ConnectionFactory factory) {
            factories.addBean(factory, name);
            if (factories.included().contains(factory) && !JmsFactories.isXa(factory) && XaProxy.EXTENSIBLE.get(factory.getClass())) {
                return new JmsDirectUse(() -> pause.decree().get().transactionManager(), name).guard(factory);
            }
        } else if (bean instanceof JmsTemplate template) {
            factories.addTemplate(template.getConnectionFactory(), name);
        } else if (!choices.hasStarted()) {
            PoolFields.values(SpringRouter.withoutProxy(bean), type -> type.startsWith("org.springframework.jms.core.")).stream()
                    .filter(JmsTemplate.class::isInstance).forEach(held -> factories.addTemplate(((JmsTemplate) held).getConnectionFactory(), name));
        }
        return bean;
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
            boolean requested = !forListener && (boolean) call.args()[0];
            return requested ? call.proceed() : JmsLocalSession.open(connection, (int) call.args()[1], bound, forListener ? pause : null);
        });
    }

    /** Returns a connection whose sessions can only browse, unless they use XA or the thread's transaction may use the factory without it. */
    private Connection checked(ConnectionFactory factory, Connection connection) {
        if (connection instanceof Enlisting || !(registry instanceof DecreeTransactionManager manager)) {
            return connection;
        }
        String refusal = !manager.isJoined() ? factories.refusal(factory) : "a joined block ends before the decision, so \""
                + factories.describe(factory) + "\" would send or acknowledge its messages although the calling service can still abort; publish "
                + "with decree.current().add, or in the calling service. To use it at once instead, do so with the propagation NOT_SUPPORTED";
        return refusal == null ? connection : XaProxy.like(Connection.class, connection, open -> {
            Object result = open.proceed();
            return !(result instanceof Session session) ? result : XaProxy.like(Session.class, session, call -> {
                Class<?> type = call.method().getReturnType();
                if (MessageProducer.class.isAssignableFrom(type) || MessageConsumer.class.isAssignableFrom(type)) {
                    throw manager.refuse(refusal);
                }
                return call.proceed();
            });
        });
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure == null) {
            factories.included().stream().filter(factory -> !listenerTransaction(factory).equals(transaction.getTransactionName()))
                    .forEach(factory -> bind(factory, !transaction.isNewTransaction()));
        }
    }

    /** Spring has unbound a listener's session by now, but an ORM's callbacks can still send messages during the last flush. */
    @Override
    public void beforeCommit(TransactionExecution transaction) {
        factories.included().stream().filter(factory -> listenerTransaction(factory).equals(transaction.getTransactionName()))
                .forEach(factory -> bind(factory, false));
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
                    addConnection(checked(factory, transacted(factory.createConnection(), false, () -> !completing)));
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
            commitSession("has committed");
        }

        private void commitSession(String outcome) {
            unbind();
            committed = true;
            try {
                if (isTransacted(super.getSession())) {
                    commitAll();
                }
            } catch (JMSException e) {
                throw new SynchedLocalTransactionFailedException(describeFailure(outcome), e);
            } catch (RuntimeException e) {
                // The application may catch the provider's own type, which cannot be given another message.
                LogFactory.getLog(JmsSessions.class).error(describeFailure(outcome) + " The error was: " + e);
                throw e;
            }
        }

        private String describeFailure(String outcome) {
            return "The transaction " + outcome + ", including its database writes, so do not repeat it. Only the commit of its JMS session on \""
                    + factories.describe(factory) + "\" failed, so the messages that it sent may be lost, and those that it received may return.";
        }

        @Override
        public void afterCompletion(int status) {
            unbind();
            try {
                // A block whose outcome is unknown may have committed, and would then lose its messages.
                if (!committed && (status == STATUS_COMMITTED || block && status == STATUS_UNKNOWN)) {
                    commitSession(status == STATUS_COMMITTED ? "has committed" : "may have committed");
                }
            } finally {
                closeAll();
            }
        }
    }
}

package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.XaParticipant;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import jakarta.jms.TransactionInProgressException;
import jakarta.jms.XAConnection;
import jakarta.jms.XAConnectionFactory;
import jakarta.jms.XASession;
import jakarta.transaction.Status;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.transaction.xa.XAResource;
import org.messaginghub.pooled.jms.JmsPoolConnection;
import org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jms.support.JmsUtils;
import org.springframework.util.Assert;

/** Pools the connections and XA sessions of a broker with pooled-jms, which enlists each session that is created in a transaction. */
class XaJmsPool implements ConnectionFactory, JmsSessions.Enlisting, AutoCloseable {
    private final JmsPoolXAConnectionFactory pool = new JmsPoolXAConnectionFactory();
    private final XAConnectionFactory provider;
    private final DecreeTransactionManager manager;
    private final XaParticipant participant;
    private final ListenerPause pause;

    XaJmsPool(Decree decree, String name, XaProperties.Resource settings, XAConnectionFactory provider) {
        checkNoFailover(name, provider);
        this.provider = provider;
        pause = new ListenerPause(() -> decree, true);
        manager = decree.transactionManager();
        participant = decree.xaParticipant(name, XaParticipant.Kind.MESSAGES, () -> {
            XAConnection connection = settings.recoveryUser() == null
                    ? provider.createXAConnection() : provider.createXAConnection(settings.recoveryUser(), settings.recoveryPassword());
            try {
                return new XaParticipant.Connection(connection.createXASession().getXAResource(), connection);
            } catch (JMSException | RuntimeException e) {
                connection.close();
                throw e;
            }
        });
        pool.setTransactionManager(manager);
        pool.setConnectionFactory(XaProxy.of(XAConnectionFactory.class, provider, this::guardResult));
        if (settings.poolSize() != null) {
            pool.setMaxConnections(settings.poolSize());
        }
    }

    /** ActiveMQ Classic replays an open transaction after it has reconnected, although its message may have gone to another consumer. */
    private static void checkNoFailover(String name, XAConnectionFactory provider) {
        var factory = new BeanWrapperImpl(provider);
        Assert.state(!(factory.isReadableProperty("brokerURL") && factory.getPropertyValue("brokerURL") instanceof String url
                && url.startsWith("failover:") && !url.matches(".*[?&]maxReconnectAttempts=0(&.*)?")),
                "The XA broker \"" + name + "\" has a failover: URL, with which a message can be handled twice after a reconnection. Use a tcp: URL, "
                + "or add maxReconnectAttempts=0 to the options of failover:. Spring then opens a new connection after a failure.");
    }

    private Object guardResult(XaProxy.Call call) throws Throwable {
        return switch (call.name()) {
            case "createXAConnection" -> XaProxy.of(XAConnection.class, call.proceed(), this::guardResult);
            case "createXASession" -> guardSession((XASession) call.proceed());
            default -> call.proceed();
        };
    }

    /**
     * Names the session's resource, whose interfaces say which node of a cluster it has reached. If its branch may still be prepared, the
     * session refuses to be reset, so the pool discards it.
     */
    private XASession guardSession(XASession session) {
        AtomicBoolean unfinished = new AtomicBoolean();
        XAResource resource = participant.wrap(XaProxy.like(XAResource.class, session.getXAResource(), call -> {
            if (call.name().equals("end")) {
                unfinished.set(true);
            }
            Object result = call.proceed();
            switch (call.name()) {
                case "prepare" -> unfinished.set(!result.equals(XAResource.XA_RDONLY));
                case "start", "commit", "rollback" -> unfinished.set(false);
                default -> { }
            }
            return result;
        }));
        return XaProxy.of(XASession.class, session, call -> {
            if (unfinished.get() && !call.name().equals("close")) {
                throw new jakarta.jms.IllegalStateException("the session's transaction has ended");
            }
            return call.name().equals("getXAResource") ? resource : call.proceed();
        });
    }

    @Override
    public Connection createConnection() throws JMSException {
        return createConnection(null, null);
    }

    @Override
    public Connection createConnection(String user, String password) throws JMSException {
        JmsPoolConnection connection = (JmsPoolConnection) pool.createConnection(user, password);
        if (connection == null) { // This is how a stopped pool responds.
            throw new jakarta.jms.IllegalStateException("the connection factory of \"" + participant.name() + "\" is closed");
        }
        Set<Session> localSessions = ConcurrentHashMap.newKeySet();
        return XaProxy.of(Connection.class, connection, call -> {
            if (call.name().equals("createSession")) {
                return inTransaction() ? enlistedSession(call) : localSession(connection.getConnection(), call, localSessions);
            }
            if (call.name().equals("close")) {
                localSessions.forEach(JmsUtils::closeSession);
            }
            return call.proceed();
        }, JmsSessions.Enlisting.class);
    }

    /** Spring commits a transacted session after the pool has taken it back, and ignores only this exception. */
    private Session enlistedSession(XaProxy.Call create) throws Throwable {
        return XaProxy.of(XASession.class, create.proceed(), call -> switch (call.name()) {
            case "commit", "rollback" -> throw new TransactionInProgressException("the session is part of a JTA transaction");
            default -> MessageConsumer.class.isAssignableFrom(call.method().getReturnType()) && pause.appliesToNextReceive()
                    ? listenerConsumer(call) : call.proceed();
        });
    }

    private MessageConsumer listenerConsumer(XaProxy.Call create) throws Throwable {
        return XaProxy.like(MessageConsumer.class, (MessageConsumer) create.proceed(),
                call -> call.name().startsWith("receive") ? pause.receive(create.args()[0], call) : call.proceed());
    }

    /** Bypasses the pool, which would turn a transacted session into one that acknowledges each message at once. */
    private static Session localSession(Connection connection, XaProxy.Call create, Set<Session> open) throws Throwable {
        Session session = (Session) AopUtils.invokeJoinpointUsingReflection(connection, create.method(), create.args());
        open.add(session);
        return XaProxy.of(Session.class, session, call -> {
            if (call.name().equals("close")) {
                open.remove(session);
            }
            return call.proceed();
        });
    }

    @Override
    public JMSContext createContext() {
        return contexts().createContext();
    }

    @Override
    public JMSContext createContext(int mode) {
        return contexts().createContext(mode);
    }

    @Override
    public JMSContext createContext(String user, String password) {
        return contexts().createContext(user, password);
    }

    @Override
    public JMSContext createContext(String user, String password, int mode) {
        return contexts().createContext(user, password, mode);
    }

    private ConnectionFactory contexts() {
        return !inTransaction() && provider instanceof ConnectionFactory local ? local : pool;
    }

    private boolean inTransaction() {
        return manager.getStatus() != Status.STATUS_NO_TRANSACTION;
    }

    @Override
    public void close() {
        pool.stop();
    }
}

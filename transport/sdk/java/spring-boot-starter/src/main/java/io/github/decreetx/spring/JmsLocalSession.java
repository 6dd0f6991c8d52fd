package io.github.decreetx.spring;

import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.jms.TransactionInProgressException;
import java.util.Arrays;
import java.util.List;
import org.springframework.aop.support.AopUtils;
import org.springframework.jms.support.JmsUtils;

/**
 * A transacted session without XA, for code that has asked for an ordinary one. Such code may wait for the reply to a message that it
 * has just sent. Sending and receiving therefore use separate sessions, so that the request can commit without the received messages.
 */
final class JmsLocalSession implements XaProxy {
    private final Connection connection;
    /** Becomes the sender or the receiver, whichever is needed first. */
    private final Session first;
    private Session sender;
    private Session receiver;
    /** The destination and selector of a consumer that came before any send. It receives more work, and not replies. */
    private List<Object> input;
    /** Whether that consumer had emptied its destination before the first send, as code that discards old replies does. */
    private boolean drained;

    private JmsLocalSession(Connection connection) throws JMSException {
        this.connection = connection;
        first = openTransacted();
    }

    /** If the provider has no transactions, this calls onRefusal and returns an ordinary session with the given mode. */
    static Session open(Connection connection, int acknowledgeMode, Runnable onRefusal) throws JMSException {
        try {
            return new JmsLocalSession(connection).proxy();
        } catch (JMSException | JMSRuntimeException | UnsupportedOperationException e) {
            Session ordinary = connection.createSession(false, acknowledgeMode);
            try {
                Session transacted = new JmsLocalSession(connection).proxy(); // The first error may have been a lost connection.
                JmsUtils.closeSession(ordinary);
                return transacted;
            } catch (JMSException | JMSRuntimeException | UnsupportedOperationException refusal) {
                onRefusal.run();
                return XaProxy.subclass(Session.class, ordinary, call -> call.name().equals("commit") ? null : call.proceed());
            }
        }
    }

    private Session proxy() {
        return XaProxy.subclass(Session.class, first, this);
    }

    private Session openTransacted() throws JMSException {
        return connection.createSession(true, Session.SESSION_TRANSACTED);
    }

    @Override
    public Object handle(Call call) throws Throwable {
        Class<?> type = call.method().getReturnType();
        if (MessageProducer.class.isAssignableFrom(type)) {
            if (sender == null) {
                sender = receiver == null ? first : openTransacted();
            }
            return forward(call, sender);
        }
        if (MessageConsumer.class.isAssignableFrom(type)) {
            List<Object> source = Arrays.asList(call.args());
            beforeReceive(source);
            MessageConsumer consumer = (MessageConsumer) forward(call, receiver);
            return sender == null && source.equals(input) && type.isInterface()
                    ? XaProxy.subclass(MessageConsumer.class, consumer, this::receiveInput) : consumer;
        }
        if (sender == null || receiver == null) {
            return call.proceed();
        }
        switch (call.name()) {
            case "commit" -> {
                sender.commit(); // A crash after this repeats the work. In the other order, it would lose the sent messages.
                receiver.commit();
            }
            case "rollback", "close" -> {
                try {
                    forward(call, sender);
                } finally {
                    forward(call, receiver);
                }
            }
            default -> {
                return call.proceed();
            }
        }
        return null;
    }

    private Object receiveInput(Call call) throws Throwable {
        Object result = call.proceed();
        if (sender == null && call.name().startsWith("receive")) {
            drained = result == null;
        }
        return result;
    }

    private void beforeReceive(List<Object> source) throws JMSException {
        if (receiver == null) {
            receiver = sender == null ? first : openTransacted();
            input = sender == null ? source : null;
        }
        if (sender != null && (drained || !source.equals(input))) {
            try {
                sender.commit();
            } catch (TransactionInProgressException e) {
                // The application's own pool has enlisted the session.
            }
        }
    }

    private static Object forward(Call call, Session session) throws Throwable {
        return AopUtils.invokeJoinpointUsingReflection(session, call.method(), call.args());
    }
}

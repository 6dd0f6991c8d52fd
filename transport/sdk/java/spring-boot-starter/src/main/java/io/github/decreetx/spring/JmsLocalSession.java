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
    /**
     * The destination and selector that supplied a message before any send, or null. It supplies more work, and not replies. A
     * destination that was emptied does not count, because the code may have been discarding old replies.
     */
    private List<Object> input;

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
            if (receiver == null) {
                receiver = sender == null ? first : openTransacted();
            }
            List<Object> source = Arrays.asList(call.args());
            MessageConsumer consumer = (MessageConsumer) forward(call, receiver);
            Object proxy = XaProxy.subclass(MessageConsumer.class, consumer,
                    use -> use.name().startsWith("receive") ? receive(source, use) : use.proceed());
            return type.isInstance(proxy) ? proxy : consumer; // A provider's own method may return a final class.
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

    private Object receive(List<Object> source, Call call) throws Throwable {
        if (sender != null && !source.equals(input)) {
            try {
                sender.commit();
            } catch (TransactionInProgressException e) {
                // The application's own pool has enlisted the session.
            }
        }
        Object message = call.proceed();
        if (sender == null && (input == null || input.equals(source))) {
            input = message == null ? null : source;
        }
        return message;
    }

    private static Object forward(Call call, Session session) throws Throwable {
        return AopUtils.invokeJoinpointUsingReflection(session, call.method(), call.args());
    }
}

package io.github.decreetx.spring;

import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.JMSRuntimeException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageListener;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.TemporaryTopic;
import jakarta.jms.TransactionInProgressException;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jms.support.JmsUtils;

/**
 * A transacted session without XA, for code that has asked for an ordinary one. Such code may wait for the reply to a message that it
 * has just sent. Sending and receiving therefore use separate sessions, so that the request can commit without the received messages.
 */
final class JmsLocalSession implements XaProxy {
    private final Connection connection;
    /** Is true while the session belongs to a transaction, and never for the session of a listener container. */
    private final BooleanSupplier bound;
    /** Is null unless this is the session of a listener container. */
    private final ListenerPause pause;
    /** Becomes the sender or the receiver, whichever is needed first. */
    private final Session first;
    private Session sender;
    private Session receiver;
    /** Receives from temporary destinations. It is not transacted, because ActiveMQ Classic could not delete them before the commit. */
    private Session temporary;
    /**
     * The destination and selector that supplied a message before any send, or null. It supplies more work, and not replies. A
     * destination that was emptied does not count, because the code may have been discarding old replies.
     */
    private List<Object> input;

    private JmsLocalSession(Connection connection, BooleanSupplier bound, ListenerPause pause) throws JMSException {
        this.pause = pause;
        this.connection = connection;
        this.bound = bound;
        first = openTransacted();
    }

    /** If the provider has no transactions, this returns an ordinary session with the given mode. */
    static Session open(Connection connection, int acknowledgeMode, BooleanSupplier bound, ListenerPause pause) throws JMSException {
        try {
            return new JmsLocalSession(connection, bound, pause).proxy();
        } catch (JMSException | JMSRuntimeException | UnsupportedOperationException e) {
            Session ordinary = connection.createSession(false, acknowledgeMode);
            try {
                // The first error may have been a lost connection.
                Session transacted = new JmsLocalSession(connection, bound, pause).proxy();
                JmsUtils.closeSession(ordinary);
                return transacted;
            } catch (JMSException | JMSRuntimeException | UnsupportedOperationException refusal) {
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
            return createConsumer(call);
        }
        if (call.name().equals("close")) {
            JmsUtils.closeSession(temporary);
            temporary = null;
            if (bound.getAsBoolean()) {
                return null; // A QueueRequestor closes its session, which still has to commit.
            }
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

    private Object createConsumer(Call call) throws Throwable {
        Session session = sessionFor(call.args()[0]);
        Call opening = bound.getAsBoolean() ? withoutPrefetch(call) : call;
        List<Object> source = Arrays.asList(call.args());
        MessageConsumer consumer = (MessageConsumer) forward(opening, session);
        var current = new AtomicReference<Object>(consumer);
        Object proxy = XaProxy.subclass(MessageConsumer.class, consumer, use -> {
            if (use.name().equals("setMessageListener") && opening != call && current.get() == consumer) {
                consumer.close(); // A listener needs prefetching.
                current.set(forward(call, session));
            }
            Call actual = new Call(current.get(), use.method(), use.args());
            return use.name().startsWith("receive") ? receive(source, actual) : actual.proceed();
        });
        return call.method().getReturnType().isInstance(proxy) ? proxy : consumer; // A provider's own method may return a final class.
    }

    private Session sessionFor(Object destination) throws JMSException {
        if (bound.getAsBoolean() && (destination instanceof TemporaryQueue || destination instanceof TemporaryTopic)) {
            if (temporary == null) {
                temporary = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            }
            return temporary;
        }
        if (receiver == null) {
            receiver = sender == null ? first : openTransacted();
        }
        return receiver;
    }

    /** ActiveMQ Classic keeps a closed consumer until the commit. If it prefetched, it would take the messages of the next receive. */
    private Call withoutPrefetch(Call call) throws JMSException {
        Object[] args = call.args().clone();
        if (!(args[0] instanceof Queue queue) || !queue.getClass().getName().equals("org.apache.activemq.command.ActiveMQQueue")
                || new BeanWrapperImpl(queue).getPropertyValue("options") != null || args[args.length - 1] instanceof MessageListener) {
            return call;
        }
        args[0] = first.createQueue(queue.getQueueName() + "?consumer.prefetchSize=0");
        return new Call(call.target(), call.method(), args);
    }

    private Object receive(List<Object> source, Call call) throws Throwable {
        if (sender != null && !source.equals(input)) {
            try {
                sender.commit();
            } catch (TransactionInProgressException e) {
                // The application's own pool has enlisted the session.
            }
        }
        Object message = pause == null ? call.proceed() : pause.receive(source.get(0), call);
        if (sender == null && (input == null || input.equals(source))) {
            input = message == null ? null : source;
        }
        return message;
    }

    private static Object forward(Call call, Session session) throws Throwable {
        return AopUtils.invokeJoinpointUsingReflection(session, call.method(), call.args());
    }
}

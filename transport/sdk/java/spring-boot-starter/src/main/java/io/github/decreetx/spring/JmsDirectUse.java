package io.github.decreetx.spring;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSProducer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;

/** Refuses the messages that a transaction would send at once, through a context or connection that it opens on an included factory. */
record JmsDirectUse(Supplier<DecreeTransactionManager> manager, String bean) {
    /** Returns a proxy of the factory's class. Templates on the proxy find the sessions that are bound to the factory. */
    Object guard(ConnectionFactory factory) {
        ProxyFactory proxy = new ProxyFactory(factory);
        proxy.setProxyTargetClass(true);
        proxy.addInterface(HiddenPools.SameResource.class);
        proxy.addAdvice((MethodInterceptor) call -> {
            Object result = call.getMethod().getName().equals("getWrappedObject") ? factory : call.proceed();
            if (result instanceof JMSContext context && inTransaction() && !context.getTransacted()) {
                return XaProxy.like(JMSContext.class, context, this::refuseProducer);
            }
            return result instanceof Connection opened && inTransaction() && !call.getMethod().getName().startsWith("createXA")
                    ? guard(opened) : result;
        });
        return proxy.getProxy();
    }

    private Connection guard(Connection connection) {
        var lacksTransactions = new AtomicBoolean(); // JmsLocalSession then falls back to an ordinary session.
        return XaProxy.subclass(Connection.class, connection, call -> {
            try {
                Object result = call.proceed();
                return result instanceof Session session && !lacksTransactions.get() && !session.getTransacted()
                        ? XaProxy.subclass(Session.class, session, this::refuseProducer) : result;
            } catch (JMSException | RuntimeException e) {
                lacksTransactions.set(true);
                throw e;
            }
        });
    }

    private Object refuseProducer(XaProxy.Call call) throws Throwable {
        Class<?> type = call.method().getReturnType();
        if ((type == JMSProducer.class || MessageProducer.class.isAssignableFrom(type)) && inTransaction()) {
            throw manager.get().refuse("a session of your own on \"" + bean + "\" would send its messages even if the transaction rolls back; "
                    + "use a JmsTemplate. To send at once, use an excluded factory or the propagation NOT_SUPPORTED");
        }
        return call.proceed();
    }

    private boolean inTransaction() {
        return manager.get().getTransaction() != null;
    }
}

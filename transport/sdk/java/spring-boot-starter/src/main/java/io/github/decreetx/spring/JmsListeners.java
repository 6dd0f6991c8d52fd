package io.github.decreetx.spring;

import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.Session;
import java.lang.reflect.Modifier;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.InfrastructureProxy;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.JmsListenerContainerFactory;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.config.MethodJmsListenerEndpoint;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * Makes transactional listeners acknowledge a message only when their transaction commits. Spring Boot turns transacted sessions
 * off when it finds a JTA manager, even if the broker does not use XA.
 */
record JmsListeners(JmsSessions sessions) implements BeanPostProcessor {
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        return configure(bean, null);
    }

    /** The containers that a factory creates are not beans, and a factory that is given to the registry need not be one. */
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (!(bean instanceof DefaultJmsListenerContainerFactory || bean instanceof JmsListenerEndpointRegistry)
                || Modifier.isFinal(bean.getClass().getModifiers())) {
            return bean;
        }
        ProxyFactory proxy = new ProxyFactory(bean);
        proxy.setProxyTargetClass(true);
        proxy.addAdvice((MethodInterceptor) call -> {
            Object[] args = call.getArguments();
            if (call.getMethod().getName().equals("registerListenerContainer") && args[1] instanceof JmsListenerContainerFactory<?> factory) {
                args[1] = (JmsListenerContainerFactory<?>) endpoint -> configure(factory.createListenerContainer(endpoint), endpoint);
            }
            return call.getMethod().getName().equals("createListenerContainer") ? configure(call.proceed(), args[0]) : call.proceed();
        });
        return proxy.getProxy();
    }

    private <T> T configure(T candidate, Object endpoint) {
        if (!(candidate instanceof DefaultMessageListenerContainer container) || AopUtils.isAopProxy(container)
                || sessions.isExcluded(container.getConnectionFactory())) {
            return candidate;
        }
        Object manager = new DirectFieldAccessor(container).getPropertyValue("transactionManager"); // Its getter is protected.
        if (manager instanceof JtaTransactionManager) {
            makeTransacted(container);
            container.setTransactionName(JmsSessions.listenerTransaction(container.getConnectionFactory()));
            // A cached session would commit before the transaction. A non-durable subscription keeps it, or it would miss messages.
            if (cachesSession(container) && (!container.isPubSubDomain() || container.isSubscriptionDurable())) {
                container.setCacheLevel(DefaultMessageListenerContainer.CACHE_CONNECTION);
            }
            if (cachesSession(container) || !(container.getConnectionFactory() instanceof JmsSessions.Enlisting)) {
                sessions.warnOnce();
            }
        } else if (manager == null && isTransactional(endpoint)) {
            if (container.getSessionAcknowledgeMode() == Session.AUTO_ACKNOWLEDGE) {
                makeTransacted(container);
            }
            sessions.warnOnce();
        }
        return candidate;
    }

    private void makeTransacted(DefaultMessageListenerContainer container) {
        ConnectionFactory factory = container.getConnectionFactory();
        if (!container.isSessionTransacted() && factory != null && !(factory instanceof JmsSessions.Enlisting)) {
            // Spring binds the session of an InfrastructureProxy to the original factory, where templates look for it.
            container.setConnectionFactory(XaProxy.like(ConnectionFactory.class, factory, call -> switch (call.name()) {
                case "getWrappedObject" -> TransactionSynchronizationUtils.unwrapResourceIfNecessary(factory);
                case "createConnection" -> sessions.transacted((Connection) call.proceed(), true, () -> false);
                default -> call.proceed();
            }, InfrastructureProxy.class));
        }
        container.setSessionTransacted(true);
    }

    private static boolean cachesSession(DefaultMessageListenerContainer container) {
        return container.getCacheLevel() == DefaultMessageListenerContainer.CACHE_SESSION
                || container.getCacheLevel() == DefaultMessageListenerContainer.CACHE_CONSUMER;
    }

    private static boolean isTransactional(Object endpoint) {
        return endpoint instanceof MethodJmsListenerEndpoint listener && new AnnotationTransactionAttributeSource(false)
                .getTransactionAttribute(listener.getMethod(), AopUtils.getTargetClass(listener.getBean())) != null;
    }
}

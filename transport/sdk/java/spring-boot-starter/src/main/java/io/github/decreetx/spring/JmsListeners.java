package io.github.decreetx.spring;

import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.Session;
import java.lang.reflect.Modifier;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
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
import org.springframework.util.ReflectionUtils;

/**
 * Makes transactional listeners acknowledge a message only when their transaction commits. Spring Boot turns transacted sessions
 * off when it finds a JTA manager, even if the broker does not use XA.
 */
record JmsListeners(JmsSessions sessions) implements BeanPostProcessor {
    private static final String PURPOSE = "make listeners follow their transactions";

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        return configure(bean, null, name);
    }

    /** The containers that a factory creates are not beans, and a factory that is given to the registry need not be one. */
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (!(bean instanceof DefaultJmsListenerContainerFactory || bean instanceof JmsListenerEndpointRegistry)
                || Modifier.isFinal(bean.getClass().getModifiers())) {
            return bean;
        }
        FrameworkNames.require(JmsListenerEndpointRegistry.class, "registerListenerContainer", PURPOSE);
        FrameworkNames.require(JmsListenerContainerFactory.class, "createListenerContainer", PURPOSE);
        ProxyFactory proxy = new ProxyFactory(bean);
        proxy.setProxyTargetClass(true);
        proxy.addAdvice((MethodInterceptor) call -> {
            Object[] args = call.getArguments();
            if (call.getMethod().getName().equals("registerListenerContainer") && args[1] instanceof JmsListenerContainerFactory<?> factory) {
                args[1] = (JmsListenerContainerFactory<?>) endpoint -> configure(factory.createListenerContainer(endpoint), endpoint, name);
            }
            return call.getMethod().getName().equals("createListenerContainer") ? configure(call.proceed(), args[0], name) : call.proceed();
        });
        return proxy.getProxy();
    }

    private <T> T configure(T candidate, Object endpoint, String bean) {
        if (!(candidate instanceof DefaultMessageListenerContainer container) || AopUtils.isAopProxy(container)
                || sessions.factories().excludesListener(container.getConnectionFactory(), bean)) {
            return candidate;
        }
        Object manager = ReflectionUtils.invokeMethod(FrameworkNames.require(DefaultMessageListenerContainer.class, "getTransactionManager", PURPOSE),
                container);
        if (manager instanceof JtaTransactionManager) {
            makeTransacted(container);
            container.setTransactionName(JmsSessions.listenerTransaction(container.getConnectionFactory()));
            // A cached session would commit before the transaction. A non-durable subscription keeps it, or it would miss messages.
            if (cachesSession(container) && (!container.isPubSubDomain() || container.isSubscriptionDurable())) {
                container.setCacheLevel(DefaultMessageListenerContainer.CACHE_CONNECTION);
            }
            sessions.factories().checkListener(container, cachesSession(container),
                    "Set its cache level to CACHE_CONNECTION, and make its subscription durable.");
        } else if (manager == null && isTransactional(endpoint)) {
            if (container.getSessionAcknowledgeMode() == Session.AUTO_ACKNOWLEDGE) {
                makeTransacted(container);
            }
            sessions.factories().checkListener(container, true, "Give its container the JtaTransactionManager.");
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

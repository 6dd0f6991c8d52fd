package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.util.ClassUtils;

/** Wraps the DataSource beans that decree.participants names. Each keeps its class, because code may inject it by that. */
record DataSourceWrapper(ObjectProvider<Decree> decree, ObjectProvider<DecreeProperties> properties) implements BeanPostProcessor {
    private static final Set<String> WRAPPED_METHODS = Set.of("getConnection", "unwrap", "isWrapperFor");

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (!(bean instanceof DataSource pool)) {
            return bean;
        }
        List<String> participants = properties.getObject().participants().entrySet().stream()
                .filter(entry -> entry.getValue().equals(name)).map(Map.Entry::getKey).toList();
        if (participants.isEmpty()) {
            return bean;
        }
        if (participants.size() > 1) {
            throw new IllegalStateException("decree.participants gives the bean \"" + name + "\" several names: " + participants);
        }
        DataSource wrapper = decree.getObject().dataSource(participants.get(0), pool);
        if (Modifier.isFinal(pool.getClass().getModifiers())) {
            return wrapper;
        }
        ProxyFactory proxy = new ProxyFactory(pool);
        proxy.setProxyTargetClass(true);
        proxy.addAdvice((MethodInterceptor) call -> {
            Method method = WRAPPED_METHODS.contains(call.getMethod().getName())
                    ? ClassUtils.getMethodIfAvailable(DataSource.class, call.getMethod().getName(), call.getMethod().getParameterTypes())
                    : null;
            return method == null ? call.proceed() : AopUtils.invokeJoinpointUsingReflection(wrapper, method, call.getArguments());
        });
        return proxy.getProxy();
    }
}

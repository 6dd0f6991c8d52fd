package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.ParticipantDataSource;
import io.github.decreetx.XaParticipant;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Wraps the DataSource beans that decree.participants names, and those that SetupCheck cannot judge at startup: routers, which can
 * get more pools, and beans that are created later. Each keeps its class, because code may inject it by that.
 */
final class DataSourceWrapper implements BeanPostProcessor, SmartInitializingSingleton {
    private static final Set<String> WRAPPED_METHODS = Set.of("getConnection", "unwrap", "isWrapperFor");

    private final ObjectProvider<Decree> decree;
    private final ObjectProvider<DecreeProperties> properties;
    private final ConfigurableListableBeanFactory beans;
    private final Set<Object> excluded = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private volatile boolean started;

    DataSourceWrapper(ObjectProvider<Decree> decree, ObjectProvider<DecreeProperties> properties, ConfigurableListableBeanFactory beans) {
        this.decree = decree;
        this.properties = properties;
        this.beans = beans;
    }

    @Override
    public void afterSingletonsInstantiated() {
        // Another post-processor may have replaced the object that this one has seen.
        properties.getObject().excludedDataSources().stream().filter(beans::containsSingleton).map(beans::getBean).forEach(excluded::add);
        started = true;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (!(bean instanceof DataSource pool) || SpringRouter.find(pool) == null && isXa(pool)) {
            return bean;
        }
        List<String> participants = properties.getObject().participants().entrySet().stream()
                .filter(entry -> entry.getValue().equals(name)).map(Map.Entry::getKey).toList();
        if (isExcludedName(name)) {
            excluded.add(bean);
        }
        if (participants.isEmpty()) {
            boolean unchecked = SpringRouter.find(pool) instanceof AbstractRoutingDataSource || started || properties.getObject().testMode()
                    || beans.containsBeanDefinition(name) && beans.isPrototype(name);
            return unchecked && !isCovered(pool) && canReplace(pool, name) ? keepClass(pool, undeclared(name, pool, initialShards(pool))) : bean;
        }
        if (participants.size() > 1) {
            throw new IllegalStateException("decree.participants gives the bean \"" + name + "\" several names: " + participants);
        }
        ParticipantDataSource wrapper = decree.getObject().dataSource(participants.get(0), pool);
        if (SpringRouter.find(pool) != null) {
            wrapper.setRouter(new SpringRouter(pool, target -> false, target -> false));
        }
        return keepClass(pool, wrapper);
    }

    private List<DataSource> initialShards(DataSource source) {
        try {
            return !started && SpringRouter.find(source) instanceof AbstractRoutingDataSource router
                    ? List.copyOf(router.getResolvedDataSources().values()) : List.of();
        } catch (IllegalStateException e) {
            return List.of(); // The router keeps its pools elsewhere.
        }
    }

    /** A write to one of the shards commits atomically or not at all. Any other pool may commit separately. */
    DataSource undeclared(String name, DataSource pool, List<DataSource> shards) {
        ParticipantDataSource wrapper = ParticipantDataSource.undeclared(decree.getObject(), name, pool);
        if (SpringRouter.find(pool) != null) {
            wrapper.setRouter(new SpringRouter(pool, target -> isExcluded(target) || takesPart(target, ParticipantDataSource::isDeclared),
                    target -> !shards.contains(target)));
        }
        return wrapper;
    }

    boolean isExcludedName(String bean) {
        return properties.getObject().excludedDataSources().contains(bean);
    }

    /** Returns whether a source takes part in transactions, or is meant not to. */
    boolean isCovered(DataSource source) {
        return isExcluded(source) || takesPart(source, wrapper -> true);
    }

    private boolean isExcluded(DataSource source) {
        return excluded.contains(source) || isPlainDelegate(source) && isExcluded(((DelegatingDataSource) source).getTargetDataSource());
    }

    /** An unwrapped router would answer isWrapperFor only for its current pool, so it is not asked. */
    static boolean takesPart(DataSource source, Predicate<ParticipantDataSource> accepted) {
        if (!(source instanceof Wrapped || source instanceof ParticipantDataSource)) {
            if (isPlainDelegate(source)) {
                return SpringRouter.find(source) == null && isXa(source)
                        || takesPart(((DelegatingDataSource) source).getTargetDataSource(), accepted);
            }
            if (SpringRouter.find(source) == source) {
                return false;
            }
        }
        ParticipantDataSource wrapper = SpringRouter.unwrap(source, ParticipantDataSource.class);
        return wrapper != null ? accepted.test(wrapper) : isXa(source);
    }

    private static boolean isPlainDelegate(DataSource source) {
        return source instanceof DelegatingDataSource && SpringRouter.find(source) != SpringRouter.withoutProxy(source);
    }

    private static boolean isXa(DataSource source) {
        try {
            return source.isWrapperFor(XaParticipant.class);
        } catch (SQLException | RuntimeException e) {
            return false;
        }
    }

    /** A final class cannot be kept, which matters unless the bean is declared as a plain DataSource. */
    private boolean canReplace(DataSource pool, String name) {
        return !Modifier.isFinal(pool.getClass().getModifiers())
                || beans.containsBeanDefinition(name) && beans.getMergedBeanDefinition(name).getResolvableType().resolve() == DataSource.class;
    }

    /** Marks the proxies of this class. It is public because they are defined in the package of their pool. */
    public interface Wrapped {}

    /** The proxy gets its connections from the wrapper, and passes other calls to the pool. */
    static ProxyFactory proxy(DataSource pool, DataSource wrapper) {
        ProxyFactory proxy = new ProxyFactory(pool);
        proxy.setProxyTargetClass(!Modifier.isFinal(pool.getClass().getModifiers()));
        proxy.addInterface(Wrapped.class);
        proxy.addAdvice((MethodInterceptor) call -> {
            Method method = WRAPPED_METHODS.contains(call.getMethod().getName())
                    ? ClassUtils.getMethodIfAvailable(DataSource.class, call.getMethod().getName(), call.getMethod().getParameterTypes())
                    : null;
            return method == null ? call.proceed() : AopUtils.invokeJoinpointUsingReflection(wrapper, method, call.getArguments());
        });
        return proxy;
    }

    private static Object keepClass(DataSource pool, DataSource wrapper) {
        if (Modifier.isFinal(pool.getClass().getModifiers())) {
            return wrapper;
        }
        Object result = proxy(pool, wrapper).getProxy();
        if (pool instanceof AbstractRoutingDataSource && pool.getClass().isInstance(result)) {
            // Applications reach into their own routers' maps of pools, and the fields of a proxy would be null.
            ReflectionUtils.doWithFields(pool.getClass(), field -> {
                ReflectionUtils.makeAccessible(field);
                field.set(result, field.get(pool));
            }, field -> !Modifier.isStatic(field.getModifiers()) && !field.getName().startsWith("CGLIB$"));
        }
        return result;
    }
}

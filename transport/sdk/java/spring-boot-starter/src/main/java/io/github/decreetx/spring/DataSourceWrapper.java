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
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedProxyUtils;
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
    static final String POOL_CHANGE = "commit with the transaction instead of at once, and a rollback undoes them. Unless a participant "
            + "has the bean's name, they commit separately, just before the rest, so the transaction is not atomic.";

    private static final Set<String> WRAPPED_METHODS = Set.of("getConnection", "unwrap", "isWrapperFor");
    private static final String ROUTER_CHANGE =
            "Writes to the pools of this router commit with the transaction instead of at once, and a rollback undoes them.";

    private final ObjectProvider<Decree> decree;
    private final ObjectProvider<DecreeProperties> properties;
    private final ConfigurableListableBeanFactory beans;
    private final BeanChoices choices;
    private final Set<String> warnings = ConcurrentHashMap.newKeySet();
    private final Set<Object> excluded = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private volatile boolean started;

    DataSourceWrapper(ObjectProvider<Decree> decree, ObjectProvider<DecreeProperties> properties, ConfigurableListableBeanFactory beans,
            BeanChoices choices) {
        this.decree = decree;
        this.properties = properties;
        this.beans = beans;
        this.choices = choices;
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
            return unchecked && !isCovered(pool) ? wrapUndeclared(name, pool) : bean;
        }
        if (participants.size() > 1) {
            throw new IllegalStateException("decree.participants gives the bean \"" + name + "\" several names: " + participants);
        }
        ParticipantDataSource wrapper = decree.getObject().dataSource(participants.get(0), pool);
        if (SpringRouter.find(pool) != null) {
            wrapper.setRouter(new SpringRouter(pool, target -> false, target -> false));
        }
        warnOfHiddenRouter(name, pool);
        return keepClass(name, pool, wrapper);
    }

    private Object wrapUndeclared(String name, DataSource pool) {
        boolean routes = SpringRouter.find(pool) != null;
        if (!canReplace(pool, name)) {
            warnOnce(name, "Its class is final, so " + (routes ? "those of its pools that are not participants commit" : "it commits")
                    + " outside transactions. Declare the bean's type as DataSource, or list it in decree.excluded-data-sources.");
            return pool;
        }
        List<DataSource> shards = initialShards(pool);
        if (routes && (shards.isEmpty() || !shards.stream().allMatch(this::isLeftAlone))) {
            choices.announce(name, ROUTER_CHANGE);
        } else if (!routes && !properties.getObject().testMode() && !isTargetOfParticipant(name)) {
            choices.announce(name, "Its writes " + POOL_CHANGE);
        }
        return keepClass(name, pool, undeclared(name, pool, shards));
    }

    /** A participant with a scope of its own is a proxy for a second bean. */
    private boolean isTargetOfParticipant(String name) {
        return properties.getObject().participants().values().stream().map(ScopedProxyUtils::getTargetBeanName).anyMatch(name::equals);
    }

    /** This cannot be an error, because it gives right results if each transaction stays in one database. */
    private void warnOfHiddenRouter(String name, DataSource pool) {
        if (SpringRouter.find(pool) == null && PoolFields.hasSeveral(pool)) {
            warnOnce(name, "It holds several pools, and decree cannot see which one it chooses, so every statement goes to the transaction's "
                    + "first database. Extend AbstractRoutingDataSource, or make each pool a participant and exclude this bean.");
        }
    }

    void warnOnce(String bean, String problem) {
        if (warnings.add(bean + problem)) {
            LogFactory.getLog(DataSourceWrapper.class).warn("Bean \"" + bean + "\": " + problem);
        }
    }

    BeanChoices choices() {
        return choices;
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
            wrapper.setRouter(new SpringRouter(pool, this::isLeftAlone, target -> {
                choices.announce(name, ROUTER_CHANGE); // A router that began with only participants has got another pool.
                return !shards.contains(target);
            }));
        }
        warnOfHiddenRouter(name, pool);
        return wrapper;
    }

    private boolean isLeftAlone(DataSource pool) {
        return isExcluded(pool) || takesPart(pool, ParticipantDataSource::isDeclared);
    }

    boolean isExcludedName(String bean) {
        return choices.isExcluded(bean);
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

    private Object keepClass(String name, DataSource pool, DataSource wrapper) {
        if (Modifier.isFinal(pool.getClass().getModifiers())) {
            return wrapper;
        }
        if (Modifier.isFinal(ClassUtils.getMethod(ClassUtils.getUserClass(pool), "getConnection", new Class<?>[0]).getModifiers())) {
            warnOnce(name, "Its getConnection method is final, so its statements commit outside transactions. Remove that modifier.");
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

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
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Wraps the DataSource beans that decree.participants names, and those that SetupCheck cannot judge at startup: routers, which can
 * get more pools, and beans that are created later. Each keeps its class, because code may inject it by that.
 */
final class DataSourceWrapper implements BeanPostProcessor, SmartInitializingSingleton {
    static final BeanChoices.Kind KIND = new BeanChoices.Kind("data-sources", "decree.participants.NAME", """
            # Its writes commit atomically with the rest, in the one database that is registered as NAME. This is not for a router of tenants.
            %s
            # A rollback undoes its writes, but they commit just before the rest, which is not atomic, unless a participant has the bean's name.
            # A router's pool commits together with another database only if a participant has the name of its lookup key.
            %s
            # decree neither changes nor checks it. Its writes commit at once and survive a rollback, as an audit record should.
            %s""");

    private static final Set<String> WRAPPED_METHODS = Set.of("getConnection", "unwrap", "isWrapperFor");

    final BeanChoices choices;
    /** The beans in decree.participants whose pools have been wrapped. */
    final Set<String> declared = ConcurrentHashMap.newKeySet();

    private final ObjectProvider<Decree> decree;
    private final ObjectProvider<DecreeProperties> properties;
    private final ConfigurableListableBeanFactory beans;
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
        Stream.of(beans.getBeanNamesForType(DataSource.class)).filter(choices::isExcluded).map(beans::getBean).forEach(excluded::add);
        started = true;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (!(bean instanceof DataSource pool) || SpringRouter.find(pool) == null && isXa(pool)) {
            return bean;
        }
        if (choices.isExcluded(name)) {
            excluded.add(bean);
        }
        if (participantsOf(name).isEmpty()) {
            boolean unchecked = SpringRouter.find(pool) instanceof AbstractRoutingDataSource || started || properties.getObject().testMode()
                    || beans.containsBeanDefinition(name) && beans.isPrototype(name);
            if (!unchecked || isCovered(pool)) {
                return bean;
            }
            if (!canReplace(pool, name)) {
                choices.rejectUnlessExcluded(name, "has a final class, so decree cannot see its writes. Declare the bean's type as DataSource.");
                return bean;
            }
        }
        return keepClass(name, pool, wrap(name, pool, SpringRouter.find(pool) != null ? "is a router with pools that are not participants."
                : "is a DataSource that is not a participant."));
    }

    /** Returns a source that follows transactions for a bean's pool. It refuses writes unless the bean is a participant or included. */
    DataSource wrap(String name, DataSource pool, String description) {
        List<String> participants = participantsOf(name);
        Assert.state(participants.size() <= 1, () -> "decree.participants gives the bean \"" + name + "\" several names: " + participants);
        boolean routes = SpringRouter.find(pool) != null;
        ParticipantDataSource wrapper;
        if (participants.isEmpty()) {
            boolean chosen = isTargetOfParticipant(name);
            wrapper = ParticipantDataSource.undeclared(decree.getObject(), name, pool, chosen ? null : choices.refusal(name, description));
            // A write to one of these commits atomically or not at all. Any other pool may commit separately.
            List<DataSource> shards = initialShards(pool);
            if (!chosen && (shards.isEmpty() || !shards.stream().allMatch(this::isLeftAlone))) {
                choices.require(name, description);
            }
            if (routes) {
                wrapper.setRouter(new SpringRouter(pool, this::isLeftAlone, target -> !shards.contains(target)));
            }
        } else {
            wrapper = decree.getObject().dataSource(participants.get(0), pool);
            declared.add(name);
            if (routes) {
                wrapper.setRouter(new SpringRouter(pool, target -> false, target -> false));
            }
        }
        if (choices.isIncluded(name)) {
            wrapper.acceptHiddenRouting();
        } else if (!routes && !participants.isEmpty() && PoolFields.hasSeveral(pool)) {
            choices.rejectUnlessIncluded(name, "holds several pools, and decree cannot see which one it chooses, so every statement would go to "
                    + "the transaction's first database. Extend AbstractRoutingDataSource, or make each pool a participant and exclude this bean.");
        }
        return wrapper;
    }

    List<String> participantsOf(String bean) {
        return properties.getObject().participants().entrySet().stream().filter(entry -> entry.getValue().equals(bean))
                .map(Map.Entry::getKey).toList();
    }

    /** A participant with a scope of its own is a proxy for a second bean. */
    private boolean isTargetOfParticipant(String name) {
        return properties.getObject().participants().values().stream().map(ScopedProxyUtils::getTargetBeanName).anyMatch(name::equals);
    }

    private List<DataSource> initialShards(DataSource source) {
        try {
            return !started && SpringRouter.find(source) instanceof AbstractRoutingDataSource router
                    ? List.copyOf(router.getResolvedDataSources().values()) : List.of();
        } catch (IllegalStateException e) {
            return List.of(); // The router keeps its pools elsewhere.
        }
    }

    private boolean isLeftAlone(DataSource pool) {
        return isExcluded(pool) || takesPart(pool, ParticipantDataSource::isDeclared);
    }

    /** Returns whether a source takes part in transactions, or is meant not to. */
    boolean isCovered(DataSource source) {
        return isExcluded(source) || takesPart(source, wrapper -> true);
    }

    boolean isExcluded(DataSource source) {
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
            choices.reject(name, "has a final getConnection method, so its statements would commit outside transactions. Remove that modifier.");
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

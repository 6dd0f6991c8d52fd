package io.github.decreetx.spring;

import io.github.decreetx.ParticipantDataSource;
import io.github.decreetx.Router;
import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Predicate;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Follows a DataSource through Spring's routers and proxies to the pool that the thread would get its connection from.
 *
 * @param leftAlone matches the pools that are excluded, or that already take part in transactions
 * @param optional matches the pools that may commit separately if they are not registered
 */
record SpringRouter(DataSource front, Predicate<DataSource> leftAlone, Predicate<DataSource> optional) implements Router {
    /** The sources to which {@link QueuedWrites} reports. Hibernate would silently skip that class if its own interface changed. */
    static final Set<ParticipantDataSource> REPORTING_QUEUED_WRITES = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    /** A router's choice is a protected method. The second name is that of the dynamic-datasource library. */
    private static final ClassValue<Optional<Method>> CHOICE = new ClassValue<>() {
        @Override
        protected Optional<Method> computeValue(Class<?> type) {
            if (AbstractRoutingDataSource.class.isAssignableFrom(type)) {
                Stream.of("determineTargetDataSource", "determineCurrentLookupKey")
                        .forEach(name -> FrameworkNames.require(AbstractRoutingDataSource.class, name, "see which pool a router chooses"));
            }
            return Stream.of("determineTargetDataSource", "determineDataSource", "getTargetDataSource")
                    .map(name -> ReflectionUtils.findMethod(type, name))
                    .filter(method -> method != null && method.getDeclaringClass() != DelegatingDataSource.class
                            && DataSource.class.isAssignableFrom(method.getReturnType())).findFirst();
        }
    };
    private static final Method KEY = ReflectionUtils.findMethod(AbstractRoutingDataSource.class, "determineCurrentLookupKey");

    /** Returns the first router at or behind a DataSource, or null. */
    static DataSource find(DataSource source) {
        DataSource bare = (DataSource) withoutProxy(source);
        if (bare == null || CHOICE.get(ClassUtils.getUserClass(bare)).isPresent()) {
            return bare;
        }
        DataSource next = bare instanceof DelegatingDataSource delegating ? delegating.getTargetDataSource()
                : unwrap(bare, AbstractRoutingDataSource.class);
        return find(next);
    }

    static Object withoutProxy(Object bean) {
        Object target = bean == null ? null : AopProxyUtils.getSingletonTarget(bean);
        return target == null ? bean : withoutProxy(target);
    }

    /** Returns null if the source wraps no such object, or cannot say so without a lookup key. */
    static <T> T unwrap(DataSource source, Class<T> type) {
        try {
            return source != null && source.isWrapperFor(type) ? source.unwrap(type) : null;
        } catch (SQLException | RuntimeException e) {
            return null;
        }
    }

    /** Returns whether the starter follows a router at or behind this source, but no JPA provider reports its queued writes. */
    static boolean missesQueuedWrites(DataSource source) {
        return find(source) != null && DataSourceWrapper.takesPart(source, wrapper -> !REPORTING_QUEUED_WRITES.contains(wrapper));
    }

    @Override
    public boolean isOptional(DataSource pool) {
        return optional.test(pool);
    }

    @Override
    public boolean isLazy() {
        DataSource source = front;
        while (source instanceof DelegatingDataSource delegating && !(source instanceof LazyConnectionDataSourceProxy) && find(source) != source) {
            source = delegating.getTargetDataSource();
        }
        return source instanceof LazyConnectionDataSourceProxy;
    }

    @Override
    public Route route() {
        DataSource pool = front;
        DataSource source = front;
        List<String> keys = new ArrayList<>();
        boolean fallback = false;
        for (DataSource router = find(pool); router != null; router = find(pool)) {
            Route step = choose(router);
            if (step == null) {
                return null;
            }
            pool = step.pool();
            fallback |= step.fallback();
            Optional.ofNullable(step.key()).ifPresent(keys::add);
            // A router that balances load would choose another pool if it was asked again.
            if (source == router && ClassUtils.getMethod(router.getClass(), "getConnection", new Class<?>[0]).getDeclaringClass()
                    == AbstractRoutingDataSource.class) {
                source = pool;
            }
            if (leftAlone.test(pool)) {
                return new Route(pool, source, null, fallback, true);
            }
        }
        return new Route(pool, source, keys.isEmpty() ? null : String.join("-", keys), fallback, false);
    }

    @Override
    public boolean keepsConnections() {
        return TransactionSynchronizationManager.isSynchronizationActive();
    }

    /** A plain DelegatingDataSource is how an application gives one shard a connection of its own. */
    @Override
    public boolean sharesConnection() {
        return TransactionSynchronizationManager.getResourceMap().keySet().stream()
                .anyMatch(key -> key instanceof DataSource source && key.getClass() != DelegatingDataSource.class && find(source) == find(front));
    }

    private static Route choose(DataSource router) {
        Method choice = CHOICE.get(ClassUtils.getUserClass(router)).orElseThrow();
        if (!(router instanceof AbstractRoutingDataSource spring)) {
            return call(choice, router) instanceof DataSource pool ? new Route(pool, pool, null, false, false) : null;
        }
        Object key = null;
        try {
            key = call(KEY, router);
        } catch (RuntimeException e) {
            LogFactory.getLog(SpringRouter.class).trace("The router has no lookup key", e);
        }
        boolean standard = choice.getDeclaringClass() == AbstractRoutingDataSource.class;
        DataSource listed = standard && key != null ? spring.getResolvedDataSources().get(key) : null;
        try {
            DataSource pool = listed != null ? listed : (DataSource) call(choice, router);
            boolean fallback = listed == null && (standard || key == null) && pool == spring.getResolvedDefaultDataSource();
            return pool == null ? null : new Route(pool, pool, fallback ? keyOfDefault(spring) : Objects.toString(key, null), fallback, false);
        } catch (RuntimeException e) {
            if (key == null) {
                return null;
            }
            throw e;
        }
    }

    private static String keyOfDefault(AbstractRoutingDataSource router) {
        return router.getResolvedDataSources().entrySet().stream().filter(entry -> entry.getValue() == router.getResolvedDefaultDataSource())
                .map(entry -> String.valueOf(entry.getKey())).findFirst().orElse(null);
    }

    private static Object call(Method method, Object router) {
        ReflectionUtils.makeAccessible(method);
        return ReflectionUtils.invokeMethod(method, router);
    }
}

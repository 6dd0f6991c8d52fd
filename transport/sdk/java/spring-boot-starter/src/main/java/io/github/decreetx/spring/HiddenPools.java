package io.github.decreetx.spring;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.sql.DataSource;
import javax.sql.XADataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.RawTargetAccess;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.InfrastructureProxy;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.SmartDataSource;
import org.springframework.jdbc.support.JdbcAccessor;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/**
 * Looks after pools that are not beans. One behind a JdbcTemplate or JdbcClient that a bean holds is wrapped under that bean's name.
 * Any other is out of reach. It is reported at startup if it is in a bean's field, and when a transaction first uses it through Spring.
 */
final class HiddenPools implements BeanPostProcessor, SmartInitializingSingleton, TransactionExecutionListener, SpringScope.Listener {
    /** The longest path leads from a bean through a map, a JdbcClient and a NamedParameterJdbcTemplate to a JdbcTemplate. */
    private static final int MAX_DEPTH = 4;
    private static final Pattern FRAMEWORK = Pattern.compile("org\\.springframework\\.|org\\.flywaydb\\.|liquibase\\.");
    private static final String UNMANAGED = "It holds a DataSource that decree does not manage, so a rollback does not undo the writes there. "
            + "Wrap the DataSource with Decree.dataSource, or list this bean in decree.excluded-data-sources.";

    private final ObjectProvider<DataSourceWrapper> wrapper;
    private final ConfigurableListableBeanFactory beans;
    /** Templates that share a pool must share its connection too. The values are weak because they refer to their keys. */
    private final Map<DataSource, WeakReference<DataSource>> wrapped = new WeakHashMap<>(); // guarded by this
    private final Set<DataSource> excluded = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private final Set<DataSource> checked = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private volatile boolean started;

    /** Spring binds connections to the wrapped object. Without RawTargetAccess, a proxy would return itself instead. */
    public interface SameResource extends InfrastructureProxy, RawTargetAccess {
        @Override
        Object getWrappedObject();
    }

    HiddenPools(ObjectProvider<DataSourceWrapper> wrapper, ConfigurableListableBeanFactory beans) {
        this.wrapper = wrapper;
        this.beans = beans;
    }

    @Override
    public void afterSingletonsInstantiated() {
        // Exclusions come first, because several beans can hold one template.
        Stream.of(beans.getSingletonNames()).sorted(Comparator.comparing(name -> !wrapper.getObject().isExcludedName(name)))
                .forEach(name -> wrapPools(beans.getSingleton(name), name));
        warnOfPoolsInFields();
        checkJdbcClient();
        started = true;
    }

    /** A pool that a bean uses directly cannot be replaced. */
    private void warnOfPoolsInFields() {
        Map<String, Set<DataSource>> held = new LinkedHashMap<>();
        List<DataSource> managed = new ArrayList<>(checked);
        managed.addAll(excluded);
        for (String name : beans.getSingletonNames()) {
            Object bean = beans.getSingleton(name);
            if (bean instanceof DataSource source) {
                managed.add(source);
            } else if (bean != null && !suppliesOrMigrates(bean)) {
                held.put(name, PoolFields.of(bean));
                held.get(name).stream().filter(pool -> wrapper.getObject().isExcludedName(name) || isCovered(pool)).forEach(managed::add);
            }
        }
        Set<DataSource> known = PoolFields.behind(managed);
        held.forEach((name, pools) -> {
            if (wrapper.getObject().isExcludedName(name)) {
                checked.addAll(pools);
            } else if (pools.stream().filter(pool -> !(pool instanceof XADataSource)) // Spring Boot's XA wrapper may have got it.
                    .anyMatch(pool -> Collections.disjoint(PoolFields.behind(List.of(pool)), known))) {
                wrapper.getObject().warnOnce(name, UNMANAGED);
            }
        });
    }

    /** These beans keep pools to build other beans or to migrate a schema, and not to write in transactions. */
    private static boolean suppliesOrMigrates(Object bean) {
        return bean instanceof FactoryBean || FRAMEWORK.matcher(SpringRouter.withoutProxy(bean).getClass().getName()).lookingAt();
    }

    /** The path from a JdbcClient to its template leads through Spring's private fields, so this tries it on an example. */
    private static void checkJdbcClient() {
        List<JdbcAccessor> found = new ArrayList<>();
        findTemplates(JdbcClient.create(new JdbcTemplate()), 1, found::add);
        if (found.isEmpty()) {
            LogFactory.getLog(HiddenPools.class).warn(
                    FrameworkNames.unsupported("the JdbcTemplate in a JdbcClient", "make a client's own pool follow transactions"));
        }
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof JtaTransactionManager manager && !manager.getTransactionExecutionListeners().contains(this)) {
            manager.addListener(this);
        } else if (started) {
            wrapPools(bean, name);
        }
        return bean;
    }

    private void wrapPools(Object bean, String name) {
        findTemplates(bean, 0, template -> {
            DataSource pool = template.getDataSource();
            if (wrapper.getObject().isExcludedName(name)) {
                excluded.add(pool);
            } else if (excluded.contains(pool) && wrapper.getObject().choices().isIncludedByName(name) && !wrapper.getObject().isCovered(pool)) {
                wrapper.getObject().warnOnce(name, "It shares a pool with a bean in decree.excluded-data-sources, so a rollback does not undo "
                        + "its writes there, although it is in decree.included-data-sources. Give it a pool of its own.");
            } else if (pool instanceof SmartDataSource && !isCovered(pool)) {
                wrapper.getObject().warnOnce(name, UNMANAGED);
            } else if (pool != null && !isCovered(pool)) {
                wrapper.getObject().choices().announce(name, "Writes through its JdbcTemplate or JdbcClient, which has a pool of its own, "
                        + DataSourceWrapper.POOL_CHANGE);
                template.setDataSource(wrap(name, pool));
            }
        });
    }

    private boolean isCovered(DataSource pool) {
        return excluded.contains(pool) || wrapper.getObject().isCovered(pool);
    }

    private synchronized DataSource wrap(String name, DataSource pool) {
        DataSource source = wrapped.containsKey(pool) ? wrapped.get(pool).get() : null;
        if (source == null) {
            // The application may run local transactions on the pool itself, and the template must still find their connections.
            ProxyFactory proxy = DataSourceWrapper.proxy(pool, wrapper.getObject().undeclared(name, pool, List.of()));
            proxy.addInterface(SameResource.class);
            proxy.addAdvice((MethodInterceptor) call -> call.getMethod().getName().equals("getWrappedObject") ? pool : call.proceed());
            source = (DataSource) proxy.getProxy();
            checked.add(pool);
            wrapped.put(pool, new WeakReference<>(source));
        }
        return source;
    }

    private static void findTemplates(Object candidate, int depth, Consumer<JdbcAccessor> action) {
        Object holder = SpringRouter.withoutProxy(candidate);
        if (holder instanceof JdbcAccessor template) {
            action.accept(template);
        } else if (holder instanceof Map<?, ?> map && depth == 1) {
            map.values().forEach(value -> findTemplates(value, depth + 1, action));
        } else if (holder != null && depth < MAX_DEPTH) {
            try {
                ReflectionUtils.doWithFields(holder.getClass(), field -> findTemplates(field.get(holder), depth + 1, action),
                        field -> field.getGenericType().getTypeName().contains("org.springframework.jdbc.core.") && field.trySetAccessible());
            } catch (IllegalStateException | TypeNotPresentException | LinkageError e) {
                LogFactory.getLog(HiddenPools.class).trace("A field's type is not on the class path", e);
            }
        }
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure == null) {
            afterBlockBegin();
        }
    }

    @Override
    public void afterBlockBegin() {
        if (started && TransactionSynchronizationManager.isSynchronizationActive()) {
            TransactionSynchronizationManager.registerSynchronization(new Report());
        }
    }

    private final class Report implements TransactionSynchronization {
        /** This must run before Spring releases the connections. */
        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }

        @Override
        public void beforeCompletion() {
            TransactionSynchronizationManager.getResourceMap().forEach((key, value) -> {
                if (key instanceof DataSource pool && value instanceof ConnectionHolder && checked.add(pool) && !isCovered(pool)) {
                    LogFactory.getLog(HiddenPools.class).error("A transaction used a " + pool.getClass().getName()
                            + " that decree does not manage, so a rollback does not undo its writes. "
                            + "Wrap it with Decree.dataSource, or make it a bean in decree.participants or decree.excluded-data-sources.",
                            new Throwable("The transaction ended here."));
                }
            });
        }
    }
}

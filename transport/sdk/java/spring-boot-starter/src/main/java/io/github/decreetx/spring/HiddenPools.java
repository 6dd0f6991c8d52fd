package io.github.decreetx.spring;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.sql.DataSource;
import javax.sql.XADataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.RawTargetAccess;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.InfrastructureProxy;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.SmartDataSource;
import org.springframework.jdbc.support.JdbcAccessor;
import org.springframework.util.Assert;

/**
 * Looks after pools that are not beans. One behind a JdbcTemplate or JdbcClient that a bean holds is wrapped under that bean's name.
 * Any other is out of reach, so a bean that has one in a field at startup must be excluded.
 */
final class HiddenPools implements BeanPostProcessor, SmartInitializingSingleton {
    /** The longest path leads from a bean through a map, a JdbcClient and a NamedParameterJdbcTemplate to a JdbcTemplate. */
    private static final int MAX_DEPTH = 4;
    private static final Pattern FRAMEWORK = Pattern.compile("org\\.springframework\\.|org\\.flywaydb\\.|liquibase\\.");
    private static final String UNMANAGED =
            "holds a DataSource that decree does not manage, so a rollback would not undo the writes there. Wrap it with Decree.dataSource.";

    private final DataSourceWrapper wrapper;
    private final BeanChoices choices;
    private final ConfigurableListableBeanFactory beans;
    /** Templates that share a pool must share its connection too. The values are weak because they refer to their keys. */
    private final Map<DataSource, WeakReference<DataSource>> wrapped = new WeakHashMap<>(); // guarded by this
    private final Set<DataSource> excluded = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    private volatile boolean started;

    /** Spring binds connections to the wrapped object. Without RawTargetAccess, a proxy would return itself instead. */
    public interface SameResource extends InfrastructureProxy, RawTargetAccess {
        @Override
        Object getWrappedObject();
    }

    HiddenPools(DataSourceWrapper wrapper, ConfigurableListableBeanFactory beans) {
        this.wrapper = wrapper;
        this.beans = beans;
        choices = wrapper.choices;
    }

    @Override
    public void afterSingletonsInstantiated() {
        // Several beans can hold one template, so those that have a setting come first.
        Stream.of(beans.getSingletonNames()).sorted(Comparator.comparing((String name) -> !choices.isExcluded(name))
                .thenComparing(name -> wrapper.participantsOf(name).isEmpty()).thenComparing(name -> !choices.isIncluded(name)))
                .forEach(name -> wrapPools(beans.getSingleton(name), name));
        checkPoolsInFields();
        // The path from a JdbcClient to its template leads through Spring's private fields, so this tries it on an example.
        Assert.state(!findTemplates(JdbcClient.create(new JdbcTemplate()), 1).isEmpty(),
                FrameworkNames.unsupported("the JdbcTemplate in a JdbcClient", "find a client's own pool"));
        started = true;
    }

    /** A pool that a bean uses directly cannot be replaced. */
    private synchronized void checkPoolsInFields() {
        Map<String, Set<DataSource>> held = new LinkedHashMap<>();
        List<DataSource> managed = new ArrayList<>(wrapped.keySet());
        managed.addAll(excluded);
        for (String name : beans.getSingletonNames()) {
            Object bean = beans.getSingleton(name);
            if (bean instanceof DataSource source) {
                managed.add(source);
            } else if (bean != null && !suppliesOrMigrates(bean)) {
                held.put(name, PoolFields.of(bean));
                held.get(name).stream().filter(pool -> choices.isExcluded(name) || isCovered(pool)).forEach(managed::add);
            }
        }
        Set<DataSource> known = PoolFields.behind(managed);
        held.forEach((name, pools) -> {
            if (pools.stream().filter(pool -> !(pool instanceof XADataSource)) // Spring Boot's XA wrapper may have got it.
                    .anyMatch(pool -> Collections.disjoint(PoolFields.behind(List.of(pool)), known))) {
                choices.rejectUnlessExcluded(name, UNMANAGED);
            }
        });
    }

    /** These beans keep pools to build other beans or to migrate a schema, and not to write in transactions. */
    private static boolean suppliesOrMigrates(Object bean) {
        return bean instanceof FactoryBean || FRAMEWORK.matcher(SpringRouter.withoutProxy(bean).getClass().getName()).lookingAt();
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (started) {
            wrapPools(bean, name);
        }
        return bean;
    }

    private void wrapPools(Object bean, String name) {
        for (JdbcAccessor template : findTemplates(bean, 0)) {
            DataSource pool = template.getDataSource();
            if (choices.isExcluded(name)) {
                excluded.add(pool);
            } else if (excluded.contains(pool) && choices.isIncludedByName(name) && !wrapper.isCovered(pool)) {
                choices.reject(name, "is in decree.included-data-sources, but shares a pool with an excluded bean, so a rollback would not "
                        + "undo its writes there. Give it a pool of its own.");
            } else if (pool instanceof SmartDataSource && !isCovered(pool)) {
                choices.rejectUnlessExcluded(name, UNMANAGED);
            } else if (pool != null && !isCovered(pool) && (started || !isBean(pool))) { // SetupCheck reports a bean under its own name.
                template.setDataSource(wrap(name, pool));
            }
        }
    }

    private boolean isBean(DataSource pool) {
        return Stream.of(beans.getSingletonNames()).anyMatch(name -> beans.getSingleton(name) == pool);
    }

    private boolean isCovered(DataSource pool) {
        return excluded.contains(pool) || wrapper.isCovered(pool);
    }

    private synchronized DataSource wrap(String name, DataSource pool) {
        DataSource source = wrapped.containsKey(pool) ? wrapped.get(pool).get() : null;
        if (source == null) {
            // The application may run local transactions on the pool itself, and the template must still find their connections.
            ProxyFactory proxy = DataSourceWrapper.proxy(pool,
                    wrapper.wrap(name, pool, "has a JdbcTemplate or JdbcClient with a pool of its own."));
            proxy.addInterface(SameResource.class);
            proxy.addAdvice((MethodInterceptor) call -> call.getMethod().getName().equals("getWrappedObject") ? pool : call.proceed());
            source = (DataSource) proxy.getProxy();
            wrapped.put(pool, new WeakReference<>(source));
        }
        return source;
    }

    private static List<JdbcAccessor> findTemplates(Object candidate, int depth) {
        Object holder = SpringRouter.withoutProxy(candidate);
        if (holder instanceof JdbcAccessor template) {
            return List.of(template);
        }
        Collection<?> parts = holder instanceof Map<?, ?> map && depth == 1 ? map.values()
                : depth < MAX_DEPTH ? PoolFields.values(holder, type -> type.contains("org.springframework.jdbc.core.")) : List.of();
        return parts.stream().flatMap(part -> findTemplates(part, depth + 1).stream()).toList();
    }
}

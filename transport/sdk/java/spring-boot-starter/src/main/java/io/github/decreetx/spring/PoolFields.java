package io.github.decreetx.spring;

import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import javax.sql.DataSource;
import org.apache.commons.logging.LogFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.util.ReflectionUtils;

/** Finds the pools in an object's fields. It skips whatever it cannot read. */
final class PoolFields {
    private static final Pattern HOLDER = Pattern.compile("DataSource(>|\\[])?$");
    private static final Pattern COLLECTION = Pattern.compile("(Map|List|Set|Collection|Cache)<.*DataSource>$");

    private PoolFields() {}

    /** Returns the distinct pools that the object holds directly, or in an array, a collection or a map. */
    static Set<DataSource> of(Object candidate) {
        Object holder = SpringRouter.withoutProxy(candidate);
        Set<DataSource> pools = newSet();
        for (Object value : values(holder, HOLDER.asPredicate())) {
            Collection<?> values = value instanceof Map<?, ?> map ? map.values() : value instanceof Collection<?> many ? many
                    : value instanceof Object[] array ? Arrays.asList(array) : Collections.singleton(value);
            values.stream().filter(DataSource.class::isInstance).map(DataSource.class::cast).forEach(pools::add);
        }
        // A lazy or scoped proxy stands for a bean, which must not be created early.
        pools.removeIf(pool -> pool == holder || AopUtils.isAopProxy(pool) && SpringRouter.withoutProxy(pool) == pool);
        return pools;
    }

    /** Returns these sources and all pools behind them. */
    static Set<DataSource> behind(Collection<DataSource> sources) {
        Set<DataSource> found = newSet();
        List<DataSource> pending = new ArrayList<>(sources);
        while (!pending.isEmpty()) {
            DataSource source = pending.remove(pending.size() - 1);
            if (found.add(source)) {
                pending.add((DataSource) SpringRouter.withoutProxy(source));
                pending.addAll(of(source));
            }
        }
        return found;
    }

    /** Returns whether a source, or one behind it, has a collection for pools, or holds several that do not wrap each other. */
    static boolean hasSeveral(DataSource front) {
        // The second pool of Spring's lazy proxy is a replica, which a connection chooses when it is made read-only.
        return behind(List.of(front)).stream().filter(source -> !(source instanceof LazyConnectionDataSourceProxy)).anyMatch(source -> {
            Set<DataSource> pools = of(source);
            // A collection counts even if it is empty, because tenants arrive later.
            return !values(SpringRouter.withoutProxy(source), COLLECTION.asPredicate()).isEmpty()
                    || pools.size() > 1 && pools.stream().noneMatch(pool -> behind(List.of(pool)).containsAll(pools));
        });
    }

    /** Returns the values of the fields whose generic types have matching names. They can be null. */
    static List<Object> values(Object holder, Predicate<String> type) {
        List<Object> values = new ArrayList<>();
        try {
            ReflectionUtils.doWithFields(holder == null ? Object.class : holder.getClass(), field -> values.add(field.get(holder)),
                    field -> !Modifier.isStatic(field.getModifiers()) && type.test(field.getGenericType().getTypeName()) && field.trySetAccessible());
        } catch (RuntimeException | LinkageError e) {
            LogFactory.getLog(PoolFields.class).trace("A field cannot be read", e);
        }
        return values;
    }

    private static Set<DataSource> newSet() {
        return Collections.newSetFromMap(new IdentityHashMap<>());
    }
}

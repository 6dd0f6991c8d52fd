package io.github.decreetx.spring;

import jakarta.jms.ConnectionFactory;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jms.connection.DelegatingConnectionFactory;
import org.springframework.jms.connection.SingleConnectionFactory;
import org.springframework.transaction.support.TransactionSynchronizationUtils;

/**
 * Knows which connection factories follow transactions, and the name of each in settings and warnings. A factory that is not a bean has
 * the name of the first template or listener bean that uses it. It is safe for concurrent use.
 */
final class JmsFactories {
    private final BeanChoices choices;
    private final ConfigurableListableBeanFactory beans;
    private final Map<ConnectionFactory, String> names = new ConcurrentHashMap<>();
    private final List<ConnectionFactory> excluded = new CopyOnWriteArrayList<>();
    private final CopyOnWriteArrayList<ConnectionFactory> included = new CopyOnWriteArrayList<>();
    private final Set<String> warnings = ConcurrentHashMap.newKeySet();

    JmsFactories(BeanChoices choices, ConfigurableListableBeanFactory beans) {
        this.choices = choices;
        this.beans = beans;
    }

    /** Returns the factories for which each transaction gets a session. */
    List<ConnectionFactory> included() {
        return included;
    }

    void addBean(ConnectionFactory factory, String name) {
        names.putIfAbsent(factory, name);
        if (choices.isExcluded(name)) {
            excluded.add(factory);
        } else if (!excluded.contains(factory)) {
            included.addIfAbsent(factory);
            announce(factory);
        }
    }

    void addTemplate(ConnectionFactory factory, String template) {
        if (factory != null) {
            addBean(factory, ownName(factory).orElse(template));
        }
    }

    /** Records the factory of a listener, and returns whether the starter must leave that listener alone. */
    boolean excludesListener(ConnectionFactory candidate, String listener) {
        if (candidate == null) {
            return false;
        }
        ConnectionFactory factory = original(candidate);
        if (name(factory).isEmpty()) {
            names.putIfAbsent(factory, listener);
        }
        return !included.contains(factory)
                && (name(factory).filter(choices::isExcluded).isPresent() || excluded.stream().anyMatch(bean -> caches(bean, factory)));
    }

    void announce(ConnectionFactory factory) {
        if (factory != null && !isXa(factory)) {
            name(original(factory)).ifPresent(name -> choices.announce(name, "In a transaction, its JMS messages are sent and acknowledged "
                    + "just after the commit instead of at once, and not at all after a rollback. If the broker refuses a message or the "
                    + "process dies at that point, the rows stay, sent messages are lost, and received ones arrive again. "
                    + "For an atomic commit, set decree.xa.connection-factories.NAME.bean."));
        }
    }

    String describe(ConnectionFactory factory) {
        return Optional.ofNullable(factory).map(this::original).flatMap(this::name).orElse("unknown");
    }

    void warnOnce(ConnectionFactory factory, String problem) {
        String message = "JMS bean \"" + describe(factory) + "\": " + problem;
        if (warnings.add(message)) {
            LogFactory.getLog(JmsSessions.class).warn(message);
        }
    }

    static boolean isXa(ConnectionFactory factory) {
        return factory instanceof JmsSessions.Enlisting
                || factory instanceof DelegatingConnectionFactory delegating && isXa(delegating.getTargetConnectionFactory());
    }

    /** Spring Boot gives its listeners the target of a caching factory. */
    private Optional<String> name(ConnectionFactory factory) {
        return ownName(factory).or(() -> names.keySet().stream().filter(bean -> caches(bean, factory)).findAny().map(names::get));
    }

    /** Another post-processor may have replaced the object that the starter has seen. */
    private Optional<String> ownName(ConnectionFactory factory) {
        return Optional.ofNullable(names.get(factory))
                .or(() -> names.values().stream().filter(name -> beans.containsSingleton(name) && beans.getSingleton(name) == factory).findAny());
    }

    private static boolean caches(ConnectionFactory bean, ConnectionFactory target) {
        return bean instanceof SingleConnectionFactory cache && cache.getTargetConnectionFactory() == target;
    }

    /** Removes the proxy that {@link JmsListeners} gives to a container. */
    private ConnectionFactory original(ConnectionFactory factory) {
        return names.containsKey(factory) ? factory : (ConnectionFactory) TransactionSynchronizationUtils.unwrapResourceIfNecessary(factory);
    }
}

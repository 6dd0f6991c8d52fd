package io.github.decreetx.spring;

import jakarta.jms.ConnectionFactory;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jms.connection.DelegatingConnectionFactory;
import org.springframework.jms.connection.SingleConnectionFactory;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.util.Assert;

/**
 * Knows which connection factories follow transactions, and the name of each in settings and errors. A factory that is not a bean has
 * the name of the first template or listener bean that uses it. It is safe for concurrent use.
 */
final class JmsFactories {
    static final BeanChoices.Kind KIND = new BeanChoices.Kind("connection-factories", "decree.xa.connection-factories.NAME.bean", """
            # Its messages commit atomically with the rest, in the broker that is registered as NAME with the driver xa. This needs the
            # dependency org.messaginghub:pooled-jms, and a @Bean method of your own must call Spring Boot's XAConnectionFactoryWrapper.
            %s
            # The messages of its templates and listeners commit just after the rest, which is not atomic: if the broker refuses one or the
            # process dies, the rows stay without it. A rollback discards them, unless a receive has followed or the provider has no transactions.
            %s
            # Its messages are sent and acknowledged at once, and a rollback does not undo that.
            %s""");

    private static final String DESCRIPTION = "uses JMS without XA.";

    private final BeanChoices choices;
    private final ConfigurableListableBeanFactory beans;
    private final Map<ConnectionFactory, String> names = new ConcurrentHashMap<>();
    private final List<ConnectionFactory> excluded = new CopyOnWriteArrayList<>();
    private final CopyOnWriteArrayList<ConnectionFactory> included = new CopyOnWriteArrayList<>();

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
            if (!isXa(factory)) {
                choices.require(describe(factory), DESCRIPTION);
            }
        }
    }

    void addTemplate(ConnectionFactory factory, String template) {
        if (factory != null) {
            addBean(original(factory), ownName(original(factory)).orElse(template));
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

    /**
     * Stops the start, or throws after it, unless a transactional listener is atomic or its factory is included. A listener is separate if
     * its own settings keep its session out of the transaction, whatever its factory can do.
     */
    void checkListener(DefaultMessageListenerContainer container, boolean separate, String remedy) {
        ConnectionFactory factory = container.getConnectionFactory();
        if (factory != null && !isXa(factory)) {
            choices.require(describe(factory), DESCRIPTION);
            Assert.state(!choices.hasStarted() || refusal(factory) == null, () -> refusal(factory));
        } else if (factory != null && separate) {
            choices.rejectUnlessIncluded(describe(factory), "has a listener on \""
                    + Objects.toString(container.getDestination(), container.getDestinationName())
                    + "\" whose session commits separately from its JTA transaction, so a failure can repeat or lose a message. " + remedy);
        }
    }

    /** Returns the error for a transaction that uses this factory without XA, or null if the application has chosen that. */
    String refusal(ConnectionFactory factory) {
        return choices.refusal(describe(factory), DESCRIPTION);
    }

    String describe(ConnectionFactory factory) {
        return Optional.ofNullable(factory).map(this::original).flatMap(this::name).orElse("unknown");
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

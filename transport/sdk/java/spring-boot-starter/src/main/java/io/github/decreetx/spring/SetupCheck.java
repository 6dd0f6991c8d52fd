package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeException;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.ParticipantDataSource;
import io.github.decreetx.UnavailableException;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.SystemException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.ResourceTransactionManager;
import org.springframework.util.ClassUtils;

/** Stops the application at startup if a transaction could leave out some of its writes and still report success. */
final class SetupCheck implements SmartInitializingSingleton {
    static final boolean HAS_JPA =
            ClassUtils.isPresent("jakarta.persistence.EntityManagerFactory", SetupCheck.class.getClassLoader())
            && ClassUtils.isPresent("org.springframework.orm.jpa.EntityManagerFactoryInfo", SetupCheck.class.getClassLoader());

    private final Decree decree;
    private final DecreeProperties properties;
    private final ListableBeanFactory beans;
    private final BeanChoices choices;
    private final List<String> problems = new ArrayList<>();
    private final List<DataSource> excluded = new ArrayList<>();

    SetupCheck(Decree decree, DecreeProperties properties, ListableBeanFactory beans, BeanChoices choices) {
        this.decree = decree;
        this.properties = properties;
        this.beans = beans;
        this.choices = choices;
    }

    @Override
    public void afterSingletonsInstantiated() {
        checkDataSources();
        warnOfNeo4j();
        // Without decree's transaction manager, no EntityManagerFactory can join a transaction.
        if (checkTransactionManagers() && HAS_JPA) {
            new Jpa().checkFactories();
        }
        try {
            decree.check();
        } catch (UnavailableException e) {
            LogFactory.getLog(SetupCheck.class).warn("Until decree is reachable, only transactions in one database work: " + e.getMessage());
        } catch (DecreeException e) {
            problems.add("The cluster does not accept this application's settings: " + e.getMessage());
        }
        if (!problems.isEmpty()) {
            throw new IllegalStateException("decree cannot run this application's transactions:\n- " + String.join("\n- ", problems));
        }
    }

    private void checkDataSources() {
        Map<String, DataSource> sources = beans.getBeansOfType(DataSource.class);
        properties.participants().forEach((participant, bean) -> {
            if (!sources.containsKey(bean)) {
                problems.add("decree.participants." + participant + " is \"" + bean + "\", but the DataSource beans are " + sources.keySet() + ".");
            }
            if (properties.excludedDataSources().contains(bean)) {
                problems.add("The DataSource \"" + bean + "\" is in both decree.participants and decree.excluded-data-sources.");
            }
        });
        properties.excludedDataSources().stream().filter(sources::containsKey).map(sources::get).forEach(excluded::add);
        sources.forEach((name, source) -> {
            if (!isExcluded(source) && !takesPart(source)) {
                problems.add("The DataSource \"" + name + "\" would commit each statement separately, outside the transaction. Set "
                        + "decree.participants.NAME=" + name + " with its participant's name, or list it in decree.excluded-data-sources. "
                        + "If it chooses between several databases, make each of its pools a participant instead." + choices.unknownNames());
            }
        });
    }

    private boolean isExcluded(Object source) {
        return excluded.stream().anyMatch(other -> other == source)
                || source instanceof DelegatingDataSource delegating && isExcluded(delegating.getTargetDataSource());
    }

    private boolean takesPart(DataSource source) {
        if (DataSourceWrapper.takesPart(source, wrapper -> true)) {
            return true;
        }
        if (source instanceof AbstractRoutingDataSource router) { // Its class is final, so it has no wrapper.
            DataSource fallback = router.getResolvedDefaultDataSource();
            return router.getResolvedDataSources().values().stream().allMatch(target -> takesPart(target) || isExcluded(target))
                    && (fallback == null || takesPart(fallback) || isExcluded(fallback));
        }
        return source instanceof DelegatingDataSource delegating ? takesPart(delegating.getTargetDataSource())
                : SpringRouter.unwrap(source, ParticipantDataSource.class) != null;
    }

    /** This setup gives right results in some applications, so it cannot be refused. */
    private void warnOfNeo4j() {
        Log log = LogFactory.getLog(SetupCheck.class);
        if (beans.containsBean("neo4jTemplate")) {
            log.warn("Spring Boot creates no Neo4jTransactionManager beside a JTA manager, and a JTA rollback does not undo writes to Neo4j. "
                    + "Declare one, and name it in the transactional methods that use Neo4j.");
        }
    }

    /** Returns whether a plain transactional method uses decree. */
    private boolean checkTransactionManagers() {
        int before = problems.size();
        PlatformTransactionManager usual = beans.getBeanProvider(PlatformTransactionManager.class).getIfUnique();
        Map<String, PlatformTransactionManager> managers = beans.getBeansOfType(PlatformTransactionManager.class);
        boolean hasDecree = managers.values().stream().anyMatch(this::usesDecree);
        managers.forEach((name, manager) -> {
            Object resource = manager instanceof ResourceTransactionManager local ? local.getResourceFactory() : null;
            DataSource source = resource instanceof DataSource plain ? plain : HAS_JPA ? Jpa.dataSourceOf(resource) : null;
            boolean competes = !hasDecree || manager == usual || manager instanceof JtaTransactionManager || source != null && !isExcluded(source);
            if (!usesDecree(manager) && competes) {
                problems.add("The transaction manager \"" + name + "\" (" + manager.getClass().getSimpleName() + ") does not use decree, so "
                        + "it would lose or commit separately what a transaction writes to other databases. Remove that bean. If it is for "
                        + "an excluded DataSource, give it a name other than \"transactionManager\" and do not make it primary.");
            }
        });
        return problems.size() == before;
    }

    private boolean usesDecree(PlatformTransactionManager manager) {
        return manager instanceof JtaTransactionManager jta && jta.getTransactionManager() == decree.transactionManager();
    }

    /** This is a class of its own, so that the rest loads without JPA. */
    private final class Jpa {
        static DataSource dataSourceOf(Object factory) {
            return factory instanceof EntityManagerFactoryInfo info ? info.getDataSource() : null;
        }

        void checkFactories() {
            beans.getBeansOfType(EntityManagerFactory.class).forEach((name, factory) -> {
                DataSource source = dataSourceOf(factory);
                if (isExcluded(source)) {
                    if (!joinsTransactions(factory) && beans.getBeanProvider(ResourceTransactionManager.class).stream()
                            .noneMatch(manager -> manager.getResourceFactory() == factory)) {
                        problems.add("The EntityManagerFactory \"" + name + "\" has no JpaTransactionManager, so its changes would be lost. "
                                + "Its DataSource is excluded, so add one, and name it in the transactionManagerRef of its repositories.");
                    }
                } else if (!joinsTransactions(factory)) {
                    problems.add("The EntityManagerFactory \"" + name + "\" does not join JTA transactions, so its changes would be lost. "
                            + "Build it with jta(true) or setJtaDataSource. A provider other than Hibernate also needs decree's TransactionManager.");
                } else if (source == null || !takesPart(source) && !beans.getBeansOfType(DataSource.class).containsValue(source)) {
                    problems.add("The EntityManagerFactory \"" + name + "\" does not get its connections from a DataSource bean that "
                            + "decree.participants names, so its changes would commit outside the transaction.");
                } else if (SpringRouter.missesQueuedWrites(source)) {
                    LogFactory.getLog(SetupCheck.class).warn("The EntityManagerFactory \"" + name + "\" uses a router, but its JPA provider "
                            + "does not report under which lookup key an entity is saved, so the flush at commit can go to the "
                            + "transaction's first database. Flush before you change the key, or use a Hibernate version that the starter supports.");
                }
            });
        }

        /** Tries it, because several settings of Spring and of the provider decide this together. */
        private boolean joinsTransactions(EntityManagerFactory factory) {
            DecreeTransactionManager manager = decree.transactionManager();
            try {
                manager.begin();
                try (EntityManager entities = factory.createEntityManager()) {
                    return entities.isJoinedToTransaction();
                } finally {
                    manager.rollback();
                }
            } catch (NotSupportedException | SystemException e) {
                throw new IllegalStateException("cannot check an EntityManagerFactory", e);
            }
        }
    }
}

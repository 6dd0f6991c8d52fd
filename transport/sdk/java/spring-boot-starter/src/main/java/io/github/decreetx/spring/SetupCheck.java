package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeException;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.RefusedException;
import io.github.decreetx.RejectedException;
import io.github.decreetx.UnavailableException;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.NotSupportedException;
import jakarta.transaction.SystemException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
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
    private final DataSourceWrapper wrapper;
    private final BeanChoices choices;
    private final List<String> problems = new ArrayList<>();

    SetupCheck(Decree decree, DecreeProperties properties, ListableBeanFactory beans, DataSourceWrapper wrapper) {
        this.decree = decree;
        this.properties = properties;
        this.beans = beans;
        this.wrapper = wrapper;
        choices = wrapper.choices;
    }

    @Override
    public void afterSingletonsInstantiated() {
        checkDataSources();
        checkNeo4j();
        // Without decree's transaction manager, no EntityManagerFactory can join a transaction.
        if (checkTransactionManagers() && HAS_JPA) {
            new Jpa().checkFactories();
        }
        try {
            decree.check();
        } catch (UnavailableException e) {
            LogFactory.getLog(SetupCheck.class).warn("Until decree is reachable, only transactions in one database work: " + e.getMessage());
        } catch (DecreeException e) {
            if (e instanceof RejectedException rejected && rejected.reason().equals("UNKNOWN_PARTICIPANT")) {
                // A new environment may register its databases only after this application has migrated them.
                LogFactory.getLog(SetupCheck.class).warn("Transactions that need an unregistered participant roll back: " + e.getMessage());
            } else {
                problems.add((e instanceof RefusedException ? "" : "The cluster does not accept this application's settings: ") + e.getMessage());
            }
        }
        problems.addAll(choices.start());
        beans.getBeansOfType(BeanChoices.class).values().forEach(jms -> problems.addAll(jms.start()));
        if (!problems.isEmpty()) {
            throw new IllegalStateException("decree cannot run this application's transactions:\n- " + String.join("\n- ", problems));
        }
    }

    private void checkDataSources() {
        Map<String, DataSource> sources = beans.getBeansOfType(DataSource.class);
        properties.participants().forEach((participant, bean) -> {
            if (!sources.containsKey(bean) && !wrapper.declared.contains(bean) && !properties.testMode()) {
                problems.add("decree.participants." + participant + " is \"" + bean + "\", but the DataSource beans are " + sources.keySet() + ".");
            }
            if (choices.isExcluded(bean)) {
                problems.add("The DataSource \"" + bean + "\" is in both decree.participants and decree.excluded-data-sources.");
            }
        });
        sources.forEach((name, source) -> {
            if (!wrapper.isCovered(source)) {
                choices.rejectUnlessExcluded(name, "would commit each statement separately, outside the transaction. Set decree.participants.NAME="
                        + name + " with its participant's name. If it chooses between several databases, make each of its pools a participant.");
            }
        });
    }

    /** Spring Boot creates no Neo4jTransactionManager beside a JTA manager. */
    private void checkNeo4j() {
        if (beans.containsBean("neo4jTemplate") && beans.getBeanProvider(PlatformTransactionManager.class).stream()
                .noneMatch(manager -> manager.getClass().getSimpleName().startsWith("Neo4jTransactionManager"))) {
            choices.rejectUnlessExcluded("neo4jTemplate", "has no transaction manager, and a JTA rollback does not undo writes to Neo4j. "
                    + "Declare a Neo4jTransactionManager, and name it in the transactional methods that use Neo4j.");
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
            boolean competes = !hasDecree || manager == usual || manager instanceof JtaTransactionManager
                    || source != null && !wrapper.isExcluded(source);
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
                if (wrapper.isExcluded(source)) {
                    if (!joinsTransactions(factory) && beans.getBeanProvider(ResourceTransactionManager.class).stream()
                            .noneMatch(manager -> manager.getResourceFactory() == factory)) {
                        problems.add("The EntityManagerFactory \"" + name + "\" has no JpaTransactionManager, so its changes would be lost. "
                                + "Its DataSource is excluded, so add one, and name it in the transactionManagerRef of its repositories.");
                    }
                } else if (!joinsTransactions(factory)) {
                    problems.add("The EntityManagerFactory \"" + name + "\" does not join JTA transactions, so its changes would be lost. "
                            + "Build it with jta(true) or setJtaDataSource. A provider other than Hibernate also needs decree's TransactionManager.");
                } else if (source == null || !wrapper.isCovered(source) && !beans.getBeansOfType(DataSource.class).containsValue(source)) {
                    problems.add("The EntityManagerFactory \"" + name + "\" does not get its connections from a DataSource bean that "
                            + "decree.participants names, so its changes would commit outside the transaction.");
                } else if (SpringRouter.missesQueuedWrites(source)) {
                    choices.rejectUnlessIncluded(name, "uses a router, but its JPA provider does not report under which lookup key an entity is "
                            + "saved, so the flush at commit goes to the transaction's first database unless you flush before you change the key. "
                            + "Use a Hibernate version that the starter supports.");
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

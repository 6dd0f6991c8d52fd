package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.spring.DecreeAutoConfiguration;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import java.sql.SQLException;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.hibernate.SessionFactory;
import org.hibernate.StatelessSession;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Changes only a lazy collection of an entity, which Hibernate tracks apart from the entity's other properties. */
class EntityCollectionsTest {
    private ConfigurableApplicationContext beans;
    private EntityManagerFactory factory;
    private EntityManager entities;
    private String key = "orders";

    @Entity(name = "parcel")
    static class Parcel {
        @Id
        long id = Rows.newId();
        @ElementCollection
        Set<String> tags = new HashSet<>(Set.of("small"));
    }

    private void withRouter(Runnable test) {
        var router = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return key;
            }
        };
        router.setTargetDataSources(Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING));
        new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class))
                .withInitializer(context -> beans = context).withPropertyValues(Clients.REQUEST_TIMEOUT, "decree.included-data-sources=router")
                .withBean("router", DataSource.class, () -> router).withBean(LocalContainerEntityManagerFactoryBean.class, () -> {
                    var bean = JpaSetup.entities("orders", beans.getBean(DataSource.class));
                    bean.setManagedTypes(PersistenceManagedTypes.of(Parcel.class.getName()));
                    bean.getJpaPropertyMap().put("hibernate.hbm2ddl.auto", "create-drop");
                    return bean;
                }).run(context -> {
                    factory = context.getBean(EntityManagerFactory.class);
                    entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
                    test.run();
                    key = "orders";
                });
    }

    private long newParcel() {
        var parcel = new Parcel();
        new JpaStack(beans).transaction(0, () -> entities.merge(parcel));
        return parcel.id;
    }

    /** Loads a parcel as open-in-view does, gives it to a block whose first attempt has a conflict, and returns the committed tags. */
    private Set<String> retry(Consumer<Parcel> work) {
        long id = newParcel();
        try (EntityManager open = factory.createEntityManager()) {
            TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(open));
            Parcel loaded = open.find(Parcel.class, id);
            var runs = new AtomicInteger();
            new JpaStack(beans).decree().block().attempts(2).run(tx -> {
                work.accept(loaded);
                if (runs.incrementAndGet() == 1) {
                    open.flush();
                    throw new IllegalStateException(new SQLException("deadlock", "40P01"));
                }
                return null;
            });
            open.clear();
            return Set.copyOf(open.find(Parcel.class, id).tags);
        } finally {
            TransactionSynchronizationManager.unbindResource(factory);
        }
    }

    @Test
    void retryIsRefusedOnlyIfItChangesADetachedCollection() {
        withRouter(() -> {
            assertThatThrownBy(() -> retry(loaded -> loaded.tags.add("urgent"))).hasMessageContaining("load it inside");
            assertThat(retry(loaded -> assertThat(loaded.tags).hasSize(1))).containsOnly("small");
            assertThat(retry(loaded -> entities.find(Parcel.class, loaded.id).tags.add("urgent"))).containsOnly("small", "urgent");
        });
    }

    @Test
    void changeToACollectionCannotGoToAnotherShard() {
        withRouter(() -> {
            long id = newParcel();
            assertThatThrownBy(() -> new JpaStack(beans).transaction(0, () -> {
                entities.find(Parcel.class, id).tags.add("urgent");
                key = "billing";
                entities.flush();
                return null;
            })).hasMessageContaining("flush before you change the key");
        });
    }

    @Test
    void statelessSessionCanWriteCollectionsBehindARouter() {
        withRouter(() -> new JpaStack(beans).transaction(0, () -> {
            try (StatelessSession session = factory.unwrap(SessionFactory.class).openStatelessSession()) {
                var parcel = new Parcel();
                session.insert(parcel);
                session.update(parcel);
                session.delete(parcel);
            }
            return null;
        }));
    }
}

package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;

/** Changes a loaded entity behind a router whose two shards have a row with the same ID. */
class RoutedEntitiesTest {
    private final long id = Rows.newId();
    private ConfigurableApplicationContext beans;
    private EntityManager entities;
    private String key = "orders";

    @BeforeEach
    void insertRows() {
        List.of(Rows.ORDERS, Rows.BILLING).forEach(pool -> new JdbcTemplate(pool).update("INSERT INTO item VALUES (?, 'tea')", id));
    }

    /** The form says whether the router is a participant, has a lazy proxy in front of it, or chooses between participants. */
    private void withRouter(String form, Runnable test) {
        try (HikariDataSource replica = Pools.open("orders")) {
            replica.setJdbcUrl(replica.getJdbcUrl() + "&ApplicationName=replica");
            replica.setReadOnly(true);
            boolean poolsAreBeans = form.equals("participants");
            var runner = new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class))
                    .withInitializer(context -> beans = context).withPropertyValues(Clients.REQUEST_TIMEOUT,
                            form.equals("declared") ? "decree.participants.orders=router" : "decree.included-data-sources=router");
            if (poolsAreBeans) {
                runner = runner.withPropertyValues(JpaSetup.PARTICIPANTS).withBean("orders", DataSource.class, () -> Pools.open("orders"))
                        .withBean("billing", DataSource.class, () -> Pools.open("billing"));
            }
            runner.withBean("router", DataSource.class, () -> {
                var router = new AbstractRoutingDataSource() {
                    @Override
                    protected Object determineCurrentLookupKey() {
                        return key;
                    }
                };
                router.setTargetDataSources(Map.of("orders", poolsAreBeans ? beans.getBean("orders") : Rows.ORDERS,
                        "billing", poolsAreBeans ? beans.getBean("billing") : Rows.BILLING, "replica", replica));
                router.initialize();
                return form.equals("lazy") ? new LazyConnectionDataSourceProxy(router) : router;
            }).withBean(LocalContainerEntityManagerFactoryBean.class, () -> JpaSetup.entities("orders", beans.getBean("router", DataSource.class)))
                    .run(context -> {
                        entities = SharedEntityManagerCreator.createSharedEntityManager(context.getBean(EntityManagerFactory.class));
                        test.run();
                    });
        }
    }

    /** Loads the entity under a key, and runs the steps in the same transaction. A step that is no verb is the next key. */
    private void commit(String firstKey, String steps) {
        new JpaStack(beans).transaction(0, () -> {
            key = firstKey;
            Item item = entities.find(Item.class, id);
            for (String step : steps.split(" ")) {
                switch (step) {
                    case "change" -> item.setNote(item.getNote() + "+");
                    case "remove" -> entities.remove(item);
                    case "flush" -> entities.flush();
                    case "query" -> entities.createQuery("SELECT count(*) FROM Item").getSingleResult();
                    case "insert" -> {
                        item = new Item(Rows.newId(), "tea");
                        entities.persist(item);
                    }
                    case "reload" -> {
                        entities.clear();
                        item = entities.find(Item.class, id);
                    }
                    default -> key = step;
                }
            }
            return null;
        });
    }

    private String notes() {
        try {
            String query = "SELECT note FROM item WHERE id = " + id;
            return JdbcStack.query(Rows.ORDERS, query) + " " + JdbcStack.query(Rows.BILLING, query);
        } catch (SQLException e) {
            throw new IllegalStateException(e);
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"plain", "lazy", "declared", "participants"})
    void onlyAWriteToAnotherShardIsRefused(String form) {
        withRouter(form, () -> {
            for (String steps : List.of("change billing flush", "change billing query", "billing query change", "billing remove",
                    "insert flush change billing flush")) {
                assertThatThrownBy(() -> commit("orders", steps), steps)
                        .hasStackTraceContaining("RefusedException: an entity was loaded or saved under another lookup key");
            }
            assertThat(notes()).isEqualTo("tea tea");
            commit("orders", "change flush billing reload change");
            assertThat(notes()).isEqualTo("tea+ tea+");
            commit("orders", "billing query orders change");
            commit("replica", "orders change flush");
            assertThat(notes()).isEqualTo("tea+++ tea+");
        });
    }
}

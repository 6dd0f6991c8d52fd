package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import jakarta.persistence.EntityManagerFactory;
import java.util.Map;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.FilteredClassLoader;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Checks which setups the starter accepts. */
class StarterTest {
    private ApplicationContext beans;

    private final ApplicationContextRunner runner = new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class, Boot.JDBC_TRANSACTIONS))
            .withPropertyValues(Clients.REQUEST_TIMEOUT).withInitializer(context -> beans = context);
    private final ApplicationContextRunner withOrders =
            runner.withBean("orders", HikariDataSource.class, () -> Pools.open("orders")).withPropertyValues("decree.participants.orders=orders");

    private DataSource source(String name) {
        return beans.getBean(name, DataSource.class);
    }

    private static void assertRefused(ApplicationContextRunner setup, String... words) {
        setup.run(context -> assertThat(context).getFailure().hasMessageContainingAll(words));
    }

    private ApplicationContextRunner withEntities(boolean jta, Map<String, ?> properties) {
        return withOrders.withBean("entities", LocalContainerEntityManagerFactoryBean.class, () -> {
            var factory = JpaSetup.entities("orders", source("orders"));
            if (!jta) {
                factory.setJtaDataSource(null);
                factory.setDataSource(source("orders"));
            }
            factory.setJpaPropertyMap(properties);
            return factory;
        });
    }

    @Test
    void worksWithBootsOwnDataSourceAndJpa() {
        runner.withConfiguration(AutoConfigurations.of(Boot.DATA_SOURCE, Boot.JPA))
                .withPropertyValues("spring.datasource.url=" + Pools.url("orders"), "decree.participants.orders=dataSource").run(context -> {
                    assertThat(context).hasSingleBean(EntityManagerFactory.class).hasSingleBean(HikariDataSource.class);
                    assertThat(context.getBean(PlatformTransactionManager.class)).isExactlyInstanceOf(JtaTransactionManager.class);
                    assertThat(Boot.health(context)).isEqualTo("UP");
                });
    }

    @Test
    void enablesTransactionsWithoutBootsModule() {
        withOrders.withClassLoader(new FilteredClassLoader(name -> name.endsWith(".TransactionAutoConfiguration")))
                .run(context -> assertThat(context).hasSingleBean(TransactionInterceptor.class).hasSingleBean(TransactionTemplate.class));
    }

    @Test
    void startsWhileDecreeIsDown() {
        // The database's port is one that this test owns, and that is not decree.
        String notDecree = Pools.url("orders").split("/")[2];
        withOrders.withPropertyValues("decree.endpoints=" + notDecree, "decree.request-timeout=2s")
                .run(context -> assertThat(Boot.health(context)).isEqualTo("DOWN"));
    }

    @Test
    void refusesResourceLocalJpa() {
        assertRefused(withEntities(false, Map.of()), "\"entities\" does not join", "jta(true)");
    }

    @Test
    void replacesAnotherManagersPlatform() {
        withEntities(true, Map.of("hibernate.transaction.jta.platform", "JBossTS")).run(context -> assertThat(context).hasNotFailed());
    }

    @Test
    void handBuiltFactoryJoinsTransactions() {
        withOrders.withBean("entities", EntityManagerFactory.class, () -> {
            var factory = JpaSetup.entities("orders", source("orders"));
            factory.afterPropertiesSet();
            return factory.getObject();
        }).run(context -> {
            long id = Rows.newId();
            var entities = SharedEntityManagerCreator.createSharedEntityManager(context.getBean(EntityManagerFactory.class));
            new JpaStack(context).transaction(0, () -> entities.merge(new Item(id, "tea")));
            assertThat(Rows.where(id)).isEqualTo("orders");
        });
    }

    @Test
    void excludedJpaNeedsItsOwnTransactionManager() {
        ApplicationContextRunner setup = withEntities(false, Map.of())
                .withPropertyValues("decree.participants.orders=other", "decree.excluded-data-sources=orders")
                .withBean("other", HikariDataSource.class, () -> Pools.open("orders"));
        assertRefused(setup, "\"entities\" has no JpaTransactionManager");
        setup.withBean("own", JpaTransactionManager.class, () -> new JpaTransactionManager(beans.getBean(EntityManagerFactory.class)))
                .run(context -> assertThat(context).hasNotFailed());
    }

    @Test
    void refusesJpaWithAPoolOfItsOwn() {
        assertRefused(withOrders.withBean("entities", LocalContainerEntityManagerFactoryBean.class,
                () -> JpaSetup.entities("billing", Rows.BILLING)), "\"entities\" does not get its connections");
    }

    @Test
    void refusesSpringsLocalTransactionManagers() {
        for (String name : new String[] {"transactionManager", "other"}) {
            assertRefused(withOrders.withBean(name, JdbcTransactionManager.class, () -> new JdbcTransactionManager(source("orders"))),
                    "\"" + name + "\" (JdbcTransactionManager) does not use decree");
            assertRefused(withEntities(false, Map.of()).withBean(name, JpaTransactionManager.class,
                    () -> new JpaTransactionManager(beans.getBean(EntityManagerFactory.class))), "(JpaTransactionManager) does not use decree");
        }
    }

    @Test
    void refusesADataSourceThatIsNeitherAParticipantNorExcluded() {
        ApplicationContextRunner setup = withOrders.withBean("reports", HikariDataSource.class, () -> Pools.open("billing"))
                .withBean("lazy", LazyConnectionDataSourceProxy.class, () -> new LazyConnectionDataSourceProxy(source("orders")))
                .withBean("reporting", JdbcTransactionManager.class, () -> new JdbcTransactionManager(source("reports")));
        assertRefused(setup, "\"reports\" would commit each statement separately");
        setup.withPropertyValues("decree.excluded-data-sources=reports").run(context -> assertThat(context).hasNotFailed());
    }

    @Test
    void refusesWrongNamesAndTokens() {
        assertRefused(withOrders.withPropertyValues("decree.participants.billing=biling"), "\"biling\", but the DataSource beans are [orders]");
        assertRefused(withOrders.withPropertyValues("decree.token=wrong"), "does not accept");
        // The participant that is not registered yet must not hide the one with the wrong driver.
        for (String unregistered : new String[] {"archive", "stock"}) {
            assertRefused(runner.withBean("first", HikariDataSource.class, () -> Pools.open("orders"))
                    .withBean("second", HikariDataSource.class, () -> Pools.open("orders"))
                    .withPropertyValues("decree.participants." + unregistered + "=first", "decree.participants.payments=second"), "payments");
        }
    }
}

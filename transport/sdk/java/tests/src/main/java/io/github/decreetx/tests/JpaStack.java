package io.github.decreetx.tests;

import io.github.decreetx.Decree;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import jakarta.persistence.EntityManagerFactory;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.springframework.boot.Banner;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Spring Data JPA with Hibernate, under Spring's JtaTransactionManager. */
record JpaStack(ConfigurableApplicationContext beans) implements Stack {
    @Configuration(proxyBeanMethods = false)
    @ImportAutoConfiguration(DecreeAutoConfiguration.class)
    @EnableTransactionManagement
    static class WithDecree {
        @Bean
        DataSource orders() {
            return Pools.open("orders");
        }

        @Bean
        DataSource billing() {
            return Pools.open("billing");
        }
    }

    static JpaStack start(Class<?> transactions) {
        return new JpaStack(new SpringApplicationBuilder(transactions, JpaSetup.class)
                .bannerMode(Banner.Mode.OFF).properties(JpaSetup.PARTICIPANTS).properties("logging.level.root=error").run());
    }

    @Override
    public Decree decree() {
        return beans.getBean(Decree.class);
    }

    @Override
    public DataSource source(String database) {
        return beans.getBean(database, DataSource.class);
    }

    @Override
    public void transaction(int timeoutSeconds, Callable<?> work) {
        transaction(TransactionDefinition.PROPAGATION_REQUIRED, timeoutSeconds, work);
    }

    @Override
    public void suspended(Callable<?> work) {
        transaction(TransactionDefinition.PROPAGATION_NOT_SUPPORTED, 0, work);
    }

    void transaction(int propagation, int timeoutSeconds, Callable<?> work) {
        var template = new TransactionTemplate(beans.getBean(PlatformTransactionManager.class));
        template.setPropagationBehavior(propagation);
        template.setTimeout(timeoutSeconds == 0 ? TransactionDefinition.TIMEOUT_DEFAULT : timeoutSeconds);
        template.execute(status -> {
            try {
                return work.call();
            } catch (RuntimeException e) {
                throw e;
            } catch (Exception e) {
                throw new UndeclaredThrowableException(e);
            }
        });
    }

    JpaSetup.Items items(String database) {
        return database.equals("orders") ? beans.getBean(JpaSetup.OrderItems.class) : beans.getBean(JpaSetup.BillingItems.class);
    }

    @Override
    public void insert(String database, long id, String note) {
        items(database).save(new Item(id, note));
    }

    @Override
    public String read(String database, long id) {
        return items(database).noteOf(id);
    }

    @Override
    public void execute(String database, String sql) {
        var factory = beans.getBean(database + "Entities", EntityManagerFactory.class);
        SharedEntityManagerCreator.createSharedEntityManager(factory).createNativeQuery(sql).executeUpdate();
    }

    @Override
    public void afterCommit(Runnable hook) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                hook.run();
            }
        });
    }
}

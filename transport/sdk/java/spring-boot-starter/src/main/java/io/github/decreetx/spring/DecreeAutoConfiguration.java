package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeException;
import io.github.decreetx.DecreeTransactionManager;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.PropertyMapper;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration;
import org.springframework.boot.transaction.autoconfigure.TransactionManagerCustomizers;
import org.springframework.boot.transaction.autoconfigure.TransactionProperties;
import org.springframework.boot.transaction.jta.autoconfigure.JtaAutoConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.orm.jpa.AbstractEntityManagerFactoryBean;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Makes decree the JTA transaction manager of a Spring Boot application. */
@AutoConfiguration(before = {JtaAutoConfiguration.class, TransactionAutoConfiguration.class}, beforeName = {
    "org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration",
    "org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration"})
@ConditionalOnBooleanProperty(name = "spring.jta.enabled", matchIfMissing = true)
@EnableConfigurationProperties({DecreeProperties.class, TransactionProperties.class})
public final class DecreeAutoConfiguration {
    @Bean
    @ConditionalOnMissingBean
    Decree decree(DecreeProperties properties, TransactionProperties transactions, ObjectProvider<JtaTransactionManager> manager) {
        Decree.Builder builder = properties.builder().scope(new SpringScope(manager));
        PropertyMapper.get().from(transactions::getDefaultTimeout).when(timeout -> timeout.toMillis() > 0).to(builder::timeout);
        return builder.build();
    }

    @Bean
    DecreeTransactionManager decreeTransactionManager(Decree decree) {
        return decree.transactionManager();
    }

    /** If the application has another bean with this name, SetupCheck explains the problem. */
    @Bean
    @ConditionalOnMissingBean(value = JtaTransactionManager.class, name = "transactionManager")
    JtaTransactionManager transactionManager(DecreeTransactionManager jta, ObjectProvider<TransactionManagerCustomizers> customizers) {
        JtaTransactionManager manager = new JtaTransactionManager(jta, jta);
        manager.setTransactionSynchronizationRegistry(jta);
        customizers.ifAvailable(all -> all.customize(manager));
        return manager;
    }

    @Bean
    static DataSourceWrapper decreeDataSourceWrapper(ObjectProvider<Decree> decree, ObjectProvider<DecreeProperties> properties) {
        return new DataSourceWrapper(decree, properties);
    }

    @Bean
    static BeanPostProcessor decreeOpenEntityManagers() {
        return new OpenEntityManagers();
    }

    @Bean
    SetupCheck decreeSetupCheck(Decree decree, DecreeProperties properties, ListableBeanFactory beans) {
        return new SetupCheck(decree, properties, beans);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = {"org.springframework.orm.jpa.AbstractEntityManagerFactoryBean", "org.hibernate.Session"})
    static class HibernateConfiguration {
        /** A factory may name the JTA platform of another manager, or none, because Hibernate detects Narayana and Atomikos. */
        @Bean
        static BeanPostProcessor decreeJtaPlatform(ObjectProvider<DecreeTransactionManager> manager) {
            return new BeanPostProcessor() {
                @Override
                public Object postProcessBeforeInitialization(Object bean, String name) {
                    if (bean instanceof AbstractEntityManagerFactoryBean factory) {
                        factory.getJpaPropertyMap().put("hibernate.transaction.jta.platform", new HibernatePlatform(manager.getObject()));
                    }
                    return bean;
                }
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    static class HealthConfiguration {
        @Bean
        @ConditionalOnEnabledHealthIndicator("decree")
        HealthIndicator decreeHealthIndicator(Decree decree) {
            return () -> {
                try {
                    decree.check();
                    return Health.up().build();
                } catch (DecreeException | IllegalArgumentException e) {
                    return Health.down().withDetail("error", e.getMessage()).build();
                }
            };
        }
    }
}

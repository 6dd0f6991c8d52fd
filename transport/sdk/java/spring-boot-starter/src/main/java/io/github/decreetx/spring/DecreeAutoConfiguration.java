package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeException;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.Simulation;
import java.lang.reflect.Method;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Optional;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistryPostProcessor;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnExpression;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingClass;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.Environment;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AbstractTransactionManagementConfiguration;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionOperations;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.StringUtils;

/** Makes decree the JTA transaction manager of a Spring Boot application. Classes that moved between Boot 3 and 4 are named twice. */
@AutoConfiguration(beforeName = {
    "org.springframework.boot.autoconfigure.transaction.jta.JtaAutoConfiguration",
    "org.springframework.boot.autoconfigure.transaction.TransactionAutoConfiguration",
    "org.springframework.boot.autoconfigure.jdbc.DataSourceTransactionManagerAutoConfiguration",
    "org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration",
    "org.springframework.boot.transaction.jta.autoconfigure.JtaAutoConfiguration",
    "org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration",
    "org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration",
    "org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration"})
@ConditionalOnBooleanProperty(name = "spring.jta.enabled", matchIfMissing = true)
@EnableConfigurationProperties(DecreeProperties.class)
public final class DecreeAutoConfiguration {
    private static final List<String> CUSTOMIZERS = List.of(
            "org.springframework.boot.autoconfigure.transaction.TransactionManagerCustomizers",
            "org.springframework.boot.transaction.autoconfigure.TransactionManagerCustomizers");

    @Bean
    @ConditionalOnMissingBean
    Decree decree(DecreeProperties properties, Environment environment, ObjectProvider<JtaTransactionManager> manager) {
        Decree.Builder builder = properties.builder().scope(new SpringScope(manager))
                .defaultLabels(new SpringLabels(environment.getProperty("spring.application.name")));
        Optional.ofNullable(environment.getProperty("spring.transaction.default-timeout")).filter(StringUtils::hasText)
                .map(text -> DurationStyle.detectAndParse(text, ChronoUnit.SECONDS)).filter(timeout -> timeout.toMillis() > 0)
                .ifPresent(builder::timeout);
        return builder.build();
    }

    @Bean
    @ConditionalOnBooleanProperty("decree.test-mode")
    Simulation decreeSimulation(Decree decree) {
        return decree.simulation();
    }

    @Bean
    DecreeTransactionManager decreeTransactionManager(Decree decree) {
        return decree.transactionManager();
    }

    /** If the application has another bean with this name, SetupCheck explains the problem. */
    @Bean
    @ConditionalOnMissingBean(value = JtaTransactionManager.class, name = "transactionManager")
    JtaTransactionManager transactionManager(DecreeTransactionManager jta, ApplicationContext beans) {
        JtaTransactionManager manager = new JtaTransactionManager(jta, jta);
        manager.setTransactionSynchronizationRegistry(jta);
        for (String name : CUSTOMIZERS) {
            if (ClassUtils.isPresent(name, beans.getClassLoader())) {
                Class<?> type = ClassUtils.resolveClassName(name, beans.getClassLoader());
                Method customize = ClassUtils.getMethod(type, "customize", TransactionManager.class);
                beans.getBeanProvider(type).ifAvailable(all -> ReflectionUtils.invokeMethod(customize, all, manager));
            }
        }
        manager.addListener(new NestedRefusal(jta)); // A customizer replaces the listeners.
        Assert.state(!beans.containsBean("platformTransactionManagerCustomizers")
                || CUSTOMIZERS.stream().anyMatch(name -> ClassUtils.isPresent(name, beans.getClassLoader())),
                FrameworkNames.unsupported("the class TransactionManagerCustomizers", "apply the properties under spring.transaction"));
        return manager;
    }

    @Bean
    static DataSourceWrapper decreeDataSourceWrapper(ObjectProvider<Decree> decree, ObjectProvider<DecreeProperties> properties,
            ConfigurableListableBeanFactory beans, Environment environment) {
        return new DataSourceWrapper(decree, properties, beans, new BeanChoices(DataSourceWrapper.KIND, List.of(), environment));
    }

    @Bean
    static HiddenPools decreeHiddenPools(DataSourceWrapper wrapper, ConfigurableListableBeanFactory beans) {
        return new HiddenPools(wrapper, beans);
    }

    @Bean
    static BeanPostProcessor decreeOpenEntityManagers() {
        return new OpenEntityManagers();
    }

    /** The check must be the last bean, because the callbacks of the others still create listeners and find pools. */
    @Bean
    static BeanDefinitionRegistryPostProcessor decreeSetupCheckRegistrar() {
        return registry -> registry.registerBeanDefinition("decreeSetupCheck", new RootBeanDefinition(SetupCheck.class));
    }

    /** Spring Boot 4 has these in a module that the starter cannot depend on. Without them, Spring would ignore Transactional. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnMissingClass({"org.springframework.boot.autoconfigure.transaction.TransactionAutoConfiguration",
        "org.springframework.boot.transaction.autoconfigure.TransactionAutoConfiguration"})
    static class WithoutTransactionModule {
        @Bean
        @Lazy
        @ConditionalOnMissingBean(TransactionOperations.class)
        TransactionTemplate transactionTemplate(JtaTransactionManager manager) {
            return new TransactionTemplate(manager);
        }

        @Configuration(proxyBeanMethods = false)
        @ConditionalOnMissingBean(AbstractTransactionManagementConfiguration.class)
        @EnableTransactionManagement
        static class Annotations {}
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = {"org.springframework.orm.jpa.AbstractEntityManagerFactoryBean", "org.hibernate.Session"})
    static class HibernateConfiguration {
        @Bean
        static HibernateSetup decreeJtaPlatform(ConfigurableListableBeanFactory beans) {
            return new HibernateSetup(beans);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.flywaydb.core.Flyway")
    static class FlywayConfiguration {
        @Bean
        static BeanPostProcessor decreeFlywayHistory() {
            return new FlywayHistory();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
    static class HealthConfiguration {
        @Bean
        @ConditionalOnEnabledHealthIndicator("decree")
        HealthIndicator decreeHealthIndicator(Decree decree) {
            return () -> problem(decree).map(error -> Health.down().withDetail("error", error)).orElseGet(Health::up).build();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
    static class Boot3HealthConfiguration {
        @Bean
        @ConditionalOnExpression("${management.health.decree.enabled:${management.health.defaults.enabled:true}}")
        org.springframework.boot.actuate.health.HealthIndicator decreeHealthIndicator(Decree decree) {
            return () -> {
                var health = org.springframework.boot.actuate.health.Health.up();
                problem(decree).ifPresent(error -> health.down().withDetail("error", error));
                return health.build();
            };
        }
    }

    private static Optional<String> problem(Decree decree) {
        try {
            decree.check();
            return Optional.empty();
        } catch (DecreeException | IllegalArgumentException e) {
            return Optional.of(e.getMessage());
        }
    }
}

package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.BindException;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.UnboundConfigurationPropertiesException;
import org.springframework.boot.context.properties.bind.handler.NoUnboundElementsBindHandler;
import org.springframework.boot.context.properties.source.ConfigurationProperty;
import org.springframework.boot.context.properties.source.UnboundElementsSourceFilter;
import org.springframework.boot.jdbc.XADataSourceWrapper;
import org.springframework.boot.jms.XAConnectionFactoryWrapper;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Condition;
import org.springframework.context.annotation.ConditionContext;
import org.springframework.context.annotation.Conditional;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotatedTypeMetadata;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/**
 * Adds JMS brokers and XA databases to decree's transactions. A wrapper exists only if a property asks for it, because Spring Boot
 * replaces its usual pool or connection factory as soon as it finds one.
 */
@AutoConfiguration(after = DecreeAutoConfiguration.class, beforeName = {
    "org.springframework.boot.activemq.autoconfigure.ActiveMQAutoConfiguration",
    "org.springframework.boot.artemis.autoconfigure.ArtemisAutoConfiguration",
    "org.springframework.boot.jdbc.autoconfigure.XADataSourceAutoConfiguration",
    "org.springframework.boot.autoconfigure.jdbc.XADataSourceAutoConfiguration",
    "org.springframework.boot.autoconfigure.jms.activemq.ActiveMQAutoConfiguration",
    "org.springframework.boot.autoconfigure.jms.artemis.ArtemisAutoConfiguration"})
@ConditionalOnBooleanProperty(name = "spring.jta.enabled", matchIfMissing = true)
@EnableConfigurationProperties(XaProperties.class)
public final class DecreeXaAutoConfiguration {
    @Configuration(proxyBeanMethods = false)
    @Conditional(HasDataSources.class)
    static class DataSources {
        @Bean
        XaBeans decreeXaDataSources(XaProperties properties, DecreeProperties settings, ConfigurableListableBeanFactory beans) {
            return new XaBeans("decree.xa.data-sources", properties.dataSources(), beans, settings.testMode());
        }

        @Bean
        XADataSourceWrapper xaDataSourceWrapper(Decree decree, XaProperties properties, XaBeans decreeXaDataSources) {
            require("com.zaxxer.hikari.HikariDataSource", "com.zaxxer:HikariCP");
            return source -> {
                String name = decreeXaDataSources.claim();
                return new XaDataSourcePool(decree, name, properties.dataSources().get(name), source);
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @Conditional(HasConnectionFactories.class)
    static class ConnectionFactories {
        @Bean
        XaBeans decreeXaConnectionFactories(XaProperties properties, DecreeProperties settings, ConfigurableListableBeanFactory beans) {
            return new XaBeans("decree.xa.connection-factories", properties.connectionFactories(), beans, settings.testMode());
        }

        @Bean
        XAConnectionFactoryWrapper xaConnectionFactoryWrapper(Decree decree, XaProperties properties, XaBeans decreeXaConnectionFactories) {
            require("org.messaginghub.pooled.jms.JmsPoolXAConnectionFactory", "org.messaginghub:pooled-jms");
            return factory -> {
                String name = decreeXaConnectionFactories.claim();
                return new XaJmsPool(decree, name, properties.connectionFactories().get(name), factory);
            };
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = {"jakarta.jms.ConnectionFactory", "org.springframework.jms.core.JmsTemplate"})
    static class Jms {
        @Bean
        static JmsSessions decreeJmsSessions() {
            return new JmsSessions();
        }

        @Bean
        static JmsListeners decreeJmsListeners(JmsSessions sessions) {
            return new JmsListeners(sessions);
        }
    }

    /** A misspelled property would leave a broker without XA. */
    @Bean
    InitializingBean decreeXaPropertyCheck(Environment environment) {
        return () -> {
            try {
                Binder.get(environment).bind("decree.xa", Bindable.of(XaProperties.class),
                        new NoUnboundElementsBindHandler(BindHandler.DEFAULT, new UnboundElementsSourceFilter()));
            } catch (BindException e) {
                if (e.getCause() instanceof UnboundConfigurationPropertiesException unbound) {
                    throw new IllegalStateException("Correct or remove the unknown properties "
                            + unbound.getUnboundProperties().stream().map(ConfigurationProperty::getName).toList()
                            + ". Under decree.xa.data-sources.NAME and decree.xa.connection-factories.NAME, "
                            + "decree knows bean, pool-size, recovery-user and recovery-password.");
                }
                throw e;
            }
        };
    }

    private static void require(String type, String artifact) {
        Assert.state(ClassUtils.isPresent(type, DecreeXaAutoConfiguration.class.getClassLoader()),
                "The properties under decree.xa need a connection pool. Add the dependency " + artifact + ".");
    }

    private static XaProperties properties(ConditionContext context) {
        return Binder.get(context.getEnvironment()).bindOrCreate("decree.xa", XaProperties.class);
    }

    static final class HasDataSources implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return !properties(context).dataSources().isEmpty();
        }
    }

    static final class HasConnectionFactories implements Condition {
        @Override
        public boolean matches(ConditionContext context, AnnotatedTypeMetadata metadata) {
            return !properties(context).connectionFactories().isEmpty();
        }
    }
}

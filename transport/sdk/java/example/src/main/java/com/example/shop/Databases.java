package com.example.shop;

import com.example.shop.billing.Invoice;
import com.example.shop.orders.Order;
import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.jdbc.DataSourceBuilder;
import org.springframework.boot.jpa.EntityManagerFactoryBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Primary;
import org.springframework.data.jpa.repository.config.EnableJpaRepositories;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;

/** Spring Boot's usual setup for several databases. The benchmark adds two warehouses, and turns JTA off for its baseline. */
@Configuration(proxyBeanMethods = false)
class Databases {
    @Value("${shop.pool-class:com.zaxxer.hikari.HikariDataSource}")
    private Class<? extends DataSource> poolClass;

    @Value("${shop.driver-class:org.postgresql.Driver}")
    private String driverClass;

    @Value("${spring.jta.enabled:true}")
    private boolean jta;

    private DataSource pool(String url) {
        return DataSourceBuilder.create().type(poolClass).driverClassName(driverClass).url(url).build();
    }

    @Bean
    @Primary
    @ConfigurationProperties("shop.pool")
    DataSource ordersDataSource(@Value("${shop.orders.url}") String url) {
        return pool(url);
    }

    @Bean
    @ConfigurationProperties("shop.pool")
    DataSource billingDataSource(@Value("${shop.billing.url}") String url) {
        return pool(url);
    }

    @Bean
    @Qualifier("warehouse")
    @ConditionalOnProperty("shop.north.url")
    @ConfigurationProperties("shop.pool")
    DataSource northDataSource(@Value("${shop.north.url}") String url) {
        return pool(url);
    }

    @Bean
    @Qualifier("warehouse")
    @ConditionalOnProperty("shop.south.url")
    @ConfigurationProperties("shop.pool")
    DataSource southDataSource(@Value("${shop.south.url}") String url) {
        return pool(url);
    }

    @Bean
    @Primary
    LocalContainerEntityManagerFactoryBean ordersEntities(EntityManagerFactoryBuilder builder, DataSource ordersDataSource) {
        return builder.dataSource(ordersDataSource).packages(Order.class).persistenceUnit("orders").jta(jta).build();
    }

    @Bean
    LocalContainerEntityManagerFactoryBean billingEntities(
            EntityManagerFactoryBuilder builder, @Qualifier("billingDataSource") DataSource source) {
        return builder.dataSource(source).packages(Invoice.class).persistenceUnit("billing").jta(jta).build();
    }

    @Configuration(proxyBeanMethods = false)
    @EnableJpaRepositories(basePackageClasses = Order.class, entityManagerFactoryRef = "ordersEntities")
    static class OrderRepositories {}

    @Configuration(proxyBeanMethods = false)
    @EnableJpaRepositories(basePackageClasses = Invoice.class, entityManagerFactoryRef = "billingEntities")
    static class BillingRepositories {}
}

package io.github.decreetx.tests;

import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.ComponentScan.Filter;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.FilterType;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.data.jpa.repository.Query;
import org.springframework.data.jpa.repository.config.EnableJpaRepositories;
import org.springframework.data.repository.NoRepositoryBean;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;

/** A repository in each database. Unlike the example, it builds the factories by hand, and names no JTA platform. */
@Configuration(proxyBeanMethods = false)
class JpaSetup {
    static final String[] PARTICIPANTS = {"decree.participants.orders=orders", "decree.participants.billing=billing"};

    @NoRepositoryBean
    interface Items extends JpaRepository<Item, Long> {
        @Query("SELECT i.note FROM Item i WHERE i.id = :id")
        String noteOf(long id);
    }

    interface OrderItems extends Items {}

    interface BillingItems extends Items {}

    @Bean
    LocalContainerEntityManagerFactoryBean ordersEntities(@Qualifier("orders") DataSource source) {
        return entities("orders", source);
    }

    @Bean
    LocalContainerEntityManagerFactoryBean billingEntities(@Qualifier("billing") DataSource source) {
        return entities("billing", source);
    }

    static LocalContainerEntityManagerFactoryBean entities(String name, DataSource source) {
        var factory = new LocalContainerEntityManagerFactoryBean();
        factory.setPersistenceUnitName(name);
        factory.setJtaDataSource(source);
        factory.setManagedTypes(PersistenceManagedTypes.of(Item.class.getName()));
        factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
        return factory;
    }

    @Configuration(proxyBeanMethods = false)
    @EnableJpaRepositories(entityManagerFactoryRef = "ordersEntities", considerNestedRepositories = true,
            includeFilters = @Filter(type = FilterType.ASSIGNABLE_TYPE, classes = OrderItems.class))
    static class OrderRepositories {}

    @Configuration(proxyBeanMethods = false)
    @EnableJpaRepositories(entityManagerFactoryRef = "billingEntities", considerNestedRepositories = true,
            includeFilters = @Filter(type = FilterType.ASSIGNABLE_TYPE, classes = BillingItems.class))
    static class BillingRepositories {}
}

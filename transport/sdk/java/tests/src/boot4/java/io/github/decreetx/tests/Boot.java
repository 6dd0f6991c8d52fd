package io.github.decreetx.tests;

import org.springframework.boot.data.jpa.test.autoconfigure.DataJpaTest;
import org.springframework.boot.flyway.autoconfigure.FlywayAutoConfiguration;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.liquibase.autoconfigure.LiquibaseAutoConfiguration;
import org.springframework.context.ApplicationContext;

/** The classes whose packages depend on the version of Spring Boot. */
final class Boot {
    static final Class<?> DATA_SOURCE = DataSourceAutoConfiguration.class;
    static final Class<?> JDBC_TRANSACTIONS = DataSourceTransactionManagerAutoConfiguration.class;
    static final Class<?> FLYWAY = FlywayAutoConfiguration.class;
    static final Class<?> LIQUIBASE = LiquibaseAutoConfiguration.class;
    static final Class<?> JPA = HibernateJpaAutoConfiguration.class;

    private Boot() {}

    @DataJpaTest(showSql = false)
    abstract static class JpaSlice {}

    static String health(ApplicationContext beans) {
        return beans.getBean("decreeHealthIndicator", HealthIndicator.class).health().getStatus().getCode();
    }
}

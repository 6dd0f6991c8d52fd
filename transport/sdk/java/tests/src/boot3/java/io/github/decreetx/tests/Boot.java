package io.github.decreetx.tests;

import org.springframework.boot.actuate.health.HealthIndicator;
import org.springframework.boot.autoconfigure.flyway.FlywayAutoConfiguration;
import org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration;
import org.springframework.boot.autoconfigure.jdbc.DataSourceTransactionManagerAutoConfiguration;
import org.springframework.boot.autoconfigure.liquibase.LiquibaseAutoConfiguration;
import org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration;
import org.springframework.boot.test.autoconfigure.orm.jpa.DataJpaTest;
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

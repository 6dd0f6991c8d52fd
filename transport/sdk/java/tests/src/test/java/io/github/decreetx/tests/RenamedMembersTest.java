package io.github.decreetx.tests;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.spring.DecreeAutoConfiguration;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicReference;
import javax.sql.DataSource;
import org.hibernate.engine.jdbc.connections.spi.ConnectionProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.core.OverridingClassLoader;
import org.springframework.jdbc.datasource.lookup.IsolationLevelDataSourceRouter;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.test.util.ReflectionTestUtils;

/** Checks that the starter notices a framework that has renamed what the starter knows only by name. */
class RenamedMembersTest {
    record OpaqueProvider(DataSource source) implements ConnectionProvider {
        @Override
        public Connection getConnection() throws SQLException {
            return source.getConnection();
        }

        @Override
        public void closeConnection(Connection connection) throws SQLException {
            connection.close();
        }

        @Override
        public boolean supportsAggressiveRelease() {
            return true;
        }

        @Override
        public boolean isUnwrappableAs(Class<?> type) {
            return false;
        }

        @Override
        public <T> T unwrap(Class<T> type) {
            throw new UnsupportedOperationException();
        }
    }

    /** Loads the starter with a copy of Spring JDBC that spells one name differently. The length stays, so the class files are valid. */
    private static ClassLoader renaming(String member) {
        return new OverridingClassLoader(RenamedMembersTest.class.getClassLoader()) {
            @Override
            protected boolean isEligibleForOverriding(String name) {
                return name.startsWith("org.springframework.jdbc.") || name.startsWith("io.github.decreetx.spring.");
            }

            @Override
            protected byte[] transformIfNecessary(String name, byte[] bytes) {
                return name.startsWith("io.") ? bytes : new String(bytes, ISO_8859_1).replace(member, "x" + member.substring(1)).getBytes(ISO_8859_1);
            }
        };
    }

    @ParameterizedTest
    @ValueSource(strings = {"determineTargetDataSource", "determineCurrentLookupKey"})
    void routerWithoutItsMethodIsRefused(String method) throws Exception {
        ClassLoader loader = renaming(method);
        Object router = loader.loadClass(IsolationLevelDataSourceRouter.class.getName()).getConstructor().newInstance();
        Class<?> adapter = loader.loadClass("io.github.decreetx.spring.SpringRouter");
        assertThatThrownBy(() -> ReflectionTestUtils.invokeMethod(adapter, "find", router))
                .hasMessageContaining("cannot find the method AbstractRoutingDataSource." + method);
    }

    /** The integrator cannot find the router here, which has the same effect as a Hibernate that no longer calls it. */
    @Test
    void routerWithoutReportsFromHibernateIsRefused() {
        var beans = new AtomicReference<ApplicationContext>();
        new ApplicationContextRunner().withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class))
                .withPropertyValues(Clients.REQUEST_TIMEOUT, "decree.included-data-sources=router").withInitializer(beans::set)
                .withBean("router", DataSource.class, () -> new BeanChoicesTest.Router(Rows.ORDERS))
                .withBean("entities", LocalContainerEntityManagerFactoryBean.class, () -> {
                    DataSource router = beans.get().getBean(DataSource.class);
                    var factory = JpaSetup.entities("orders", router);
                    factory.getJpaPropertyMap().put("hibernate.connection.provider_class", new OpaqueProvider(router));
                    return factory;
                }).run(context -> assertThat(context).getFailure()
                        .hasMessageContaining("\"entities\" uses a router, but its JPA provider does not report"));
    }
}

package io.github.decreetx.jmstests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import io.github.decreetx.spring.DecreeXaAutoConfiguration;
import jakarta.jms.ConnectionFactory;
import java.lang.reflect.Proxy;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import javax.sql.DataSource;
import javax.sql.XADataSource;
import javax.transaction.xa.XAException;
import org.apache.activemq.ActiveMQXAConnectionFactory;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.xa.PGXADataSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.jdbc.XADataSourceWrapper;
import org.springframework.boot.jms.XAConnectionFactoryWrapper;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Uses real databases and a cluster, in an application that calls the wrapper itself. */
class XaDataSourceTest {
    @TempDir static Path dir;
    private static final Set<String> RECOVERY_USERS = ConcurrentHashMap.newKeySet();
    private static volatile boolean failCommits;

    private final ApplicationContextRunner application = new ApplicationContextRunner().withUserConfiguration(Databases.class)
            .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class, DecreeXaAutoConfiguration.class))
            .withPropertyValues("decree.xa.data-sources.stock.bean=h2", "decree.xa.data-sources.stock.pool-size=1",
                    "decree.xa.data-sources.ledger.bean=mariadb", "decree.xa.data-sources.ledger.pool-size=1",
                    "decree.xa.data-sources.ledger.recovery-user=recovery", "decree.xa.data-sources.ledger.recovery-password=other",
                    "decree.request-timeout=2m");

    static class Databases {
        @Bean
        DataSource h2(XADataSourceWrapper wrapper) throws Exception {
            var source = new JdbcDataSource();
            source.setURL("jdbc:h2:" + dir.resolve("stock"));
            return wrapper.wrapDataSource(intercept(XADataSource.class, source));
        }

        @Bean
        DataSource mariadb(XADataSourceWrapper wrapper, Environment settings) throws Exception {
            String url = settings.getProperty("ledger-address", System.getenv("LEDGER_URL"));
            return wrapper.wrapDataSource(intercept(XADataSource.class, new MariaDbDataSource(url)));
        }
    }

    static class Postgres {
        @Bean
        DataSource postgres(XADataSourceWrapper wrapper) throws Exception {
            var source = new PGXADataSource();
            source.setUrl(System.getenv("SALES_URL"));
            return wrapper.wrapDataSource(source);
        }
    }

    static class ClassicBroker {
        @Bean
        ConnectionFactory classic(XAConnectionFactoryWrapper wrapper, Environment settings) throws Exception {
            return wrapper.wrapConnectionFactory(new ActiveMQXAConnectionFactory(settings.getProperty("url")));
        }
    }

    private static <T> T intercept(Class<T> type, Object target) {
        return type.cast(Proxy.newProxyInstance(XaDataSourceTest.class.getClassLoader(), new Class<?>[] {type}, (proxy, method, args) -> {
            if (failCommits && method.getName().equals("commit")) {
                throw new XAException(XAException.XAER_RMFAIL);
            }
            if (method.getName().equals("getXAConnection") && args != null) {
                RECOVERY_USERS.add((String) args[0]);
            }
            Object result = AopUtils.invokeJoinpointUsingReflection(target, method, args);
            return method.getName().startsWith("getXA") ? intercept(method.getReturnType(), result) : result;
        }));
    }

    @Test
    void poolLeavesPreparedBranchToRecovery() {
        application.run(beans -> {
            var transaction = new TransactionTemplate(beans.getBean(JtaTransactionManager.class));
            List<JdbcTemplate> databases = beans.getBeanProvider(DataSource.class).stream().map(JdbcTemplate::new).toList();
            assertEquals(1, beans.getBean("h2", DataSource.class).unwrap(HikariDataSource.class).getMaximumPoolSize());
            databases.forEach(sql -> sql.execute("CREATE TABLE entry (id int PRIMARY KEY)"));
            for (int id : List.of(1, 2, 3)) {
                failCommits = id == 1;
                transaction.executeWithoutResult(status -> {
                    databases.forEach(sql -> sql.update("INSERT INTO entry VALUES (?)", id));
                    if (id == 2) {
                        status.setRollbackOnly();
                    }
                });
            }
            databases.forEach(sql -> sql.update("INSERT INTO entry VALUES (4)"));
            await().atMost(Duration.ofMinutes(1)).untilAsserted(() -> databases.forEach(
                    sql -> assertEquals(List.of(1, 3, 4), sql.queryForList("SELECT id FROM entry ORDER BY id", Integer.class))));
            assertEquals(Set.of("recovery"), RECOVERY_USERS);
        });
    }

    @Test
    void sqlCannotEndATransactionOnPostgreSql() {
        application.withUserConfiguration(Postgres.class).withPropertyValues("decree.xa.data-sources.sales.bean=postgres").run(beans -> {
            var transaction = new TransactionTemplate(beans.getBean(JtaTransactionManager.class));
            var sql = new JdbcTemplate(beans.getBean("postgres", DataSource.class));
            sql.execute("CREATE TABLE sale (note text)");
            assertThrows(UnexpectedRollbackException.class, () -> transaction.executeWithoutResult(status -> {
                sql.update("INSERT INTO sale VALUES ('first')");
                assertThrows(DataAccessException.class, () -> sql.execute("SELECT 1; COMMIT"));
            }));
            transaction.executeWithoutResult(status -> sql.execute("INSERT INTO sale VALUES ('; COMMIT '); SAVEPOINT a; ROLLBACK TO a"));
            assertEquals(List.of("; COMMIT "), sql.queryForList("SELECT note FROM sale", String.class));
        });
    }

    @Test
    void wrappedBeanNeedsParticipant() {
        application.withPropertyValues("decree.xa.data-sources.stock.bean=typo")
                .run(beans -> assertThat(beans).getFailure().hasMessageContaining("\"h2\" wraps an XA resource"));
    }

    @Test
    void onlyAMisspelledPropertyStopsTheApplication() {
        application.run(beans -> assertThat(beans).hasNotFailed());
        application.withPropertyValues("decree.xa.connection-factory.broker.bean=secret").run(beans -> assertThat(beans).getFailure()
                .hasMessageContaining("unknown properties [decree.xa.connection-factory.broker.bean]").hasMessageNotContaining("secret"));
    }

    @ParameterizedTest
    @CsvSource({"failover:(vm://absent), false", "failover:(vm://absent)?maxReconnectAttempts=5, false", "vm://absent?create=false, true",
        "failover:(vm://absent?create=false)?maxReconnectAttempts=0&randomize=false, true"})
    void brokerMustNotReplayTransactions(String url, boolean starts) {
        application.withUserConfiguration(ClassicBroker.class).withPropertyValues("decree.xa.connection-factories.classic.bean=classic", "url=" + url)
                .run(beans -> {
                    if (starts) {
                        assertThat(beans).hasNotFailed();
                    } else {
                        assertThat(beans).getFailure().hasMessageContaining("maxReconnectAttempts=0");
                    }
                });
    }

    @Test
    void databaseThatCannotHaveMarkerRowsStopsTheApplication() {
        application.withPropertyValues("ledger-address=" + System.getenv("LEDGER_URL").replace("/ledger", "/information_schema"))
                .run(beans -> assertThat(beans).getFailure().hasMessageContainingAll("CREATE TABLE", "ledger: {driver: xa, missing: damage}"));
    }

    @Test
    void participantNeedsWrappedBean() {
        application.withPropertyValues("decree.xa.connection-factories.broker.bean=plain")
                .withBean("plain", ConnectionFactory.class, () -> new ActiveMQConnectionFactory("vm://0"))
                .run(beans -> assertThat(beans).getFailure().hasMessageContaining("would stay outside transactions"));
    }
}

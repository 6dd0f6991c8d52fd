package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;

import com.alibaba.druid.pool.DruidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.Decree;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.AbstractDataSource;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Checks that the starter names the beans that it changes or cannot protect, and no others. */
class WarningsTest {
    @RegisterExtension
    final Warnings warnings = new Warnings();
    private final ApplicationContextRunner runner = new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class)).withPropertyValues(Clients.REQUEST_TIMEOUT)
            .withInitializer(context -> beans = (GenericApplicationContext) context);
    private final long id = Rows.newId();
    private GenericApplicationContext beans;

    record Reports(JdbcClient sql) {}

    record Importer(DataSource pool) {}

    record Tenants(Map<String, DataSource> pools) {}

    record Wrapping(DataSource pool, DataSource wrapped) {}

    static class Router extends AbstractRoutingDataSource {
        Router(DataSource pool) {
            setTargetDataSources(Map.of("acme", pool));
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return "acme";
        }
    }

    static final class FinalRouter extends Router {
        FinalRouter(DataSource pool) {
            super(pool);
        }
    }

    static class FinalMethod extends DelegatingDataSource {
        FinalMethod() {
            super(Rows.ORDERS);
        }

        @Override
        public final Connection getConnection() throws SQLException {
            return super.getConnection();
        }
    }

    /** A router that does not extend Spring's. Only its subclasses show their pools. */
    static class OtherRouter extends AbstractDataSource {
        final AtomicReference<Object> choice = new AtomicReference<>(Rows.ORDERS);

        @Override
        public Connection getConnection() throws SQLException {
            return ((DataSource) choice.get()).getConnection();
        }

        @Override
        public Connection getConnection(String user, String password) throws SQLException {
            return getConnection();
        }
    }

    static class MapRouter extends OtherRouter {
        final Map<String, DataSource> pools = new HashMap<>();
    }

    static class InheritingRouter extends MapRouter {}

    static class PairRouter extends OtherRouter {
        final DataSource east = Rows.ORDERS;
        final DataSource west = Rows.BILLING;
    }

    private ApplicationContextRunner withOrders(Supplier<DataSource> pool) {
        return runner.withBean("orders", DataSource.class, pool).withPropertyValues("decree.participants.orders=orders");
    }

    private DataSource source(String name) {
        return beans.getBean(name, DataSource.class);
    }

    private void rollBack(JdbcClient sql) {
        new TransactionTemplate(beans.getBean(JtaTransactionManager.class)).executeWithoutResult(status -> {
            sql.sql("INSERT INTO item VALUES (" + id + ", 'tea')").update();
            status.setRollbackOnly();
        });
    }

    private void assertOnlyWarning(String... words) {
        assertThat(warnings.text()).hasLineCount(1).contains(words);
    }

    @ParameterizedTest
    @CsvSource({"client, neither", "client, included", "client, excluded", "router, neither", "router, included", "router, excluded",
        "late, neither", "late, included", "late, excluded"})
    void beanIsAnnouncedUntilAListHasIt(String kind, String list) {
        ApplicationContextRunner setup = switch (kind) {
            case "client" -> runner.withBean("audit", Reports.class, () -> new Reports(JdbcClient.create(Rows.ORDERS)));
            case "router" -> runner.withBean("audit", Router.class, () -> new Router(Rows.ORDERS));
            default -> runner;
        };
        setup.withPropertyValues("decree." + list + "-data-sources=audit").run(context -> {
            if (kind.equals("late")) {
                beans.registerBean("audit", HikariDataSource.class, () -> Pools.open("orders"));
            }
            JdbcClient sql = beans.getBean("audit") instanceof Reports reports ? reports.sql() : JdbcClient.create(source("audit"));
            String beforeUse = warnings.text();
            rollBack(sql);
            assertThat(warnings.text()).isEqualTo(beforeUse);
        });
        assertThat(Rows.where(id)).isEqualTo(list.equals("excluded") ? "orders" : "");
        if (list.equals("neither")) {
            assertOnlyWarning("\"audit\"", "a rollback undoes", "decree.included-data-sources", "decree.excluded-data-sources");
        } else {
            assertThat(warnings.text()).isEmpty();
        }
    }

    @Test
    void patternIncludesBeansWithGeneratedNames() {
        runner.withPropertyValues("decree.included-data-sources=tenant*").run(context -> {
            beans.registerBean("tenant17", HikariDataSource.class, () -> Pools.open("orders"));
            rollBack(JdbcClient.create(source("tenant17")));
        });
        assertThat(Rows.where(id) + warnings.text()).isEmpty();
    }

    @ParameterizedTest
    @ValueSource(strings = {"decree.included-data-sources", "decree.excluded-data-sources"})
    void misspelledNameIsReported(String setting) {
        runner.withBean("audit", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS)).withPropertyValues(setting + "=audti")
                .run(context -> assertOnlyWarning("\"audit\"", setting + " lists \"audti\", but no bean has that name"));
    }

    @Test
    void beanInBothListsIsRefused() {
        runner.withPropertyValues("decree.included-data-sources=audit", "decree.excluded-data-sources=audit")
                .run(context -> assertThat(context).getFailure().hasMessageContaining("\"audit\" is in both"));
    }

    @Test
    void includedBeanThatSharesAnExcludedPoolIsReported() {
        runner.withBean("shop", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS))
                .withBean("audit", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS))
                .withPropertyValues("decree.included-data-sources=shop", "decree.excluded-data-sources=audit")
                .run(context -> assertOnlyWarning("\"shop\"", "It shares a pool"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"inherited", "pair", "delegating"})
    void routerOfAnotherKindIsReported(String kind) {
        withOrders(() -> switch (kind) {
            case "inherited" -> new InheritingRouter();
            case "pair" -> new PairRouter();
            default -> new DelegatingDataSource(new MapRouter());
        }).run(context -> assertOnlyWarning("\"orders\"", "It holds several pools"));
    }

    @Test
    void routerThatHidesItsPoolsIsReportedWhenItChangesDatabase() {
        var router = new OtherRouter();
        try (HikariDataSource other = Pools.open("orders")) {
            other.setJdbcUrl(other.getJdbcUrl().replaceFirst(":(\\d+)/", ":0$1/")); // This is another address of the same server.
            withOrders(() -> router).run(context -> {
                rollBack(JdbcClient.create(source("orders")));
                rollBack(JdbcClient.create(source("orders")));
                assertThat(warnings.text()).isEmpty();
                router.choice.set(other);
                rollBack(JdbcClient.create(source("orders")));
            });
        }
        assertOnlyWarning("\"orders\"", "lead to different databases");
    }

    @Test
    void finalRouterIsReported() {
        withOrders(() -> Pools.open("orders")).withBean("router", FinalRouter.class, () -> new FinalRouter(source("orders")))
                .run(context -> assertOnlyWarning("\"router\"", "Its class is final"));
    }

    @Test
    void finalGetConnectionIsReported() {
        withOrders(FinalMethod::new).run(context -> assertOnlyWarning("\"orders\"", "Its getConnection method is final"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"field", "map", "single connection"})
    void poolThatCannotBeWrappedIsReportedUntilItIsExcluded(String kind) {
        Object holder = switch (kind) {
            case "field" -> new Importer(Rows.ORDERS);
            case "map" -> new Tenants(Map.of("acme", Rows.ORDERS));
            default -> new JdbcTemplate(new SingleConnectionDataSource());
        };
        ApplicationContextRunner setup = runner.withBean("importer", Object.class, () -> holder);
        setup.withPropertyValues("decree.excluded-data-sources=importer").run(context -> assertThat(warnings.text()).isEmpty());
        setup.run(context -> assertOnlyWarning("\"importer\"", "a rollback does not undo"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"hikari", "druid", "lazy with replica"})
    void ordinarySetupHasNoWarning(String kind) {
        DataSource pool = switch (kind) {
            case "hikari" -> Pools.open("orders");
            case "druid" -> {
                var druid = new DruidDataSource();
                druid.setUrl(Pools.url("orders"));
                yield druid;
            }
            default -> {
                var lazy = new LazyConnectionDataSourceProxy(Rows.ORDERS);
                lazy.setReadOnlyDataSource(new DelegatingDataSource(Rows.BILLING));
                yield lazy;
            }
        };
        withOrders(() -> pool).withBean("reports", DataSource.class, () -> Pools.open("billing"))
                .withBean("router", Router.class, () -> new Router(source("orders")))
                .withBean("client", Reports.class, () -> new Reports(JdbcClient.create(source("orders"))))
                .withBean("template", JdbcTemplate.class, () -> new JdbcTemplate(source("reports")))
                .withBean("tenants", Tenants.class, () -> new Tenants(Map.of("a", source("orders"), "b", source("reports"), "supplied", pool)))
                .withBean("wrapping", Wrapping.class, () -> {
                    DataSource own = new HikariDataSource();
                    return new Wrapping(own, beans.getBean(Decree.class).dataSource("billing", own));
                }).withPropertyValues("decree.excluded-data-sources=reports,onlyInAnotherProfile").run(context -> {
                    rollBack(beans.getBean(Reports.class).sql());
                    rollBack(JdbcClient.create(source("router")));
                });
        assertThat(warnings.text()).isEmpty();
    }
}

package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.alibaba.druid.pool.DruidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.Decree;
import io.github.decreetx.RefusedException;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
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

/** Checks that the starter refuses the beans for which the application has not chosen, or that it cannot protect, and no others. */
class BeanChoicesTest {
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

    private int insert(JdbcClient sql) {
        return sql.sql("INSERT INTO item VALUES (" + id + ", 'tea')").update();
    }

    private void rollBack(JdbcClient sql) {
        new TransactionTemplate(beans.getBean(JtaTransactionManager.class)).executeWithoutResult(status -> {
            insert(sql);
            status.setRollbackOnly();
        });
    }

    private static void assertRefused(ApplicationContextRunner setup, String... words) {
        setup.run(context -> assertThat(context).getFailure().hasMessageContainingAll(words));
    }

    private static void assertStarts(ApplicationContextRunner setup) {
        setup.run(context -> assertThat(context).hasNotFailed());
    }

    @AfterEach
    void nothingWasOnlyLogged() {
        assertThat(warnings.text()).isEmpty();
    }

    @Test
    void oneErrorListsEveryBeanWithItsChoices() {
        assertRefused(runner.withBean("audit", Reports.class, () -> new Reports(JdbcClient.create(Rows.ORDERS)))
                .withBean("router", Router.class, () -> new Router(Rows.BILLING))
                .withBean("importer", Importer.class, () -> new Importer(new SingleConnectionDataSource()))
                .withPropertyValues("decree.excluded-data-sources=audti"), "\"importer\" holds a DataSource",
                "\n    decree.participants.NAME=audit\n", "\n    decree.included-data-sources=router,audit\n",
                "\n    decree.excluded-data-sources=audti,router,audit", "which is not atomic", "survive a rollback");
    }

    @ParameterizedTest
    @CsvSource({"client, included", "client, excluded", "router, included", "router, excluded", "late, included", "late, excluded"})
    void listedBeanFollowsItsList(String kind, String list) {
        ApplicationContextRunner setup = switch (kind) {
            case "client" -> runner.withBean("audit", Reports.class, () -> new Reports(JdbcClient.create(Rows.ORDERS)));
            case "router" -> runner.withBean("audit", Router.class, () -> new Router(Rows.ORDERS));
            default -> runner;
        };
        setup.withPropertyValues("decree." + list + "-data-sources=audit").run(context -> {
            if (kind.equals("late")) {
                beans.registerBean("audit", HikariDataSource.class, () -> Pools.open("orders"));
            }
            rollBack(beans.getBean("audit") instanceof Reports reports ? reports.sql() : JdbcClient.create(source("audit")));
        });
        assertThat(Rows.where(id)).isEqualTo(list.equals("excluded") ? "orders" : "");
    }

    @Test
    void templateOnAnUnlistedPoolBeanIsNotReportedItself() {
        runner.withBean("pool", DataSource.class, () -> Pools.open("orders")).withBean(JdbcTemplate.class, () -> new JdbcTemplate(source("pool")))
                .run(context -> assertThat(context).getFailure().hasMessageContaining("\"pool\"").hasMessageNotContaining("jdbcTemplate"));
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void includedRouterRefusesAChangedKeyInASuspendedTransactionToo(boolean lazy) {
        var key = new AtomicReference<>("orders");
        var router = new Router(Rows.ORDERS) {
            @Override
            protected Object determineCurrentLookupKey() {
                return key.get();
            }
        };
        router.setTargetDataSources(Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING));
        router.initialize();
        runner.withBean("router", DataSource.class, () -> lazy ? new LazyConnectionDataSourceProxy(router) : router)
                .withPropertyValues("decree.included-data-sources=router").run(context -> new JpaStack(beans).suspended(() -> {
                    insert(JdbcClient.create(source("router")));
                    key.set("billing");
                    assertThatThrownBy(() -> insert(JdbcClient.create(source("router")))).hasRootCauseInstanceOf(RefusedException.class);
                    return insert(JdbcClient.create(new DelegatingDataSource(source("router"))));
                }));
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    @Test
    void privatePoolCanBeAParticipant() {
        withOrders(() -> Pools.open("orders")).withBean("ledger", JdbcTemplate.class, () -> new JdbcTemplate(Rows.BILLING))
                .withPropertyValues("decree.participants.billing=ledger").run(context -> {
                    // A key needs every database to be a participant.
                    context.getBean(Decree.class).block().databases("orders", "billing").runOnce("ledger-" + UUID.randomUUID(),
                            tx -> insert(JdbcClient.create(source("orders"))) + insert(JdbcClient.create(context.getBean(JdbcTemplate.class))));
                });
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    @ParameterizedTest
    @CsvSource({"pool, orders", "pool, billing", "client, orders"})
    void unlistedBeanThatAppearsLaterRefusesOnlyWritesInTransactions(String kind, String database) {
        runner.run(context -> {
            beans.registerBean("late", Object.class, () -> kind.equals("pool") ? Pools.open(database) : new Reports(JdbcClient.create(Rows.ORDERS)));
            JdbcClient sql = beans.getBean("late") instanceof Reports reports ? reports.sql() : JdbcClient.create(source("late"));
            var stack = new JpaStack(beans);
            stack.transaction(0, () -> sql.sql("SELECT count(*) FROM item").query(long.class).single());
            assertThatThrownBy(() -> stack.transaction(0, () -> assertThatThrownBy(() -> insert(sql))
                    .hasStackTraceContaining("decree.excluded-data-sources=late"))).hasRootCauseInstanceOf(RefusedException.class);
            assertThat(Rows.where(id)).isEmpty();
            stack.transaction(0, () -> {
                stack.suspended(() -> insert(sql));
                return null;
            });
        });
        assertThat(Rows.where(id)).isEqualTo(database);
    }

    @Test
    void patternIncludesBeansWithGeneratedNames() {
        runner.withPropertyValues("decree.included-data-sources=tenant*").run(context -> {
            beans.registerBean("tenant17", HikariDataSource.class, () -> Pools.open("orders"));
            rollBack(JdbcClient.create(source("tenant17")));
        });
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void beanInBothListsIsRefused() {
        runner.withPropertyValues("decree.included-data-sources=audit", "decree.excluded-data-sources=audit")
                .run(context -> assertThat(context).getFailure().hasMessageContaining("\"audit\" is in both"));
    }

    @Test
    void includedBeanThatSharesAnExcludedPoolIsRefused() {
        assertRefused(runner.withBean("shop", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS))
                .withBean("audit", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS))
                .withPropertyValues("decree.included-data-sources=shop", "decree.excluded-data-sources=audit"), "\"shop\"", "shares a pool");
    }

    @ParameterizedTest
    @ValueSource(strings = {"inherited", "pair", "delegating"})
    void routerOfAnotherKindIsRefusedUntilItIsIncluded(String kind) {
        ApplicationContextRunner setup = withOrders(() -> switch (kind) {
            case "inherited" -> new InheritingRouter();
            case "pair" -> new PairRouter();
            default -> new DelegatingDataSource(new MapRouter());
        });
        assertRefused(setup, "\"orders\" holds several pools", "add its name to decree.included-data-sources");
        assertStarts(setup.withPropertyValues("decree.included-data-sources=orders"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"included", "neither"})
    void routerThatHidesItsPoolsRefusesWritesOnceItChangesDatabase(String list) {
        var router = new OtherRouter();
        try (HikariDataSource standby = Pools.open("orders"); HikariDataSource tenant = Pools.open("orders")) {
            standby.setJdbcUrl(standby.getJdbcUrl().replaceFirst(":(\\d+)/", ":0$1/")); // This is another address of the same server.
            tenant.setJdbcUrl(tenant.getJdbcUrl().replaceFirst("/orders", "/%6Frders")); // This is another spelling of its database.
            withOrders(() -> router).withPropertyValues("decree." + list + "-data-sources=orders").run(context -> {
                rollBack(JdbcClient.create(source("orders")));
                router.choice.set(standby);
                rollBack(JdbcClient.create(source("orders")));
                router.choice.set(tenant);
                Throwable error = catchThrowable(() -> rollBack(JdbcClient.create(source("orders"))));
                assertThat(String.valueOf(error)).contains(list.equals("included") ? "null" : "lead to different databases");
            });
        }
    }

    @Test
    void finalRouterIsRefused() {
        assertRefused(withOrders(() -> Pools.open("orders")).withBean("router", FinalRouter.class, () -> new FinalRouter(source("orders"))),
                "\"router\" has a final class");
    }

    @Test
    void finalGetConnectionIsRefused() {
        assertRefused(withOrders(FinalMethod::new), "\"orders\" has a final getConnection method");
    }

    @Test
    void neo4jWithoutItsTransactionManagerIsRefusedUntilItIsExcluded() {
        ApplicationContextRunner setup = runner.withBean("neo4jTemplate", Object.class, Object::new);
        assertRefused(setup, "Neo4jTransactionManager");
        assertStarts(setup.withPropertyValues("decree.excluded-data-sources=neo4jTemplate"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"field", "map", "single connection"})
    void poolThatCannotBeWrappedIsRefusedUntilItIsExcluded(String kind) {
        Object holder = switch (kind) {
            case "field" -> new Importer(Rows.ORDERS);
            case "map" -> new Tenants(Map.of("acme", Rows.ORDERS));
            default -> new JdbcTemplate(new SingleConnectionDataSource());
        };
        ApplicationContextRunner setup = runner.withBean("importer", Object.class, () -> holder);
        assertStarts(setup.withPropertyValues("decree.excluded-data-sources=importer"));
        assertRefused(setup, "a rollback would not undo", "add its name to decree.excluded-data-sources");
    }

    @ParameterizedTest
    @ValueSource(strings = {"hikari", "druid", "lazy with replica"})
    void ordinarySetupNeedsNoChoice(String kind) {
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
    }
}

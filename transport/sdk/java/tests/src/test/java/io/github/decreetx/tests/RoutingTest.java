package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.assertj.core.api.Assertions.catchThrowableOfType;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.AbortedException;
import io.github.decreetx.Decree;
import io.github.decreetx.RefusedException;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionTemplate;

/** Checks routers, and pools that are not beans when the application starts. */
class RoutingTest {
    private final ApplicationContextRunner runner = new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class)).withPropertyValues(Clients.REQUEST_TIMEOUT)
            .withInitializer(context -> beans = context);
    private final Shards shards = new Shards();
    private final long id = Rows.newId();
    @RegisterExtension
    final Warnings warnings = new Warnings();
    private ConfigurableApplicationContext beans;
    private String key;

    class Shards extends AbstractRoutingDataSource {
        final Map<Object, Object> pools = new HashMap<>();

        Shards() {
            setTargetDataSources(pools);
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return key;
        }
    }

    record Reports(JdbcClient sql) {}

    /** The form says whether the bean is declared as a participant, and which proxy is in front of the router. */
    private ApplicationContextRunner withRouter(String form, Map<String, DataSource> pools) {
        shards.pools.putAll(pools);
        shards.initialize();
        DataSource front = form.contains("lazy") ? new LazyConnectionDataSourceProxy(shards)
                : form.contains("delegating") ? new DelegatingDataSource(shards) : shards;
        ApplicationContextRunner setup = runner.withBean("router", DataSource.class, () -> front);
        return form.contains("declared") ? setup.withPropertyValues("decree.participants.orders=router")
                : setup.withPropertyValues("decree.included-data-sources=router");
    }

    @AfterEach
    void nothingWasOnlyLogged() {
        assertThat(warnings.text()).isEmpty();
    }

    private DataSource at(String shard) {
        key = shard;
        return beans.getBean("router", DataSource.class);
    }

    private String insertion() {
        return "INSERT INTO item VALUES (" + id + ", 'tea')";
    }

    private int insert(DataSource source) throws SQLException {
        try (Connection connection = source.getConnection()) {
            return connection.createStatement().executeUpdate(insertion());
        }
    }

    private void commit(Callable<?> work) {
        new JpaStack(beans).transaction(0, work);
    }

    private void rollBack(Callable<?> work) {
        assertThatThrownBy(() -> commit(() -> {
            work.call();
            throw new ArithmeticException();
        })).isInstanceOf(ArithmeticException.class);
    }

    /** The work's error is caught, and the transaction must fail all the same. */
    private void assertRefused(String words, Callable<?> work) {
        assertThatThrownBy(() -> commit(() -> catchThrowable(work::call)))
                .rootCause().isInstanceOf(RefusedException.class).hasMessageContaining(words);
        assertThat(Rows.where(id)).isEmpty();
    }

    private void assertAtomic(String databases, Callable<?> work) {
        rollBack(work);
        assertThat(Rows.where(id)).isEmpty();
        commit(work);
        assertThat(Rows.where(id)).isEqualTo(databases);
    }

    @ParameterizedTest
    @ValueSource(strings = {"plain", "lazy", "delegating", "declared", "declared lazy", "declared delegating"})
    void eachShardGetsItsRow(String form) {
        withRouter(form, Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING))
                .run(context -> assertAtomic("orders billing", () -> insert(at("orders")) + insert(at("billing"))));
    }

    @Test
    void eachShardCanHaveATemplate() {
        withRouter("plain", Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING)).run(context -> assertAtomic("orders billing",
                () -> new JdbcTemplate(new DelegatingDataSource(at("orders"))).update(insertion())
                        + new JdbcTemplate(new DelegatingDataSource(at("billing"))).update(insertion())));
    }

    @Test
    void declaredRouterRollsBackIfItsKeysAreNotParticipants() {
        withRouter("declared", Map.of("east", Rows.ORDERS, "west", Rows.BILLING)).run(context ->
                assertThatThrownBy(() -> commit(() -> insert(at("east")) + insert(at("west")))).hasStackTraceContaining("register a participant"));
        assertThat(Rows.where(id)).isEmpty();
    }

    @ParameterizedTest
    @ValueSource(strings = {"lazy", "declared lazy"})
    void lazyProxyChoosesAtTheFirstStatement(String form) {
        withRouter(form, Map.of("a", Rows.ORDERS, "b", Rows.BILLING)).run(context -> assertAtomic("billing", () -> {
            Connection connection = at("a").getConnection();
            key = "b";
            return connection.createStatement().executeUpdate(insertion());
        }));
    }

    @ParameterizedTest
    @CsvSource({"plain, orders", "plain, billing", "declared, orders", "declared, billing"})
    void tenantAddedLaterNeedsNoRegistration(String form, String database) {
        withRouter(form, Map.of()).run(context -> {
            context.getBean(Shards.class).pools.put("Acme Ltd", database.equals("orders") ? Rows.ORDERS : Rows.BILLING);
            context.getBean(Shards.class).afterPropertiesSet();
            assertAtomic(database, () -> insert(at("Acme Ltd")));
        });
    }

    @ParameterizedTest
    @CsvSource({"orders, acme, orders", "acme, billing, billing"})
    void unregisteredShardCanBeReadButNotWrittenBesideAnother(String postgres, String mysql, String registered) {
        withRouter("plain", Map.of(postgres, Rows.ORDERS, mysql, Rows.BILLING)).run(context -> {
            assertThatThrownBy(() -> commit(() -> insert(at("acme")) + insert(at(registered)))).hasStackTraceContaining("acme")
                    .hasStackTraceContaining(registered.equals("billing") ? "the name of its lookup key" : "register a participant");
            assertAtomic(registered, () -> JdbcStack.query(at("acme"), "SELECT count(*) FROM item") + insert(at(registered)));
        });
    }

    @Test
    void declaredRouterReadsItsOwnWritesInsteadOfAReplica() {
        try (HikariDataSource replica = Pools.open("orders")) {
            replica.setJdbcUrl(replica.getJdbcUrl() + "&ApplicationName=replica");
            replica.setReadOnly(true);
            withRouter("declared", Map.of("primary", Rows.ORDERS, "replica", replica)).run(context -> assertAtomic("orders", () -> {
                insert(at("primary"));
                return assertThat(JdbcStack.query(at("replica"), "SELECT note FROM item WHERE id = " + id)).isEqualTo("tea");
            }));
        }
    }

    @ParameterizedTest
    @CsvSource({"declared, false", "declared, true", "plain, false", "plain, true"})
    void tenantCanBeClearedBeforeTheFlush(String form, boolean hasDefault) {
        key = "acme";
        if (hasDefault) {
            shards.setDefaultTargetDataSource(Rows.BILLING);
        }
        withRouter(form, Map.of("acme", Rows.ORDERS))
                .withBean(LocalContainerEntityManagerFactoryBean.class, () -> JpaSetup.entities("orders", at("acme"))).run(context -> {
                    var entities = SharedEntityManagerCreator.createSharedEntityManager(context.getBean(EntityManagerFactory.class));
                    assertAtomic("orders", () -> {
                        key = "acme";
                        entities.merge(new Item(id, "tea"));
                        return at(null);
                    });
                });
    }

    @ParameterizedTest
    @CsvSource({"declared, orders", "declared, billing", "plain, orders", "plain, billing"})
    void flushFollowsOnlyAKeyUnderWhichAnEntityWasSaved(String form, String savedAt) {
        withRouter(form, Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING))
                .withBean(LocalContainerEntityManagerFactoryBean.class, () -> JpaSetup.entities("orders", at("orders"))).run(context -> {
                    var entities = SharedEntityManagerCreator.createSharedEntityManager(context.getBean(EntityManagerFactory.class));
                    assertAtomic(savedAt, () -> {
                        key = "orders";
                        entities.find(Item.class, id);
                        key = savedAt;
                        entities.persist(new Item(id, "tea"));
                        return at("billing");
                    });
                });
    }

    @Test
    void declaredRouterKeepsItsNameAfterALookupElsewhere() {
        withRouter("declared", Map.of("master", Rows.ORDERS, "other", Rows.BILLING))
                .withBean("second", DataSource.class, () -> Pools.open("billing")).withPropertyValues("decree.participants.billing=second")
                .run(context -> assertAtomic("orders billing", () -> insert(at("master")) + JdbcStack.query(at("other"), "SELECT 1")
                        + insert(context.getBean("second", DataSource.class))));
    }

    @ParameterizedTest
    @ValueSource(strings = {"plain", "lazy", "declared", "declared delegating"})
    void templateThatIgnoresANewKeyIsRefused(String form) {
        shards.setDefaultTargetDataSource(Rows.BILLING);
        withRouter(form, Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING)).run(context -> {
            JdbcTemplate sql = new JdbcTemplate(at("orders"));
            for (String second : new String[] {"billing", null}) {
                assertRefused("lookup key",
                        () -> new JdbcTemplate(at("orders")).update(insertion()) + new JdbcTemplate(at(second)).update(insertion()));
            }
            // The second database is already in the transaction, and the template would still write to the first.
            assertRefused("lookup key", () -> new JdbcTemplate(at("orders")).queryForList("SELECT 1").size() + insert(at("billing"))
                    + sql.update(insertion()));
            assertRefused("lookup key", () -> new JdbcTemplate(at("orders")).update(insertion())
                    + new JdbcTemplate(at("billing")).queryForList("SELECT 1").size());
        });
    }

    @Test
    void templateDoesNotWriteUnderAnUnknownKey() {
        withRouter("plain", Map.of("orders", Rows.ORDERS)).run(context -> assertThatThrownBy(() -> commit(
                () -> new JdbcTemplate(at("orders")).queryForList("SELECT 1").size() + new JdbcTemplate(at("acme")).update(insertion())))
                .hasMessageContaining("lookup key [acme]"));
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void templateCanQueryUnderTheKeyOfAReplica(boolean poolsAreBeans) {
        try (HikariDataSource replica = Pools.open("orders")) {
            replica.setJdbcUrl(replica.getJdbcUrl() + "&ApplicationName=replica");
            replica.setReadOnly(true);
            ApplicationContextRunner setup = !poolsAreBeans ? withRouter("plain", Map.of("a", Rows.ORDERS, "b", replica))
                    : withRouterOfParticipants(false).withBean("replica", DataSource.class, () -> replica)
                            .withPropertyValues("decree.excluded-data-sources=replica");
            setup.run(context -> {
                shards.pools.put("b", replica);
                shards.initialize();
                commit(() -> new JdbcTemplate(at("b")).queryForList("SELECT 1").size() + new JdbcTemplate(at("a")).queryForList("SELECT 1").size());
                assertAtomic("orders", () -> new JdbcTemplate(at("a")).update(insertion())
                        + new JdbcTemplate(at("b")).queryForList("SELECT 1").size());
            });
        }
    }

    @Test
    void connectionsToTwoShardsCanBeKeptOnPurpose() {
        withRouter("plain", Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING)).run(context -> assertAtomic("orders billing", () -> {
            try (Connection first = at("orders").getConnection(); Connection second = at("billing").getConnection()) {
                return first.createStatement().executeUpdate(insertion()) + second.createStatement().executeUpdate(insertion());
            }
        }));
    }

    @Test
    void entityMustBeFlushedBeforeTheKeyChanges() {
        withRouter("plain", Map.of("orders", Rows.ORDERS, "billing", Rows.BILLING))
                .withBean(LocalContainerEntityManagerFactoryBean.class, () -> JpaSetup.entities("orders", at("orders"))).run(context -> {
                    var entities = SharedEntityManagerCreator.createSharedEntityManager(context.getBean(EntityManagerFactory.class));
                    assertRefused("flush before you change the key", () -> {
                        entities.find(Item.class, id);
                        key = "billing";
                        entities.persist(new Item(id, "tea"));
                        return at("orders");
                    });
                    Callable<?> persist = () -> entities.merge(new Item(Rows.newId(), "tea"));
                    assertRefused("flush before you change the key", () -> List.of(at("orders"), persist.call(), at("billing"), persist.call()));
                    assertRefused("flush before you change the key", () -> {
                        key = "orders";
                        entities.persist(new Item(id, "tea"));
                        return at("billing");
                    });
                    assertAtomic("orders billing", () -> {
                        for (String shard : List.of("orders", "billing")) {
                            key = shard;
                            entities.persist(new Item(id, "tea"));
                            entities.flush();
                            entities.clear();
                        }
                        return null;
                    });
                });
    }

    private ApplicationContextRunner withRouterOfParticipants(boolean lazy) {
        return runner.withBean("first", DataSource.class, () -> Pools.open("orders"))
                .withBean("second", DataSource.class, () -> Pools.open("billing"))
                .withBean("router", DataSource.class, () -> {
                    shards.pools.putAll(Map.of("a", beans.getBean("first"), "b", beans.getBean("second")));
                    shards.initialize();
                    return lazy ? new LazyConnectionDataSourceProxy(shards) : shards;
                }).withPropertyValues("decree.participants.orders=first", "decree.participants.billing=second");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void templateThatIgnoresANewKeyOfAParticipantIsRefused(boolean lazy) {
        withRouterOfParticipants(lazy).run(context -> {
            assertRefused("lookup key", () -> new JdbcTemplate(at("a")).update(insertion()) + new JdbcTemplate(at("b")).update(insertion()));
            assertRefused("lookup key", () -> new JdbcTemplate(at("a")).update(insertion())
                    + new JdbcTemplate(at("b")).queryForList("SELECT 1").size());
            rollBack(() -> new JdbcTemplate(at("a")).update(insertion())
                    + new JdbcTemplate(context.getBean("second", DataSource.class)).update(insertion()));
            assertAtomic("orders billing", () -> new JdbcTemplate(new DelegatingDataSource(at("a"))).update(insertion())
                    + new JdbcTemplate(new DelegatingDataSource(at("b"))).update(insertion()));
        });
    }

    @Test
    void unlistedRouterOfParticipantsRefusesWritesToAnotherPool() {
        withRouterOfParticipants(false).run(context -> {
            shards.pools.put("acme", Rows.ORDERS);
            shards.initialize();
            assertRefused("decree.included-data-sources=router", () -> insert(at("acme")));
            assertAtomic("orders", () -> JdbcStack.query(at("acme"), "SELECT 1") + insert(at("a")));
        });
    }

    /** The pools have different addresses of one server, which decree takes for different servers. */
    @Test
    void declaredRouterWithSeveralMysqlShardsReadsFromTheReplica() {
        try (HikariDataSource shard = Pools.open("billing"); HikariDataSource replica = Pools.open("billing")) {
            shard.setJdbcUrl(shard.getJdbcUrl().replaceFirst(":(\\d+)/", ":0$1/"));
            replica.setJdbcUrl(replica.getJdbcUrl().replaceFirst(":(\\d+)/", ":00$1/"));
            replica.setReadOnly(true);
            withRouter("plain", Map.of("east", Rows.BILLING, "west", shard, "replica", replica))
                    .withPropertyValues("decree.participants.billing=router").run(context -> {
                        Callable<String> read = () -> JdbcStack.query(at("replica"), "SELECT note FROM item WHERE id = " + id);
                        rollBack(() -> insert(at("east")) + assertThat(read.call()).isEqualTo("tea").actual());
                        rollBack(() -> insert(at("west")) + assertThat(read.call()).isIn((Object) null).actual());
                    });
        }
    }

    /** The template's pool leads to the database that is not the participant's. */
    private ApplicationContextRunner withPrivatePoolBeside(String participant) {
        return runner.withBean("main", DataSource.class, () -> Pools.open(participant))
                .withPropertyValues("decree.participants." + participant + "=main", "decree.included-data-sources=audit")
                .withBean("audit", JdbcTemplate.class, () -> new JdbcTemplate(participant.equals("orders") ? Rows.BILLING : Rows.ORDERS));
    }

    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing"})
    void privatePoolWritesBesideAParticipantDespiteCaughtErrors(String participant) {
        withPrivatePoolBeside(participant).run(context -> assertAtomic("orders billing", () -> {
            JdbcTemplate audit = context.getBean(JdbcTemplate.class);
            audit.execute(participant.equals("orders") ? "SET @rate = 1" : "VACUUM item");
            assertThatThrownBy(() -> audit.execute("SELECT * FROM missing")).hasMessageContaining("missing");
            audit.update(insertion());
            assertThatThrownBy(() -> audit.update(insertion())).isInstanceOf(DuplicateKeyException.class);
            return insert(context.getBean(DataSource.class));
        }));
    }

    @ParameterizedTest
    @CsvSource({"orders, KILL CONNECTION_ID()", "billing, SELECT pg_terminate_backend(pg_backend_pid())"})
    void lostPrivateConnectionAbortsEvenIfItsErrorIsCaught(String participant, String disconnect) {
        withPrivatePoolBeside(participant).run(context -> {
            JdbcTemplate audit = context.getBean(JdbcTemplate.class);
            Callable<Integer> work = () -> {
                assertThatThrownBy(() -> audit.execute(disconnect)).hasCauseInstanceOf(SQLException.class);
                assertThatThrownBy(() -> audit.execute("SELECT 1")).hasCauseInstanceOf(SQLException.class);
                return insert(context.getBean(DataSource.class));
            };
            assertThatThrownBy(() -> commit(() -> audit.update(insertion()) + work.call())).hasStackTraceContaining("AbortedException");
            assertThat(Rows.where(id)).isEmpty();
        });
    }

    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing"})
    void privatePoolRunsItsOwnTransactions(String participant) {
        withPrivatePoolBeside(participant).run(context -> commit(() -> {
            JdbcTemplate audit = context.getBean(JdbcTemplate.class);
            var local = new TransactionTemplate(new JdbcTransactionManager(audit.getDataSource()));
            audit.update(insertion());
            local.executeWithoutResult(status -> {
                audit.update("DELETE FROM item WHERE id = " + id);
                status.setRollbackOnly();
            });
            local.executeWithoutResult(status -> audit.update("UPDATE item SET note = 'milk' WHERE id = " + id));
            return insert(context.getBean(DataSource.class));
        }));
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    /** PostgreSQL reports the caught error again at the participant's commit, which follows that of the private pool. */
    @ParameterizedTest
    @CsvSource({"false, false", "false, true", "true, false", "true, true"})
    void errorSaysWhetherAPrivatePoolHasCommitted(boolean block, boolean writes) {
        withPrivatePoolBeside("orders").run(context -> {
            Callable<?> work = () -> {
                context.getBean(JdbcTemplate.class).execute(writes ? insertion() : "SELECT 1");
                DataSource main = context.getBean(DataSource.class);
                insert(main);
                return assertThatThrownBy(() -> insert(main));
            };
            Throwable error = block ? catchThrowableOfType(AbortedException.class, () -> context.getBean(Decree.class).block().run(tx -> work.call()))
                    : catchThrowableOfType(UnexpectedRollbackException.class, () -> commit(work)).getCause();
            assertThat(error.getMessage().endsWith("its writes to \"audit\" have already committed separately, so do not repeat the transaction"))
                    .as(error.getMessage()).isEqualTo(writes);
        });
        assertThat(Rows.where(id)).isEqualTo(writes ? "billing" : "");
    }

    @Test
    void routerLeavesParticipantsAndExcludedPoolsAlone() {
        runner.withBean("first", DataSource.class, () -> Pools.open("orders")).withBean("audit", DataSource.class, () -> Pools.open("billing"))
                .withBean("inner", Shards.class, () -> {
                    shards.pools.putAll(Map.of("a", beans.getBean("first"), "b", beans.getBean("audit")));
                    return shards;
                }).withBean("router", DataSource.class, () -> new DelegatingDataSource(beans.getBean(Shards.class)))
                .withPropertyValues("decree.participants.orders=first", "decree.excluded-data-sources=audit").run(context -> {
                    rollBack(() -> insert(at("a")) + insert(at("b")));
                    assertThat(Rows.where(id)).isEqualTo("billing");
                });
    }

    @Test
    void poolsBehindTemplatesTakePart() {
        runner.withBean("orders", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS))
                .withBean("billing", Reports.class, () -> new Reports(JdbcClient.create(Rows.BILLING)))
                .withPropertyValues("decree.included-data-sources=orders,billing")
                .run(context -> assertAtomic("orders billing", () -> context.getBean(JdbcTemplate.class).update(insertion())
                        + context.getBean(Reports.class).sql().sql(insertion()).update()));
    }

    @Test
    void templateStaysInItsPoolsLocalTransaction() {
        runner.withBean(JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS)).withPropertyValues("decree.included-data-sources=*")
                .run(context -> new TransactionTemplate(new JdbcTransactionManager(Rows.ORDERS)).executeWithoutResult(status -> {
                    context.getBean(JdbcTemplate.class).update(insertion());
                    status.setRollbackOnly();
                }));
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void templateCanUseItsOwnWrapperAroundAParticipant() {
        DataSource opaque = new DriverManagerDataSource() {
            @Override
            public Connection getConnection() throws SQLException {
                return beans.getBean(DataSource.class).getConnection();
            }
        };
        runner.withBean("pool", DataSource.class, () -> Pools.open("orders")).withPropertyValues("decree.participants.orders=pool")
                .withBean(JdbcTemplate.class, () -> new JdbcTemplate(opaque)).withPropertyValues("decree.included-data-sources=jdbcTemplate")
                .run(context -> assertAtomic("orders", () -> context.getBean(JdbcTemplate.class).update(insertion())));
    }

    @Test
    void excludedTemplateKeepsItsRows() {
        runner.withBean("audit", JdbcTemplate.class, () -> new JdbcTemplate(Rows.ORDERS)).withPropertyValues("decree.excluded-data-sources=audit")
                .run(context -> rollBack(() -> context.getBean(JdbcTemplate.class).update(insertion())));
        assertThat(Rows.where(id)).isEqualTo("orders");
    }

    @Test
    void beanAddedLaterTakesPart() {
        runner.withPropertyValues("decree.included-data-sources=late").run(context -> {
            ((GenericApplicationContext) beans).registerBean("late", HikariDataSource.class, () -> Pools.open("orders"));
            assertAtomic("orders", () -> insert(context.getBean("late", HikariDataSource.class)));
        });
    }
}

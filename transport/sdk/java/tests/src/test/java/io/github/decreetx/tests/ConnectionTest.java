package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.alibaba.druid.pool.DruidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.SQLExceptionOverride;
import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import jakarta.transaction.RollbackException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;

/** Checks pools and connections with unusual settings. */
class ConnectionTest {
    private final Decree decree = Clients.builder().build();
    private final DecreeTransactionManager manager = decree.transactionManager();
    private final List<AutoCloseable> pools = new ArrayList<>();
    private final long id = Rows.newId();

    @AfterEach
    void close() throws Exception {
        if (manager.getTransaction() != null) {
            manager.rollback();
        }
        for (AutoCloseable pool : pools) {
            pool.close();
        }
        decree.close();
    }

    private DataSource source(String name, Consumer<HikariDataSource> settings) {
        HikariDataSource pool = Pools.open(name);
        pool.setMaximumPoolSize(1);
        settings.accept(pool);
        pools.add(pool);
        return decree.dataSource(name, pool);
    }

    private DataSource source(String name) {
        return source(name, pool -> { });
    }

    private static int insert(DataSource source, long row) {
        return new JdbcTemplate(source).update("INSERT INTO item VALUES (?, 'tea')", row);
    }

    private String count(DataSource source) throws SQLException {
        return JdbcStack.query(source, "SELECT count(*) FROM item WHERE id = " + id);
    }

    @ParameterizedTest
    @CsvSource({"orders, billing, pool", "billing, orders, pool", "orders, billing, connection", "billing, orders, connection",
        "orders, billing, session", "billing, orders, session"})
    void readOnlyDatabaseTakesNoPartInTheCommit(String read, String written, String level) throws Exception {
        DataSource reader = source(read, pool -> {
            pool.setReadOnly(level.equals("pool"));
            if (level.equals("session")) {
                pool.setConnectionInitSql(read.equals("orders") ? "SET default_transaction_read_only = on" : "SET SESSION TRANSACTION READ ONLY");
            }
        });
        manager.begin();
        if (level.equals("connection")) {
            reader.getConnection().setReadOnly(true);
        }
        assertThat(count(reader)).isEqualTo("0");
        insert(source(written), id);
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo(written);
    }

    @ParameterizedTest
    @CsvSource({"orders, billing", "billing, orders"})
    void readOnlyConnectionCanBeMadeWritable(String first, String second) throws Exception {
        DataSource source = source(first, pool -> pool.setReadOnly(true));
        manager.begin();
        source.getConnection().setReadOnly(false);
        insert(source, id);
        insert(source(second), id);
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void mysqlAppliesTheIsolationLevel(boolean begun) throws Exception {
        DataSource billing = source("billing");
        manager.begin();
        if (begun) {
            decree.current().txid();
        }
        Connection connection = billing.getConnection();
        connection.setTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
        assertThat(count(billing)).isEqualTo("0");
        insert(Rows.BILLING, id);
        assertThat(count(billing)).isEqualTo("1");
        connection.setTransactionIsolation(Connection.TRANSACTION_REPEATABLE_READ);
        insert(source("orders"), id);
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }

    @Test
    void mysqlRefusesAHigherIsolationLevelAfterAStatement() throws Exception {
        DataSource billing = source("billing");
        manager.begin();
        insert(billing, id);
        assertThatThrownBy(() -> billing.getConnection().setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE))
                .hasMessageContaining("set it before the first statement");
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
    }

    @ParameterizedTest
    @ValueSource(strings = {"mysql://$1,$1/", "mysql:loadbalance://$1,$1/"})
    void mysqlKeepsNoRowsAfterChangingHosts(String hosts) throws Exception {
        DataSource billing = source("billing", pool -> {
            pool.setJdbcUrl(pool.getJdbcUrl().replaceFirst("mysql://([^/]+)/", hosts) + "&failOverReadOnly=false");
            pool.setExceptionOverride(new SQLExceptionOverride() {
                @java.lang.Override
                public Override adjudicate(SQLException error) {
                    return Override.DO_NOT_EVICT;
                }
            });
        });
        manager.begin();
        new JdbcTemplate(Rows.BILLING).execute("KILL " + JdbcStack.query(billing, "SELECT CONNECTION_ID()"));
        assertThatThrownBy(() -> count(billing)).isInstanceOf(SQLException.class);
        insert(billing, id);
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class);
        assertThat(Rows.where(id)).isEmpty();
    }

    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing", "orders billing"})
    void druidFiltersOnlyTheApplicationsStatements(String databases) throws Exception {
        manager.begin();
        for (String name : databases.split(" ")) {
            var pool = new DruidDataSource();
            pools.add(pool);
            pool.setUrl(Pools.url(name));
            pool.setFilters("stat,wall");
            DataSource source = decree.dataSource(name, pool);
            insert(source, id);
            assertThatThrownBy(() -> JdbcStack.query(source, "SELECT 1; SELECT 2")).hasMessageContaining("sql injection violation");
        }
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo(databases);
    }

    @Test
    void suspendedTransactionCanReadButNotWrite() throws Exception {
        manager.begin();
        Connection connection = source("orders").getConnection();
        var write = connection.prepareStatement("INSERT INTO item VALUES (" + id + ", 'tea')");
        write.execute();
        var outer = manager.suspend();
        manager.begin();
        assertThat(connection.prepareStatement("SELECT 1 FROM item WHERE id = " + id).executeQuery().next()).isTrue();
        assertThat(manager.getRollbackOnly()).isFalse();
        assertThatThrownBy(write::execute).hasMessageContaining("not taken in the thread's current transaction");
        manager.rollback();
        manager.resume(outer);
        manager.commit();
        assertThat(Rows.where(id)).isEqualTo("orders");
    }

    @Test
    void otherDatabaseCommitsOnlyByItself() throws Exception {
        DataSource h2 = source("billing", pool -> pool.setJdbcUrl("jdbc:h2:mem:" + id));
        new JdbcTemplate(h2).execute("CREATE TABLE item (id bigint, note text)");
        manager.begin();
        insert(h2, id);
        insert(source("orders"), id);
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasMessageContainingAll("H2", "XADataSource", "decree.test-mode");
        assertThat(Rows.where(id)).isEmpty();
        manager.begin();
        insert(h2, id);
        manager.commit();
        assertThat(count(h2)).isEqualTo("1");
    }
}

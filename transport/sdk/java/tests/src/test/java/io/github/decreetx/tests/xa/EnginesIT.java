package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant.Kind;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A transaction over several resources must not rely on a table whose writes an abort cannot undo. */
class EnginesIT {
    private static final AtomicLong LAST_ID = new AtomicLong(3_000_000);
    private static final Engine ENGINE = new Engine(Engine.MARIADB.url().replaceFirst("/\\w+\\?", "/engines?"));

    @BeforeAll
    static void createTables() throws SQLException {
        try (Connection connection = ENGINE.connect()) {
            connection.createStatement().execute("CREATE TABLE item (id bigint PRIMARY KEY, note varchar(200))");
            connection.createStatement().execute("CREATE TABLE hits (n int) ENGINE = MyISAM");
            connection.createStatement().execute("CREATE TABLE countries (n int) ENGINE = Aria");
        }
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            INSERT INTO hits VALUES (1)            |                                                              | countries, hits
            INSERT INTO hits VALUES (1)            | nontransactional-table:countries                             | hits
            INSERT INTO hits VALUES (1)            | nontransactional-table:countries nontransactional-table:hits |
            INSERT INTO hits VALUES (1)            | nontransactional-table                                       |
            SELECT * FROM hits                     |                                                              |
            SELECT * FROM countries                |                                                              |
            SELECT 1 / 0                           |                                                              |
            CREATE TEMPORARY TABLE scratch (n int) |                                                              |
            INSERT INTO earlier VALUES (1)         |                                                              |
            DROP TEMPORARY TABLE earlier           |                                                              |
            """)
    void onlyAnUnacceptedWriteIsRefused(String sql, String accepted, String suspects) throws Exception {
        run(ENGINE.source(), "CREATE TEMPORARY TABLE earlier (n int)", sql, accepted, suspects);
    }

    @Test
    void branchListsTheTablesIfNoListingHasSucceeded() throws Exception {
        var source = (XADataSource) listingOnlyInBranches(XADataSource.class, ENGINE.source(), new AtomicBoolean());
        run(source, "DO 0", "INSERT INTO hits VALUES (1)", null, "countries, hits");
    }

    /** Wraps a JDBC object, so that a listing of the tables fails on each connection until that one has written to hits. */
    private static Object listingOnlyInBranches(Class<?> type, Object target, AtomicBoolean written) {
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (_, method, args) -> {
            String arguments = Arrays.toString(args);
            written.compareAndSet(false, arguments.contains("INTO hits"));
            if (arguments.contains("information_schema.engines") && !written.get()) {
                throw new SQLException("the listing has timed out");
            }
            try {
                Object result = method.invoke(target, args);
                Class<?> returned = method.getReturnType();
                return List.of(XAConnection.class, Connection.class, Statement.class).contains(returned)
                        ? listingOnlyInBranches(returned, result, returned == XAConnection.class ? new AtomicBoolean() : written) : result;
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        });
    }

    /** Runs one statement before a transaction, and one in it. The transaction must commit unless there are suspects. */
    private static void run(XADataSource source, String before, String sql, String accepted, String suspects) throws Exception {
        var broker = new FaultyResource();
        try (Decree decree = Cluster.client().build()) {
            broker.declare(decree, Cluster.register("broker", Map.of()), Kind.MESSAGES);
            String name = Cluster.register("rows", accepted == null ? Map.of() : Map.of("accept", List.of(accepted.split(" "))));
            XAConnection connection = ENGINE.declare(decree, name).guard(source).getXAConnection();
            Connection handle = connection.getConnection();
            handle.createStatement().execute(before);
            var manager = decree.transactionManager();
            long id = LAST_ID.incrementAndGet();
            manager.begin();
            manager.getTransaction().enlistResource(connection.getXAResource());
            manager.getTransaction().enlistResource(broker);
            Engine.insert(handle, id);
            handle.createStatement().execute(sql);
            if (suspects == null) {
                manager.commit();
            } else {
                assertThatThrownBy(manager::commit).hasMessageContaining("non-transactional").hasMessageEndingWith("tables: " + suspects);
            }
            assertThat(ENGINE.has(id)).isEqualTo(suspects == null);
            assertThat(broker.calls.contains("commit")).isEqualTo(suspects == null);
            connection.close();
        }
    }
}

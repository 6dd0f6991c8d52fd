package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.XaParticipant.Kind;
import jakarta.transaction.RollbackException;
import java.io.StringReader;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.postgresql.PGConnection;
import org.springframework.aop.support.AopUtils;

/** After an error that the application has caught, a transaction commits exactly if the database has kept its work. */
class CaughtErrorsIT {
    private static final AtomicLong LAST_ID = new AtomicLong(2_000_000);

    @ParameterizedTest
    @CsvSource({"PostgreSQL, guarded", "PostgreSQL, proxied", "PostgreSQL, wrapped", "MariaDB, guarded", "H2, guarded"})
    void commitReportsWhetherTheRowsWereKept(String product, String setup) throws Exception {
        Engine engine = Engine.open(product);
        boolean postgres = engine == Engine.POSTGRES;
        var broker = new FaultyResource();
        try (Decree decree = Cluster.client().build()) {
            broker.declare(decree, Cluster.register("broker", Map.of()), Kind.MESSAGES);
            boolean guarded = !setup.equals("wrapped");
            XaParticipant database = engine.declare(decree, guarded ? Cluster.register("rows", Map.of()) : Cluster.registerUnmarked("rows"));
            XADataSource source = setup.equals("proxied") ? hide(XADataSource.class, engine.source()) : engine.source();
            XAConnection connection = (guarded ? database.guard(source) : source).getXAConnection();
            Connection handle = connection.getConnection();
            var manager = decree.transactionManager();
            for (String route : postgres ? List.of("statement", "batch", "result", "copy", "savepoint") : List.of("statement", "batch")) {
                for (boolean twoPhases : List.of(false, true)) {
                    long id = LAST_ID.incrementAndGet();
                    manager.begin();
                    manager.getTransaction().enlistResource(guarded ? connection.getXAResource() : database.wrap(connection.getXAResource()));
                    if (twoPhases) {
                        manager.getTransaction().enlistResource(broker);
                    }
                    Engine.insert(handle, id);
                    assertThatThrownBy(() -> fail(handle, route, id)).isInstanceOf(SQLException.class);
                    boolean kept = !postgres || route.equals("savepoint");
                    broker.calls.clear();
                    if (kept) {
                        manager.commit();
                    } else {
                        assertThatThrownBy(manager::commit).as(route).isInstanceOf(RollbackException.class).hasMessageContaining("savepoint");
                    }
                    assertThat(engine.has(id)).as(route).isEqualTo(kept);
                    assertThat(broker.calls.contains("commit")).as(route).isEqualTo(kept && twoPhases);
                }
            }
            connection.close();
        }
    }

    private static void fail(Connection connection, String route, long id) throws Exception {
        Statement statement = connection.createStatement();
        switch (route) {
            case "batch" -> {
                statement.addBatch("INSERT INTO item VALUES (" + id + ", 'again')");
                statement.executeBatch();
            }
            case "result" -> {
                statement.setFetchSize(1);
                ResultSet rows = statement.executeQuery("SELECT 1 / (3 - n) FROM generate_series(1, 3) n");
                while (rows.next()) {
                    rows.getInt(1);
                }
            }
            case "copy" -> connection.unwrap(PGConnection.class).getCopyAPI().copyIn("COPY item (id) FROM STDIN", new StringReader("text"));
            case "savepoint" -> {
                statement.execute("SAVEPOINT attempt");
                try {
                    Engine.insert(connection, id);
                } finally {
                    statement.execute("ROLLBACK TO attempt");
                }
            }
            default -> Engine.insert(connection, id);
        }
    }

    /** Hides the driver's classes, as a library that traces SQL does. */
    private static <T> T hide(Class<T> type, Object target) {
        return type.cast(Proxy.newProxyInstance(Engine.class.getClassLoader(), new Class<?>[] {type}, (proxy, method, args) -> {
            if (method.getName().equals("unwrap") && ((Class<?>) args[0]).isInstance(proxy)) {
                return proxy;
            }
            Object result = AopUtils.invokeJoinpointUsingReflection(target, method, args);
            return method.getName().matches("getXA.*|getConnection") ? hide(method.getReturnType(), result) : result;
        }));
    }
}

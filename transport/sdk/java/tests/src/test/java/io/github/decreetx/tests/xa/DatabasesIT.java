package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.decreetx.Block;
import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import jakarta.transaction.RollbackException;
import jakarta.transaction.SystemException;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;
import javax.sql.XAConnection;
import javax.transaction.xa.XAResource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Runs transactions in MariaDB and H2 through their XADataSource, together with PostgreSQL as an ordinary participant. */
class DatabasesIT {
    private static final AtomicLong LAST_ID = new AtomicLong();

    private final long id = LAST_ID.addAndGet(100);
    private String name = Cluster.register("database", Map.of());
    private Decree decree;
    private DecreeTransactionManager manager;
    private DataSource orders;
    private XAConnection connection;
    private Connection handle;

    private void start(Engine engine, Decree.Builder client) throws SQLException {
        decree = client.build();
        manager = decree.transactionManager();
        orders = Engine.orders(decree);
        connection = engine.declare(decree, name).guard(engine.source()).getXAConnection();
        handle = connection.getConnection();
        decree.check();
    }

    @AfterEach
    void close() throws SQLException {
        decree.close();
        connection.close();
    }

    private void beginAndInsert(long row) throws Exception {
        manager.begin();
        manager.getTransaction().enlistResource(connection.getXAResource());
        Engine.insert(handle, row);
    }

    @ParameterizedTest
    @CsvSource({"MariaDB", "H2"})
    void oneConnectionCommitsAndRollsBack(String product) throws Exception {
        Engine engine = Engine.open(product);
        start(engine, Cluster.client());
        long row = id;
        for (String form : List.of("one-phase", "rollback", "two-phase", "declined", "approved", "early begin", "delisted", "one-phase")) {
            beginAndInsert(++row);
            if (!form.equals("one-phase")) {
                Engine.insert(orders.getConnection(), row);
            }
            switch (form) {
                case "rollback" -> manager.setRollbackOnly();
                case "declined", "approved" -> decree.current().add("payments", Map.of("order", row, "card", form));
                case "early begin" -> decree.current().txid();
                case "delisted" -> {
                    manager.getTransaction().delistResource(connection.getXAResource(), XAResource.TMSUCCESS);
                    manager.getTransaction().enlistResource(connection.getXAResource());
                }
                default -> { }
            }
            boolean commits = !form.matches("rollback|declined");
            if (commits) {
                manager.commit();
            } else {
                assertThatThrownBy(manager::commit).as(form).isInstanceOf(RollbackException.class);
            }
            assertThat(engine.has(row)).as(form).isEqualTo(commits);
            assertThat(Engine.POSTGRES.has(row)).as(form).isEqualTo(commits && !form.equals("one-phase"));
        }
    }

    private String query(String sql) throws SQLException {
        try (Statement statement = handle.createStatement(); ResultSet row = statement.executeQuery(sql)) {
            row.next();
            return row.getString(1);
        }
    }

    /** Returns whether the running transaction sees a row that commits after its first read. */
    private boolean seesLaterCommit(Engine engine, long row) throws Exception {
        manager.getTransaction().enlistResource(connection.getXAResource());
        String count = "SELECT count(*) FROM item WHERE id = " + row;
        query(count);
        engine.insertAlone(row);
        return query(count).equals("1");
    }

    @ParameterizedTest
    @CsvSource({"MariaDB, read committed, true", "PostgreSQL, repeatable read, false", "H2, serializable, false"})
    void isolationLevelAppliesOnlyToItsBlock(String product, String level, boolean sees) throws Exception {
        Engine engine = Engine.open(product);
        start(engine, Cluster.client());
        Block block = decree.block().isolation(level);
        assertThat(block.run(tx -> seesLaterCommit(engine, id)).value()).isEqualTo(sees);
        assertThat(decree.block().run(tx -> seesLaterCommit(engine, id + 1)).value()).isEqualTo(!sees);
        assertThatThrownBy(() -> block.run(tx -> {
            assertThat(seesLaterCommit(engine, id + 2)).isEqualTo(sees);
            throw new ArithmeticException();
        })).isInstanceOf(ArithmeticException.class);
        assertThat(decree.block().run(tx -> seesLaterCommit(engine, id + 3)).value()).isEqualTo(!sees);
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', quoteCharacter = '"', textBlock = """
            MariaDB    | SELECT CONCAT(@@innodb_lock_wait_timeout, ' ', @@lock_wait_timeout) | 2 2
            PostgreSQL | SHOW lock_timeout                                                   | 1500ms""")
    void lockTimeoutAppliesOnlyToItsBlock(String product, String show, String expected) throws Exception {
        start(Engine.open(product), Cluster.client());
        String before = query(show);
        assertThat(decree.block().lockTimeout(Duration.ofMillis(1500)).run(tx -> {
            manager.getTransaction().enlistResource(connection.getXAResource());
            Engine.insert(handle, id);
            return query(show);
        }).value()).isEqualTo(expected);
        assertThat(query(show)).isEqualTo(before);
    }

    @Test
    void unguardedDatabaseIsRefusedOnlyWithAnIsolationLevel() throws Exception {
        name = Cluster.registerUnmarked("database");
        decree = Cluster.client().build();
        connection = Engine.MARIADB.source().getXAConnection();
        XAResource resource = Engine.MARIADB.declare(decree, name).wrap(connection.getXAResource());
        Block.Work<Object, Exception> insert = tx -> {
            decree.transactionManager().getTransaction().enlistResource(resource);
            Engine.insert(connection.getConnection(), id);
            return null;
        };
        assertThatThrownBy(() -> decree.block().isolation("serializable").run(insert)).hasMessageContaining("XaParticipant.guard");
        decree.block().lockTimeout(Duration.ofSeconds(1)).run(insert);
        assertThat(Engine.MARIADB.has(id)).isTrue();
    }

    @ParameterizedTest
    @CsvSource({"MariaDB, SELECT 1", "H2, SELECT 1", "MariaDB, SELECT SLEEP(600)",
        "H2, 'SELECT max(rand()) FROM system_range(1, 100000000000)'"})
    void timeoutFreesLocksAndStopsLaterStatements(String product, String query) throws Exception {
        Engine engine = Engine.open(product);
        start(engine, Cluster.client().timeout(Duration.ofSeconds(15)));
        Statement statement = handle.createStatement();
        beginAndInsert(id);
        catchThrowable(() -> statement.execute(query));
        engine.insertAlone(id);
        assertThatThrownBy(() -> statement.execute("INSERT INTO item VALUES (" + -id + ", 'late')")).hasMessageContaining("timed out");
        assertThatThrownBy(manager::commit).isInstanceOf(RollbackException.class).hasMessageContaining("timed out");
        assertThat(engine.has(-id)).isFalse();
    }

    @ParameterizedTest
    @CsvSource({"MariaDB, true", "MariaDB, false", "H2, true", "H2, false"})
    void aPoolCannotEndABranchWhoseOutcomeIsUnknown(String product, boolean commits) throws Exception {
        Engine engine = Engine.open(product);
        try (Link link = new Link()) {
            link.losesResponses = ".*:commit";
            link.losesRequests = commits ? "" : link.losesResponses;
            start(engine, link.client().patience(Duration.ofSeconds(15)));
            beginAndInsert(id);
            Engine.insert(handle, -id);
            decree.current().add("payments", Map.of("order", id, "card", "approved"));
            assertThatThrownBy(manager::commit).isInstanceOf(SystemException.class);
            assertThat(handle.isValid(1)).isFalse();
            assertThatThrownBy(() -> handle.setAutoCommit(true)).hasMessageContaining("left to recovery");
            handle.close();
            connection.close();
            engine.awaitNothingPrepared(name);
            assertThat(engine.has(id)).isEqualTo(commits);
            link.paths.clear(); // The next complete scan closes the connection.
            Cluster.eventually(() -> assertThat(link.paths).filteredOn(path -> path.endsWith(":recover")).hasSizeGreaterThan(1));
            engine.insertAlone(commits ? id + 1 : id);
            assertThat(engine.has(-id)).isEqualTo(commits);
            decree.close();
        }
    }

    /** Only H2 is registered with "missing: committed", so an unacknowledged commit at MariaDB is damage. */
    @Test
    void anotherInstanceRecoversFromACrashAtEachStep() throws Exception {
        name = Cluster.registerUnmarked("database");
        Engine embedded = Engine.open("H2");
        String h2 = Cluster.register("h2", Map.of("missing", "committed"));
        var command = new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-cp", System.getProperty("java.class.path"), CrashingInstance.class.getName(), name, h2, Long.toString(id), embedded.url());
        Process crashed = command.redirectErrorStream(true).start();
        List<String> output = crashed.inputReader().lines().toList();
        assertThat(crashed.waitFor()).as(String.join("\n", output)).isZero();

        start(Engine.MARIADB, Cluster.client());
        embedded.declare(decree, h2);
        Engine.MARIADB.awaitNothingPrepared(name);
        embedded.awaitNothingPrepared(h2);
        assertThat(output).filteredOn(line -> line.startsWith("stopped ")).hasSize(CrashingInstance.STEPS).allSatisfy(line -> {
            int step = Integer.parseInt(line.split(" ")[1]);
            long row = id + step;
            boolean decided = step >= CrashingInstance.STEPS / 2;
            assertThat(List.of(Engine.POSTGRES.has(row), Engine.MARIADB.has(row), embedded.has(row), embedded.has(-row))).containsOnly(decided);
            if (decided) {
                Cluster.awaitReceipts(line.split(" ")[2], step == CrashingInstance.STEPS - 1 ? "DONE DONE HEURISTIC_HAZARD" : "DONE DONE DONE");
            } else {
                Engine.MARIADB.insertAlone(row);
                embedded.insertAlone(row);
            }
        });
    }
}

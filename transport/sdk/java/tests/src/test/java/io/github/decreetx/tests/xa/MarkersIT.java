package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.Decree;
import io.github.decreetx.RefusedException;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.XaParticipant.Kind;
import jakarta.transaction.RollbackException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Checks that marker rows show how a branch has ended whose commit was not acknowledged. jms_cluster_test.go covers MariaDB. */
class MarkersIT {
    private static final AtomicLong LAST_ID = new AtomicLong(1_000_000);
    private static final Work READ_ONLY = connection -> connection.createStatement().execute("SELECT count(*) FROM item");

    /** What the database does instead of each of the next commits, whose responses are lost: "commit", "rollback" or "fail". */
    private final Queue<String> faults = new ConcurrentLinkedQueue<>();
    private final FaultyResource broker = new FaultyResource();
    private final String brokerName = Cluster.register("broker", Map.of());
    private final List<XAConnection> connections = new ArrayList<>();
    /** The numbers of connections that the guarded source has opened and closed. */
    private final AtomicLong opened = new AtomicLong();
    private final AtomicLong closed = new AtomicLong();
    private Engine engine;
    private String name;
    private Decree decree;
    private XADataSource guarded;

    private interface Work {
        void run(Connection connection) throws Exception;
    }

    private void start(String product, Map<String, String> config) throws Exception {
        engine = Engine.open(product);
        name = Cluster.register("marked", config);
        restart();
    }

    private void restart() throws Exception {
        if (decree != null) {
            decree.close();
        }
        XADataSource source = engine.source();
        decree = Cluster.client().build();
        guarded = decree.xaParticipant(name, Kind.DATABASE, XaParticipant.Connector.of(source)).guard(faulty(XADataSource.class, source));
        broker.declare(decree, brokerName, Kind.MESSAGES);
    }

    private <T> T faulty(Class<T> type, Object target) {
        return type.cast(Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {type}, (proxy, method, args) -> {
            String fault = method.getName().equals("commit") && !(boolean) args[1] ? faults.poll() : null;
            if (fault != null) {
                if (fault.equals("commit")) {
                    ((XAResource) target).commit((Xid) args[0], false);
                } else if (fault.equals("rollback")) {
                    ((XAResource) target).rollback((Xid) args[0]);
                }
                throw new XAException(XAException.XAER_RMFAIL);
            }
            try {
                Object result = method.invoke(target, args);
                opened.addAndGet(method.getName().equals("getXAConnection") ? 1 : 0);
                closed.addAndGet(method.getName().equals("close") ? 1 : 0);
                return method.getName().startsWith("getXA") ? faulty(method.getReturnType(), result) : result;
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        }));
    }

    @AfterEach
    void close() throws SQLException {
        if (decree != null) {
            decree.close();
        }
        for (XAConnection connection : connections) {
            connection.close();
        }
    }

    /** Commits a transaction with one new connection for each piece of work, and returns its txid. */
    private String commit(Work... parts) throws Exception {
        decree.transactionManager().begin();
        for (Work part : parts) {
            XAConnection connection = guarded.getXAConnection();
            connections.add(connection);
            Connection handle = connection.getConnection();
            handle.setReadOnly(part == READ_ONLY);
            decree.transactionManager().getTransaction().enlistResource(connection.getXAResource());
            part.run(handle);
        }
        decree.transactionManager().getTransaction().enlistResource(broker);
        decree.transactionManager().commit();
        return broker.txid();
    }

    private static void insert(Connection connection) throws SQLException {
        Engine.insert(connection, LAST_ID.incrementAndGet());
    }

    private long count(String rows) throws SQLException {
        try (Connection connection = engine.connect(); ResultSet result = connection.createStatement().executeQuery("SELECT count(*) FROM " + rows)) {
            result.next();
            return result.getLong(1);
        }
    }

    private void execute(String sql) throws SQLException {
        try (Connection connection = engine.connect()) {
            connection.createStatement().execute(sql);
        }
    }

    @ParameterizedTest
    @CsvSource({"H2, damage, commit, DONE DONE", "PostgreSQL, committed, commit commit, DONE DONE", "H2, committed, rollback, HEURISTIC_HAZARD",
        "PostgreSQL, committed, rollback, HEURISTIC_HAZARD", "PostgreSQL, committed, commit rollback, HEURISTIC_HAZARD"})
    void rowsDecideWhateverTheRegistrationSays(String product, String missing, String endings, String receipts) throws Exception {
        start(product, Map.of("markers", "create", "missing", missing));
        faults.addAll(List.of(endings.split(" ")));
        String txid = commit(faults.stream().map(ending -> (Work) MarkersIT::insert).toArray(Work[]::new));
        Cluster.awaitReceipts(txid, receipts);
        assertThat(Cluster.send("GET", "/v1/transactions/" + txid, "").body()).doesNotContainPattern("\"unconfirmed\":\\s*true");
    }

    @Test
    void defaultTableIsCreatedOnlyOnceTheApplicationHasStarted() throws Exception {
        start("H2", Map.of());
        Cluster.eventually(() -> assertThat(opened).hasValueGreaterThan(0)); // The cleanup has run, and a migration could still follow.
        Cluster.eventually(() -> assertThat(closed).hasValue(opened.get()));
        assertThat(count("information_schema.tables WHERE table_name = 'DECREE_XA_BRANCH'")).isZero();
        decree.check();
        assertThat(count("decree_xa_branch")).isZero();
        faults.add("commit");
        Cluster.awaitReceipts(commit(MarkersIT::insert), "DONE DONE");

        execute("DROP TABLE decree_xa_branch"); // A test suite resets its schema.
        Cluster.eventually(() -> assertThatCode(() -> commit(MarkersIT::insert)).doesNotThrowAnyException());
        assertThat(count("decree_xa_branch")).isOne();
    }

    @ParameterizedTest
    @ValueSource(strings = {"damage", "committed"})
    void registrationWithMissingUsesOnlyAnExistingTable(String missing) throws Exception {
        start("H2", Map.of("missing", missing));
        decree.check();
        commit(MarkersIT::insert);
        assertThat(count("information_schema.tables WHERE table_name = 'DECREE_XA_BRANCH'")).isZero();
        execute("CREATE TABLE decree_xa_branch (owner_id CHAR(16) NOT NULL, began NUMERIC(15) NOT NULL, txid CHAR(36) NOT NULL,"
                + " part INTEGER NOT NULL, parts INTEGER NOT NULL, PRIMARY KEY (owner_id, began, txid, part))");
        Cluster.eventually(() -> assertThat(count("decree_xa_branch WHERE txid = '" + commit(MarkersIT::insert) + "'")).isOne());
    }

    @Test
    void tableThatCannotBeUsedIsRefusedUntilTheRiskIsAccepted() throws Exception {
        start("H2", Map.of("markers", "create"));
        commit(MarkersIT::insert);
        execute("ALTER TABLE decree_xa_branch DROP COLUMN parts");
        restart();
        assertThatThrownBy(decree::check).isInstanceOf(RefusedException.class).hasMessageContainingAll("CREATE TABLE", "missing: damage");
        assertThatThrownBy(() -> commit(MarkersIT::insert)).isInstanceOf(RollbackException.class).hasMessageContaining("missing: damage");

        name = Cluster.registerUnmarked("marked");
        restart();
        decree.check();
        commit(MarkersIT::insert);
        assertThat(List.of(count("item"), count("decree_xa_branch"))).containsExactly(2L, 1L);
    }

    @Test
    void databaseThatIsDownDoesNotStopTheStart() throws Exception {
        engine = new Engine("jdbc:h2:" + System.getenv("H2_DIR") + "/absent;IFEXISTS=TRUE");
        name = Cluster.register("marked", Map.of("markers", "create"));
        restart();
        decree.check();
    }

    @Test
    void connectionWithoutAGuardIsRefused() throws Exception {
        start("H2", Map.of("markers", "create"));
        var unguarded = new FaultyResource();
        unguarded.declare(decree, Cluster.register("unguarded", Map.of("markers", "create")), Kind.DATABASE);
        assertThatThrownBy(() -> commit(connection -> decree.transactionManager().getTransaction().enlistResource(unguarded)))
                .isInstanceOf(RollbackException.class).hasMessageContainingAll("XaParticipant.guard", "missing: damage");
    }

    @ParameterizedTest
    @ValueSource(strings = {"PostgreSQL", "MariaDB"})
    void delistedConnectionWritesItsRow(String product) throws Exception {
        start(product, Map.of("markers", "create"));
        String txid = commit(connection -> {
            insert(connection);
            decree.transactionManager().getTransaction().delistResource(connections.get(0).getXAResource(), XAResource.TMSUCCESS);
        });
        assertThat(count("decree_xa_branch WHERE txid = '" + txid + "'")).isOne();
    }

    @Test
    void failedInsertRollsBack() throws Exception {
        start("H2", Map.of("markers", "create"));
        commit(MarkersIT::insert);
        execute("ALTER TABLE decree_xa_branch ADD CHECK (part < 2)");
        assertThatThrownBy(() -> commit(MarkersIT::insert, MarkersIT::insert))
                .isInstanceOf(RollbackException.class).hasMessageContaining("marker row");
        assertThat(count("item")).isOne();
    }

    @Test
    void rowOfAReadOnlyConnectionIsWrittenByAnotherInAnySchema() throws Exception {
        start("PostgreSQL", Map.of("markers", "create"));
        faults.add("commit");
        String txid = commit(READ_ONLY, connection -> {
            insert(connection);
            connection.createStatement().execute("SET LOCAL search_path = ''");
        }, connection -> connection.createStatement().execute("SET TRANSACTION READ ONLY"));
        Cluster.awaitReceipts(txid, "DONE DONE");
        assertThat(count("decree_xa_branch WHERE txid = '" + txid + "'")).isEqualTo(3);
    }

    /** A prepared branch without a row would be damage if its instance were killed. */
    @ParameterizedTest
    @CsvSource({"PostgreSQL, ''", "PostgreSQL, &autosave=always", "MariaDB, ''"})
    void readOnlyTransactionCommitsWithoutPreparing(String product, String options) throws Exception {
        engine = new Engine(Engine.open(product).url() + options);
        name = Cluster.register("marked", Map.of("markers", "create"));
        restart();
        XAConnection connection = guarded.getXAConnection();
        connections.add(connection);
        Statement statement = connection.getConnection().createStatement();
        statement.execute(product.equals("MariaDB") ? "SET SESSION TRANSACTION READ ONLY" : "SET default_transaction_read_only = on");
        faults.add("rollback");
        decree.transactionManager().begin();
        decree.transactionManager().getTransaction().enlistResource(connection.getXAResource());
        statement.execute("SELECT count(*) FROM item");
        decree.transactionManager().getTransaction().enlistResource(broker);
        decree.transactionManager().commit();
        assertThat(faults).hasSize(1);
        assertThat(broker.calls).contains("commit");
    }

    @Test
    void transactionThatBecomesReadOnlyAfterAWriteStillPrepares() throws Exception {
        start("PostgreSQL", Map.of("markers", "create"));
        long id = LAST_ID.incrementAndGet();
        broker.failOnce("prepare", "XA_RBROLLBACK");
        Work work = connection -> {
            Engine.insert(connection, id);
            connection.createStatement().execute("SET TRANSACTION READ ONLY");
        };
        assertThatThrownBy(() -> commit(work)).isInstanceOf(RollbackException.class);
        assertThat(engine.has(id)).isFalse();
        commit(work);
        assertThat(engine.has(id)).isTrue();
    }

    @Test
    void localRoleNeedsNoPrivilegeAndStillAppliesToDeferredTriggers() throws Exception {
        start("PostgreSQL", Map.of("markers", "create"));
        execute("CREATE TABLE visit (id int); GRANT INSERT ON visit TO tenant;"
                + "CREATE FUNCTION check_role() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN ASSERT current_user = ''tenant''; RETURN NULL; END';"
                + "CREATE CONSTRAINT TRIGGER late AFTER INSERT ON visit INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION check_role()");
        int visits = 0;
        for (String scope : List.of("LOCAL", "SESSION")) {
            for (String fault : scope.equals("LOCAL") ? List.of("", "fail") : List.of("")) { // Recovery finishes the branch after a failure.
                faults.addAll(fault.isEmpty() ? List.of() : List.of(fault));
                List<Connection> used = new ArrayList<>();
                String txid = commit(connection -> {
                    used.add(connection);
                    connection.createStatement().execute("SET " + scope + " ROLE tenant; INSERT INTO visit VALUES (1)");
                });
                if (fault.isEmpty()) {
                    ResultSet role = used.get(0).createStatement().executeQuery("SELECT current_user");
                    assertThat(role.next() ? role.getString(1) : null).isEqualTo(scope.equals("LOCAL") ? "app" : "tenant");
                    assertThat(count("visit")).isEqualTo(visits + 1);
                }
                Cluster.awaitReceipts(txid, "DONE DONE");
                assertThat(count("visit")).isEqualTo(++visits);
            }
        }
    }

    @Test
    void onlyThisParticipantsExpiredRowsAreDeleted() throws Exception {
        start("H2", Map.of("markers", "create"));
        commit(MarkersIT::insert);
        String old = "00000000-0001-7000-8000-";
        execute("INSERT INTO decree_xa_branch SELECT owner_id, 1, '" + old + "' || LPAD(x, 12, '0'), 1, 1"
                + " FROM decree_xa_branch, SYSTEM_RANGE(1, 1200)");
        execute("INSERT INTO decree_xa_branch VALUES ('another', 1, '" + old + "000000000001', 1, 1)");
        Cluster.eventually(() -> assertThat(count("decree_xa_branch")).isEqualTo(2));
        assertThat(count("decree_xa_branch WHERE began > 1")).isOne();
    }
}

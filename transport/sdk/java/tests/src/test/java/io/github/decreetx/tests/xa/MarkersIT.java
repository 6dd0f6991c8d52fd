package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.XaParticipant.Kind;
import jakarta.transaction.RollbackException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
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
import org.postgresql.xa.PGXADataSource;

/** Checks that marker rows show how a branch has ended whose commit was not acknowledged. jms_cluster_test.go covers MariaDB. */
class MarkersIT {
    private static final AtomicLong LAST_ID = new AtomicLong(1_000_000);
    private static final Work READ_ONLY = connection -> connection.createStatement().execute("SELECT count(*) FROM item");

    /** What the database does instead of each of the next commits, whose responses are lost: "commit" or "rollback". */
    private final Queue<String> faults = new ConcurrentLinkedQueue<>();
    private final FaultyResource broker = new FaultyResource();
    private final String brokerName = Cluster.register("broker", Map.of());
    private final List<XAConnection> connections = new ArrayList<>();
    private Engine engine;
    private String name;
    private Decree decree;
    private XADataSource guarded;

    private interface Work {
        void run(Connection connection) throws SQLException;
    }

    private void start(String product, Map<String, String> config) throws Exception {
        engine = product.equals("PostgreSQL") ? Engine.POSTGRES : Engine.open(product);
        name = Cluster.register("marked", config);
        restart();
    }

    private void restart() throws Exception {
        if (decree != null) {
            decree.close();
        }
        var postgres = new PGXADataSource();
        postgres.setUrl(Engine.POSTGRES.url());
        XADataSource source = engine == Engine.POSTGRES ? postgres : engine.source();
        decree = Cluster.client().build();
        guarded = decree.xaParticipant(name, Kind.DATABASE, XaParticipant.Connector.of(source)).guard(faulty(XADataSource.class, source));
        broker.declare(decree, brokerName, Kind.MESSAGES);
    }

    private <T> T faulty(Class<T> type, Object target) {
        return type.cast(Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {type}, (proxy, method, args) -> {
            String fault = method.getName().equals("commit") ? faults.poll() : null;
            if (fault != null) {
                if (fault.equals("commit")) {
                    ((XAResource) target).commit((Xid) args[0], false);
                } else {
                    ((XAResource) target).rollback((Xid) args[0]);
                }
                throw new XAException(XAException.XAER_RMFAIL);
            }
            try {
                Object result = method.invoke(target, args);
                return method.getName().startsWith("getXA") ? faulty(method.getReturnType(), result) : result;
            } catch (InvocationTargetException e) {
                throw e.getCause();
            }
        }));
    }

    @AfterEach
    void close() throws SQLException {
        decree.close();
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
    void tableIsCreatedOnlyOnRequestAndIsUsedOnceItExists() throws Exception {
        start("H2", Map.of());
        commit(MarkersIT::insert);
        assertThat(count("information_schema.tables WHERE table_name = 'DECREE_XA_BRANCH'")).isZero();
        execute("CREATE TABLE decree_xa_branch (owner_id CHAR(16) NOT NULL, began NUMERIC(15) NOT NULL, txid CHAR(36) NOT NULL,"
                + " part INTEGER NOT NULL, parts INTEGER NOT NULL, PRIMARY KEY (owner_id, began, txid, part))");
        Cluster.eventually(() -> assertThat(count("decree_xa_branch WHERE txid = '" + commit(MarkersIT::insert) + "'")).isOne());
    }

    @Test
    void tableThatCannotBeUsedDoesNotStopTransactions() throws Exception {
        start("H2", Map.of("markers", "create"));
        commit(MarkersIT::insert);
        execute("ALTER TABLE decree_xa_branch DROP COLUMN parts");
        restart();
        commit(MarkersIT::insert);
        assertThat(List.of(count("item"), count("decree_xa_branch"))).containsExactly(2L, 1L);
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
    void connectionMayBeReadOnlyOrInAnotherSchema() throws Exception {
        start("PostgreSQL", Map.of("markers", "create"));
        String txid = commit(READ_ONLY, connection -> {
            insert(connection);
            connection.setSchema("information_schema");
        });
        assertThat(count("decree_xa_branch WHERE txid = '" + txid + "'")).isOne();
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

package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayDeque;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import javax.sql.XAConnection;
import javax.sql.XADataSource;

/**
 * The marker rows of one XA database. XA keeps no proof of a commit, so each branch inserts a row just before it prepares. The row is
 * visible exactly if the branch has committed (R9). A registration with the setting "missing" can do without the table, and with any
 * other, the library creates it or refuses. It is safe for concurrent use.
 *
 * <p>Everything but that insert runs on a short connection of its own, because a failed statement would end a PostgreSQL transaction.
 * The table is never created in the background, because a migration tool that is still starting may need an empty schema, or create it itself.
 */
final class XaMarkers {
    /** Tells decree that a branch has written marker rows, or that recovery has read them. */
    static final String LOCATION = "marker";

    private static final String TABLE = "decree_xa_branch";
    /** Rows outlive the process, so this format must not change. A branch has one row for each of its parts, which are its connections. */
    private static final String DEFINITION = " (owner_id CHAR(16) NOT NULL, began NUMERIC(15) NOT NULL, txid CHAR(36) NOT NULL,"
            + " part INTEGER NOT NULL, parts INTEGER NOT NULL, PRIMARY KEY (owner_id, began, txid, part))";
    private static final String COLUMNS = "owner_id, began, txid, part, parts";
    private static final String BRANCH = " WHERE owner_id = ? AND began = ? AND txid = ?";
    private static final String INSERT = "INSERT INTO %s (" + COLUMNS + ") VALUES (?, ?, ?, ?, ?)";
    /**
     * In one round trip, this inserts with the session's default role, and then restores the application's role for its deferred triggers.
     * The savepoint keeps a read-only transaction alive.
     */
    private static final String POSTGRES_INSERT = "SAVEPOINT decree_marker; "
            + "SELECT set_config('decree.role', current_setting('role'), true), set_config('role', NULL, true); "
            + INSERT + " RETURNING set_config('role', current_setting('decree.role'), true)";
    private static final String READ_ONLY_TRANSACTION = "25006";
    private static final String FAILED_TRANSACTION = "25P02";
    private static final int STATEMENT_SECONDS = 10;
    private static final int DELETE_BATCH = 500;
    private static final long CLEANUP_NANOS = TimeUnit.SECONDS.toNanos(30);

    /** Its list of tables is read whenever the table of marker rows is looked for. */
    final XaEngines engines;

    private final String name;
    private final XaClient client;
    private final Executor executor;
    private volatile XADataSource source;
    /** The qualified name of the table, or null unless the latest check could use it. */
    private volatile String table;
    /** Whether the next branch must look for the table itself, because none has yet, or an insert has failed since. */
    private volatile boolean stale = true;
    /** Guarded by the monitor. Only one cleanup runs at a time, and it owns the field below. */
    private CompletableFuture<Void> cleanup = CompletableFuture.completedFuture(null);
    private long due = System.nanoTime();

    private interface Work<T> {
        T run(Connection connection) throws SQLException;
    }

    XaMarkers(String name, XaClient client, Executor executor) {
        this.name = name;
        this.client = client;
        this.executor = executor;
        engines = new XaEngines(name, client);
    }

    /** The first source gives the connections on which the table is found, read and cleaned. */
    synchronized void use(XADataSource candidate) {
        source = source == null ? candidate : source;
    }

    /** Looks for the table and deletes old rows in the background, if that is due. */
    synchronized void maintain() {
        XaClient.Recovery recovery = client.recovery();
        if (source != null && recovery.cluster() != null && cleanup.isDone() && System.nanoTime() - due >= 0) {
            cleanup = CompletableFuture.runAsync(() -> clean(recovery), executor);
        }
    }

    /** Creates a required table. It throws RefusedException if it has reached the database and cannot use that table. */
    void check() {
        boolean required = client.recovery().requiresMarkers();
        try {
            if (source != null && (stale || required && table == null)) {
                connected(connection -> find(connection, required));
                stale = false;
            }
        } catch (SQLException e) {
            XaErrors.LOG.log(Level.DEBUG, "The next branch will look for the table of marker rows again", e);
        }
    }

    /** Inserts a row for each part of a branch, and returns whether there are any. It must run before the parts end their work. */
    boolean write(List<XaBranch> parts, String cluster, String txid) throws SQLException {
        check();
        String known = table;
        for (XaBranch part : parts) {
            if (known == null || !part.continueOnHandle()) { // The rows must prove the whole branch.
                if (!client.recovery().requiresMarkers()) {
                    return false;
                } else if (known == null && source != null) {
                    throw new SQLException("cannot open a connection to look for the table " + TABLE, "08001");
                }
                throw refusal("", "Get its connections from XaParticipant.guard, and keep them open until the commit.");
            }
        }
        int rows = 0;
        for (Queue<XaBranch> writers = new ArrayDeque<>(parts); rows < parts.size() && !writers.isEmpty();) {
            XaBranch writer = writers.remove();
            if (insert(writer, known, cluster, txid, rows + 1, parts.size())) {
                rows++;
                writers.add(writer); // It may also have to write the row of a read-only part.
            }
        }
        return rows > 0;
    }

    /** Returns false if the part cannot write because it is read-only, or will fail to prepare. */
    private boolean insert(XaBranch part, String known, String cluster, String txid, int number, int parts) throws SQLException {
        Connection connection = part.xid.connection.guardedHandle;
        boolean postgres = part.xid.connection.resource.postgres != null;
        try (PreparedStatement insert = connection.prepareStatement((postgres ? POSTGRES_INSERT : INSERT).replace("%s", known))) {
            if (!postgres || !connection.isReadOnly()) { // PostgreSQL would log the error.
                bind(insert, cluster, txid).setInt(4, number);
                insert.setInt(5, parts);
                insert.execute();
                return true;
            }
        } catch (SQLException e) {
            if (!READ_ONLY_TRANSACTION.equals(e.getSQLState())) {
                if (FAILED_TRANSACTION.equals(e.getSQLState()) || connection.isReadOnly()) {
                    return false;
                }
                stale = true;
                throw e;
            }
            if (postgres) { // With the driver's setting autosave, the savepoint is already gone.
                XaErrors.quietly(() -> ask(connection, "ROLLBACK TO decree_marker"));
            }
        }
        // Only on PostgreSQL can a transaction become read-only after it has written.
        part.readOnly = !postgres || ask(connection, "SELECT txid_current_if_assigned() IS NULL");
        return false;
    }

    /** Runs a statement, and returns whether its result is true. */
    static boolean ask(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            ResultSet result = statement.execute(sql) ? statement.getResultSet() : null;
            return result != null && result.next() && Boolean.TRUE.equals(result.getObject(1));
        }
    }

    /** Returns what the rows prove about a branch of which no part is prepared, or null if they cannot be read. */
    XaEnding.Outcome read(String cluster, String txid) {
        try {
            return source == null ? null : connected(connection -> {
                String known = table != null ? table : find(connection, false); // Another instance may have created it.
                if (known == null) {
                    return null;
                }
                try (PreparedStatement query = prepare(connection, "SELECT COUNT(*), MAX(parts) FROM " + known + BRANCH)) {
                    ResultSet rows = bind(query, cluster, txid).executeQuery();
                    rows.next();
                    int found = rows.getInt(1);
                    return found == 0 ? XaEnding.Outcome.MISSING : found == rows.getInt(2) ? XaEnding.Outcome.COMMITTED : XaEnding.Outcome.UNKNOWN;
                }
            });
        } catch (SQLException | RuntimeException e) {
            XaErrors.LOG.log(Level.WARNING, "Cannot read the marker rows of the XA database \"" + name + "\": " + e);
            return null;
        }
    }

    private void clean(XaClient.Recovery recovery) {
        try {
            connected(connection -> find(connection, false) == null || recovery.horizonMillis() == 0 ? null : deleteOldRows(connection, recovery));
        } catch (SQLException | RuntimeException e) {
            XaErrors.LOG.log(client.isClosed() ? Level.DEBUG : Level.WARNING, "Cannot delete old marker rows at \"" + name + "\": " + e);
        }
        due = System.nanoTime() + CLEANUP_NANOS;
    }

    /** Sets and returns the table's qualified name, or null unless its user can use it. The application may change a connection's schema. */
    private String find(Connection connection, boolean required) throws SQLException {
        String schema = connection.getSchema() != null ? connection.getSchema() : connection.getCatalog();
        String quote = connection.getMetaData().getIdentifierQuoteString().strip();
        String qualified = schema == null ? TABLE : quote + schema.replace(quote, quote + quote) + quote + "." + TABLE;
        String usable = null;
        try (Statement statement = connection.createStatement()) {
            statement.setQueryTimeout(STATEMENT_SECONDS);
            XaErrors.quietly(() -> engines.read(statement)); // After a failure, the earlier list stays, or a branch reads the first one.
            boolean exists = exists(connection, schema);
            if (!exists && required) {
                create(statement, qualified, schema);
            }
            if (exists || required) {
                statement.execute("INSERT INTO " + qualified + " (" + COLUMNS + ") SELECT " + COLUMNS + " FROM " + qualified + " WHERE 1 = 0");
                usable = qualified;
            }
        } catch (SQLException e) {
            if (required) {
                throw refusal(" (" + e.getMessage() + ")",
                        "Run \"CREATE TABLE " + qualified + DEFINITION + "\" unless it exists, and grant SELECT, INSERT and DELETE on it.");
            }
        } finally {
            table = usable;
        }
        return usable;
    }

    private RefusedException refusal(String cause, String fix) {
        return new RefusedException("the XA database \"" + name + "\" cannot write marker rows" + cause
                + ", so its commits would be reported as damage if an instance is killed. " + fix
                + " To accept that risk instead, register it as \"" + name + ": {driver: xa, missing: damage}\".");
    }

    private static void create(Statement statement, String qualified, String schema) throws SQLException {
        try {
            statement.execute("CREATE TABLE " + qualified + DEFINITION);
        } catch (SQLException e) {
            if (!exists(statement.getConnection(), schema)) { // Otherwise another instance was faster.
                throw e;
            }
        }
    }

    /** A query of the table itself would put an error into the log of each database that has none. */
    private static boolean exists(Connection connection, String schema) throws SQLException {
        DatabaseMetaData database = connection.getMetaData();
        String stored = database.storesUpperCaseIdentifiers() ? TABLE.toUpperCase(Locale.ROOT) : TABLE;
        try (ResultSet tables = database.getTables(connection.getCatalog(), connection.getSchema(), stored, null)) {
            while (tables.next()) { // The arguments are patterns.
                String found = tables.getString("TABLE_SCHEM") != null ? tables.getString("TABLE_SCHEM") : tables.getString("TABLE_CAT");
                if (TABLE.equalsIgnoreCase(tables.getString("TABLE_NAME")) && (found == null || found.equals(schema))) {
                    return true;
                }
            }
            return false;
        }
    }

    /** A DELETE of a range could wait for the row of a prepared branch that follows it, so this one names each row. */
    private Void deleteOldRows(Connection connection, XaClient.Recovery recovery) throws SQLException {
        connection.setAutoCommit(false);
        try (PreparedStatement query = prepare(connection, "SELECT txid FROM " + table + " WHERE owner_id = ? AND began < ? ORDER BY began");
                PreparedStatement delete = prepare(connection, "DELETE FROM " + table + BRANCH)) {
            query.setString(1, owner(recovery.cluster()));
            query.setLong(2, recovery.horizonMillis());
            query.setMaxRows(DELETE_BATCH);
            int found = DELETE_BATCH;
            while (found == DELETE_BATCH && !client.isClosed()) {
                found = 0;
                try (ResultSet rows = query.executeQuery()) {
                    for (; rows.next(); found++) {
                        bind(delete, recovery.cluster(), rows.getString(1)).addBatch();
                    }
                }
                if (found > 0) {
                    delete.executeBatch();
                }
                connection.commit();
            }
            return null;
        } finally {
            XaErrors.quietly(connection::rollback);
        }
    }

    private <T> T connected(Work<T> work) throws SQLException {
        XAConnection own = source.getXAConnection();
        try {
            Connection connection = own.getConnection();
            connection.setAutoCommit(true);
            if (connection.getTransactionIsolation() == Connection.TRANSACTION_READ_UNCOMMITTED) {
                connection.setTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
            }
            return work.run(connection);
        } finally {
            XaErrors.quietly(own::close);
        }
    }

    private static PreparedStatement prepare(Connection connection, String sql) throws SQLException {
        PreparedStatement statement = connection.prepareStatement(sql);
        statement.setQueryTimeout(STATEMENT_SECONDS);
        return statement;
    }

    private PreparedStatement bind(PreparedStatement statement, String cluster, String txid) throws SQLException {
        statement.setString(1, owner(cluster));
        statement.setLong(2, BranchSql.millis(txid));
        statement.setString(3, txid);
        return statement;
    }

    /** Several clusters and participants can share the table, and each has its own horizon. */
    private String owner(String cluster) {
        return HexFormat.of().toHexDigits(BranchSql.hash(cluster + " " + name));
    }
}

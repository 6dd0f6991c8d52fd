package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HexFormat;
import java.util.Locale;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import javax.sql.XAConnection;
import javax.sql.XADataSource;

/**
 * The marker rows of one XA database. XA keeps no proof of a commit, so each branch inserts a row just before it prepares, if the database
 * has the table. The row is visible exactly if the branch has committed (R9). It is safe for concurrent use.
 *
 * <p>Everything but that insert runs on a short connection of its own, because a failed statement would end a PostgreSQL transaction.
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
    private static final int STATEMENT_SECONDS = 10;
    private static final int DELETE_BATCH = 500;
    private static final long CLEANUP_NANOS = TimeUnit.SECONDS.toNanos(30);
    /** A migration can create the table just after the start, so a missing one is looked for often at first, and then rarely. */
    private static final long MIN_PAUSE_NANOS = TimeUnit.SECONDS.toNanos(1);
    private static final long MAX_PAUSE_NANOS = TimeUnit.MINUTES.toNanos(10);

    private final String name;
    private final XaClient client;
    private final Executor executor;
    private final long patienceMs;
    /** Completes when the first search for the table has ended or has taken too long. */
    private final CompletableFuture<Void> searched = new CompletableFuture<>();
    private volatile XADataSource source;
    /** The qualified name of the table, or null unless the latest check could use it. */
    private volatile String table;
    private volatile long due = System.nanoTime();
    /** Guarded by the monitor. Only one check runs at a time, and it owns the fields below. */
    private CompletableFuture<Void> check = CompletableFuture.completedFuture(null);
    private long pause = MIN_PAUSE_NANOS;
    private boolean creates;
    private String warning;

    private interface Work<T> {
        T run(Connection connection) throws SQLException;
    }

    XaMarkers(String name, XaClient client, Executor executor, long patienceMs) {
        this.patienceMs = patienceMs;
        this.name = name;
        this.client = client;
        this.executor = executor;
    }

    /** Returns whether the connections of a source write marker rows. Only the first source does, because others may lack the privileges. */
    synchronized boolean use(XADataSource candidate) {
        if (source == null) {
            source = candidate;
        }
        return source == candidate;
    }

    /** Looks for the table and deletes old rows in the background, if that is due. It returns false if there can be no marker rows yet. */
    synchronized boolean maintain() {
        XaClient.Recovery recovery = client.recovery();
        if (source == null || recovery.cluster() == null) {
            return false;
        }
        if (check.isDone() && (System.nanoTime() - due >= 0 || creates != recovery.createMarkers())) {
            searched.completeOnTimeout(null, patienceMs, TimeUnit.MILLISECONDS);
            check = CompletableFuture.runAsync(() -> check(recovery), executor);
        }
        return true;
    }

    void checkSoon() {
        due = System.nanoTime();
    }

    /** Returns the table for {@link #write}, or null if branches cannot write marker rows. */
    String table() {
        if (!searched.isDone() && maintain()) {
            searched.join();
        }
        return table;
    }

    /** Inserts the row of one part. It must run inside the branch. */
    void write(Connection connection, String table, String cluster, String txid, int part, int parts) throws SQLException {
        try (PreparedStatement insert = connection.prepareStatement("INSERT INTO " + table + " (" + COLUMNS + ") VALUES (?, ?, ?, ?, ?)")) {
            bind(insert, cluster, txid);
            insert.setInt(4, part);
            insert.setInt(5, parts);
            insert.executeUpdate();
        } catch (SQLException e) {
            checkSoon();
            throw e;
        }
    }

    /** Returns what the rows prove about a branch of which no part is prepared, or null if they cannot be read. */
    XaEnding.Outcome read(String cluster, String txid) {
        String known = table();
        if (known == null) {
            checkSoon(); // Another instance may have found the table.
            return null;
        }
        try {
            return connected(connection -> {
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

    private void check(XaClient.Recovery recovery) {
        creates = recovery.createMarkers();
        try {
            connected(connection -> {
                table = find(connection);
                searched.complete(null);
                return table == null || recovery.horizonMillis() == 0 ? null : deleteOldRows(connection, recovery);
            });
        } catch (SQLException | RuntimeException e) {
            warn("Cannot maintain the marker rows of the XA database \"" + name + "\": " + e);
        }
        searched.complete(null);
        due = System.nanoTime() + (table == null ? pause : CLEANUP_NANOS);
        pause = table == null ? Math.min(2 * pause, MAX_PAUSE_NANOS) : MIN_PAUSE_NANOS;
    }

    /** Returns the table's qualified name if the application's user can use it. The application may change a connection's schema. */
    private String find(Connection connection) throws SQLException {
        String schema = connection.getSchema() != null ? connection.getSchema() : connection.getCatalog();
        String quote = connection.getMetaData().getIdentifierQuoteString().strip();
        String qualified = schema == null ? TABLE : quote + schema.replace(quote, quote + quote) + quote + "." + TABLE;
        String problem = "has no table " + TABLE;
        try (Statement statement = connection.createStatement()) {
            statement.setQueryTimeout(STATEMENT_SECONDS);
            boolean exists = exists(connection, schema);
            if (!exists && creates) {
                create(statement, qualified, schema);
            }
            if (exists || creates) {
                statement.execute("INSERT INTO " + qualified + " (" + COLUMNS + ") SELECT " + COLUMNS + " FROM " + qualified + " WHERE 1 = 0");
                return qualified;
            }
        } catch (SQLException e) {
            problem = "cannot use the table " + TABLE + " (" + e.getMessage() + ")";
        }
        warn("The XA database \"" + name + "\" " + problem + ", so its commits have no proof if an instance is killed. "
                + (creates ? "Create the table" : "Register it with \"markers: create\", or create the table")
                + " and grant SELECT, INSERT and DELETE on it: CREATE TABLE " + TABLE + DEFINITION);
        return null;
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
        String cluster = recovery.cluster();
        connection.setAutoCommit(false);
        try (PreparedStatement query = prepare(connection, "SELECT txid FROM " + table + " WHERE owner_id = ? AND began < ? ORDER BY began");
                PreparedStatement delete = prepare(connection, "DELETE FROM " + table + BRANCH)) {
            query.setString(1, owner(cluster));
            query.setLong(2, recovery.horizonMillis());
            query.setMaxRows(DELETE_BATCH);
            int found = DELETE_BATCH;
            while (found == DELETE_BATCH && !client.isClosed()) {
                found = 0;
                try (ResultSet rows = query.executeQuery()) {
                    for (; rows.next(); found++) {
                        bind(delete, cluster, rows.getString(1)).addBatch();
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

    private void warn(String text) {
        String kind = text.replaceAll("\\d", ""); // Errors can have the number of their connection.
        if (!kind.equals(warning) && !client.isClosed()) {
            XaErrors.LOG.log(Level.WARNING, text);
        }
        warning = kind;
    }
}

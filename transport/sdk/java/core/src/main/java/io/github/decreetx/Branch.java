package io.github.decreetx;

import static io.github.decreetx.XaErrors.quietly;

import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;

/**
 * A transaction's connection to one database. It starts as a local transaction, and can become a branch of a decree transaction
 * at any time before the commit. Only {@link #killOnce} and {@link #use} may be called without the lock of its Attempt.
 */
final class Branch {
    private static final String HAS_WRITTEN = "SELECT (txid_current_if_assigned() IS NOT NULL)::int";

    /** PLAIN is an ordinary JDBC transaction, which only PostgreSQL can still prepare. */
    private enum State { NEW, PLAIN, LOCAL, BEGUN, PREPARING, PREPARED, ENDED }

    interface Action<T> extends DecreeTransactionManager.Work<T, SQLException> {}

    interface Step {
        void run() throws SQLException;

        default Exception errorOrNull() {
            try {
                run();
                return null;
            } catch (SQLException | RuntimeException e) {
                return e;
            }
        }
    }

    volatile ParticipantDataSource source;
    final Connection connection;
    final boolean postgres;
    /** Set if the application has run CLOSE ALL, so that decree's cursor can no longer be closed by name. */
    volatile boolean closedAllCursors;
    /** Null unless writes have committed before the decision, and false if that commit failed without proof of a rollback. */
    volatile Boolean committedSeparately;

    private final Database database;
    private final boolean borrowed;
    private final boolean autoCommit;
    private boolean readOnly;
    private volatile boolean hasStatements;
    private volatile boolean mayHaveWritten;
    /** Held during each call of the application, so that none can overlap with the library's statements or follow them. */
    private final ReentrantLock inUse = new ReentrantLock();
    private volatile Statement running;
    private volatile boolean used;
    private boolean released; // guarded by this
    private volatile State state = State.NEW;
    private BranchSql sql;
    private String xid;
    /** The application may go back to this level after its statements, to restore the connection. */
    private int highestIsolation;
    private boolean mayBePrepared;
    /** Whether the connection's state is unknown, so that it must not return to its pool. */
    private boolean broken;
    private final AtomicBoolean killed = new AtomicBoolean();

    /** Takes a connection from the pool. */
    Branch(ParticipantDataSource source) throws SQLException {
        this(source, null);
    }

    /** Uses a {@link BorrowedConnection} instead of the pool, unless the lender is null. */
    Branch(ParticipantDataSource source, Branch lender) throws SQLException {
        this.source = source;
        borrowed = lender != null;
        connection = borrowed ? BorrowedConnection.of(lender) : source.connect();
        try {
            database = source.database(connection);
            postgres = database.postgres;
            autoCommit = connection.getAutoCommit();
            readOnly = database.isReadOnly(connection);
            // MySQL's driver does not notice XA START. With autocommit on, it would change hosts or reconnect in mid-transaction.
            connection.setAutoCommit(false);
        } catch (SQLException | RuntimeException e) {
            quietly(connection::close);
            throw e;
        }
    }

    /** The function says whether a participant is serializable, and returns null if it is not known to be registered. */
    boolean startsAsReader(Function<String, Boolean> isSerializable) throws SQLException {
        if (!canPrepare() || !readOnly && source.declared) {
            return !canPrepare();
        }
        Boolean serializable = isSerializable.apply(source.name);
        if (serializable == null) {
            return !postgres || source.state.optional || connection.getTransactionIsolation() != Connection.TRANSACTION_SERIALIZABLE;
        }
        return readOnly && !serializable; // decree must validate even the reads of a serializable participant.
    }

    /** Starts an ordinary JDBC transaction. The isolation level is that of a block, or null. */
    void startPlain(String isolation) throws SQLException {
        state = State.PLAIN;
        if (isolation != null) {
            execute(List.of("SET TRANSACTION ISOLATION LEVEL " + isolation.replaceAll("[^A-Za-z]", " ")));
        }
    }

    boolean canPrepare() {
        return !borrowed && (postgres || database.mysql && state != State.PLAIN);
    }

    void checkCanPrepare() {
        if (!canPrepare()) {
            throw new RefusedException("the " + database.product + " database \"" + source.name + "\" cannot commit together with another "
                    + "resource or with a key" + (database.mysql ? ", because it was read-only or not known to decree when the transaction "
                    + "first used it; register a participant with that name"
                    : " through an ordinary pool; use its XADataSource, or set decree.test-mode=true in tests"));
        }
    }

    /** Records that the application creates or runs a statement. */
    void recordStatement() {
        hasStatements = true;
    }

    /** Runs a statement of the application, and records whether a reader has written. */
    Object runStatement(String text, Action<Object> call) throws SQLException {
        if (state != State.PLAIN || postgres) {
            return isOptional() && !SqlText.controlsTransaction(text) ? runInSavepoint(call) : call.run();
        }
        boolean writes = mayHaveWritten || !SqlText.onlyReads(text) || SqlText.locksRows(text);
        mayHaveWritten |= writes && !isOptional(); // A failed batch can leave rows behind.
        Object result = call.run();
        mayHaveWritten = writes;
        return result;
    }

    /** Code with a pool of its own expects autocommit, where an error undoes one statement. PostgreSQL would undo all of them. */
    private Object runInSavepoint(Action<Object> call) throws SQLException {
        execute(List.of("SAVEPOINT decree_statement"));
        try {
            Object result = call.run();
            mayHaveWritten = database.ask(connection, HAS_WRITTEN + ";RELEASE decree_statement").equals("1");
            return result;
        } catch (SQLException e) {
            attempt("ROLLBACK TO decree_statement;RELEASE decree_statement");
            if (mayHaveWritten || !"25001".equals(e.getSQLState()) || e instanceof BatchUpdateException) {
                throw e;
            }
        }
        connection.setAutoCommit(true); // A statement such as CREATE DATABASE cannot run in a transaction.
        try {
            return call.run();
        } finally {
            connection.setAutoCommit(false);
        }
    }

    /** Returns whether this connection is no participant's, and may commit separately. */
    boolean isOptional() {
        return state == State.PLAIN && source.state.optional;
    }

    boolean hasStatements() {
        return hasStatements;
    }

    /** Returns whether an error has ended a transaction whose commit would still succeed, with only the later statements. */
    boolean isLostAfter(SQLException error) {
        return state == State.PLAIN && !postgres && (mayHaveWritten || !isOptional()) && SqlErrors.endsTransaction(error);
    }

    /** Returns whether a reader has changed or locked rows. Only PostgreSQL can be asked; elsewhere its statements decide. */
    boolean hasWritten() throws SQLException {
        inUse.lock();
        try {
            if (postgres) {
                mayHaveWritten = used && database.ask(connection, HAS_WRITTEN).equals("1");
            }
            return mayHaveWritten && !(database.mysql && readOnly && connection.isReadOnly());
        } finally {
            inUse.unlock();
        }
    }

    void endReader() throws SQLException {
        commitReader();
        state = State.ENDED;
        release();
    }

    void commitReader() throws SQLException {
        boolean separate = isOptional() && mayHaveWritten;
        try {
            connection.commit();
            committedSeparately = separate ? Boolean.TRUE : committedSeparately;
        } catch (SQLException e) {
            if (separate && committedSeparately == null && !SqlErrors.provesRollback(e)) {
                committedSeparately = false;
            }
            throw e;
        }
    }

    /** Ends a transaction that is still empty, so that it can start again in another mode. */
    void reset(boolean newReadOnly) throws SQLException {
        rollback();
        connection.setReadOnly(newReadOnly);
        readOnly = newReadOnly;
        state = State.NEW;
    }

    /** MySQL accepts a new level at any time, but applies it only to the next transaction. An empty one therefore starts again. */
    void setIsolation(int level) throws SQLException {
        if (database.mysql) {
            highestIsolation = Math.max(highestIsolation, connection.getTransactionIsolation());
            if (hasStatements && level > highestIsolation) {
                throw ConnectionGuard.refuse(source.manager, "MySQL cannot raise the isolation level of the running transaction in \""
                        + source.name + "\"; set it before the first statement");
            }
        }
        connection.setTransactionIsolation(level);
        State before = state;
        if (database.mysql && !hasStatements && before != State.PLAIN) {
            rollback();
            state = before;
            execute(before == State.LOCAL ? List.of("XA START " + xid) : sql.begin());
        }
    }

    /** Starts a local transaction. MySQL can prepare only a transaction that had its XA ID from the start. */
    void startLocal(String mysqlXid) throws SQLException {
        state = State.LOCAL;
        xid = mysqlXid;
        if (database.mysql) {
            execute(List.of("XA START " + xid));
        }
    }

    /** Runs a call of the application after the check. The statement is the one that a timeout must cancel, or null. */
    <T> T use(Step check, Statement statement, Action<T> call) throws SQLException {
        inUse.lock();
        try {
            running = statement;
            check.run();
            used = true;
            return call.run();
        } finally {
            running = null;
            inUse.unlock();
        }
    }

    /** Makes this a branch of a decree transaction. */
    void begin(BranchSql statements) throws SQLException {
        execute(beginning(statements));
    }

    /** Prepares the branch. If it is still local, statements are its SQL, and PostgreSQL needs no extra round trip to begin it. */
    void prepare(BranchSql statements) throws SQLException {
        List<String> all = new ArrayList<>(statements == null ? List.of() : beginning(statements));
        all.addAll(sql.prepare());
        if (closedAllCursors && statements == null) {
            all.replaceAll(statement -> statement.startsWith("CLOSE ") ? "CLOSE ALL" : statement);
        }
        if (statements != null && sql.prepare().get(0).startsWith("CLOSE ")) {
            // This cursor stops the application's COMMIT between the two lists, where nothing can run now.
            String close = sql.prepare().get(0);
            String declare = "DECLARE" + close.substring("CLOSE".length()) + " ";
            if (all.removeIf(statement -> statement.startsWith(declare))) {
                all.remove(close);
            }
        }
        state = State.PREPARING;
        mayBePrepared = true;
        execute(all);
        state = State.PREPARED;
    }

    private List<String> beginning(BranchSql statements) {
        checkCanPrepare();
        String dialect = postgres ? "postgres" : "mysql";
        if (!dialect.equals(statements.dialect())) {
            throw new RefusedException("the DataSource of \"" + source.name + "\" is a " + dialect
                    + " database, but the participant is not registered with that driver");
        }
        boolean adopts = state == State.LOCAL && !postgres;
        if (adopts && !xid.equals(statements.xid())) {
            throw new AbortedException(null, "unavailable", "it started in the MySQL database \"" + source.name + "\" before this process "
                    + "had reached the decree cluster, so it could not include another participant; run it again", true, null);
        }
        sql = statements;
        state = State.BEGUN;
        return adopts ? sql.adopt() : sql.begin();
    }

    /** Commits a local transaction. It throws UnknownOutcomeException if it may have committed, and SQLException if it has not. */
    void commitLocal() throws SQLException {
        if (database.mysql && state != State.PLAIN) {
            execute(List.of("XA END " + xid));
        }
        inUse.lock();
        try {
            if (!canPrepare()) {
                connection.commit();
            } else if (!postgres) {
                execute(List.of("XA COMMIT " + xid + " ONE PHASE"));
            } else if (used) {
                // After an error that the application has caught, COMMIT alone would roll back and report success.
                try (PreparedStatement commit = database.unfiltered(connection).prepareStatement("SELECT 1;COMMIT")) {
                    commit.execute();
                }
            }
            state = State.ENDED;
        } catch (SQLException e) {
            if (SqlErrors.provesRollback(e)) {
                throw e;
            }
            broken = true;
            throw new UnknownOutcomeException(null, e);
        } finally {
            inUse.unlock();
        }
    }

    /** A pooler in front of PostgreSQL assigns its connection at the first statement of a transaction. */
    boolean mayWaitForPooler() {
        return postgres && sql == null && !used;
    }

    boolean mayBePrepared() {
        return mayBePrepared;
    }

    /** Rolls back unless the branch is prepared. It never fails. */
    void rollback() {
        if (state == State.NEW || state == State.PREPARED || state == State.ENDED) {
            return;
        }
        inUse.lock();
        try {
            if (!database.mysql || state == State.PLAIN) {
                broken |= !quietly(connection::rollback);
            } else if (state == State.LOCAL) {
                attempt("XA END " + xid);
                broken |= !attempt("XA ROLLBACK " + xid);
            } else {
                for (String statement : sql.rollback()) {
                    // Some of these fail in every state, but those that restore the session's settings must succeed.
                    broken |= !attempt(statement) && statement.startsWith("SET ");
                }
                broken |= !attempt("ROLLBACK"); // This fails if the XA transaction is still open.
            }
            state = State.ENDED;
        } finally {
            inUse.unlock();
        }
    }

    /** Rolls back a branch that may be prepared, on another connection. It must follow {@link #release}, and never fails. */
    void discard() {
        if (mayBePrepared) {
            quietly(() -> {
                Branch other = new Branch(source);
                if (quietly(() -> other.connection.setAutoCommit(true))) {
                    sql.discard().forEach(other::attempt);
                }
                other.release();
            });
        }
    }

    /** Returns the connection to its pool, or closes it if it is not known to be clean. It never fails, and can be repeated. */
    void release() {
        synchronized (this) {
            if (released) {
                return;
            }
            released = true;
        }
        inUse.lock();
        try {
            if (broken || killed.get() || !quietly(this::restoreAutoCommit)) {
                quietly(() -> connection.abort(Runnable::run));
                quietly(() -> connection.createStatement().close()); // A pool evicts a connection when it sees such an error.
            }
            quietly(connection::close);
        } finally {
            inUse.unlock();
        }
    }

    private void restoreAutoCommit() throws SQLException {
        boolean ended = state == State.ENDED || state == State.PREPARED;
        if (!(database.mysql && ended) && !connection.getAutoCommit()) {
            connection.rollback(); // Turning autocommit on would commit. PostgreSQL's driver sends nothing if no transaction is open.
        }
        connection.setAutoCommit(autoCommit);
    }

    /** Frees the branch's locks in the background, unless it is prepared. It can be repeated. */
    void killOnce(Executor executor) {
        if (!killed.getAndSet(true)) {
            executor.execute(this::kill);
        }
    }

    private synchronized void kill() {
        if (released) {
            return;
        }
        Statement statement = running;
        if (statement != null) {
            quietly(statement::cancel); // A server does not notice a closed connection while a statement waits.
        }
        quietly(() -> connection.abort(Runnable::run));
    }

    /** PostgreSQL takes several statements in one round trip and stops at the first error. MySQL's driver does not allow that. */
    private void execute(List<String> statements) throws SQLException {
        inUse.lock();
        try (Statement statement = database.unfiltered(connection).createStatement()) {
            statement.setEscapeProcessing(false);
            running = statement;
            for (String batch : postgres ? List.of(String.join(";", statements)) : statements) {
                if (postgres || batch.startsWith("SELECT ")) {
                    statement.execute(batch);
                } else {
                    // Before execute, MySQL's driver sends a query of its own, which would also reset ROW_COUNT().
                    statement.executeUpdate(batch);
                }
            }
        } finally {
            running = null;
            inUse.unlock();
        }
    }

    private boolean attempt(String statement) {
        return quietly(() -> execute(List.of(statement)));
    }
}

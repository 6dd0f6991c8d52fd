package io.github.decreetx;

import static io.github.decreetx.Proxies.forward;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BooleanSupplier;

/** Stands between the application and a connection, and refuses every statement that would run in the wrong transaction or end it. */
final class ConnectionGuard implements InvocationHandler {
    private static final Set<String> WRITES = Set.of("addBatch", "insertRow", "updateRow", "deleteRow");
    private static final Set<String> LOCAL_CONTROL = Set.of("getAutoCommit", "setAutoCommit", "commit");
    /** Stands for SQL that the guard does not know, which therefore counts as a write. */
    private static final String UNKNOWN = "?";

    private final DecreeTransactionManager manager;
    /** This is null for a connection that was taken outside a transaction, or that a router has supplied from elsewhere. */
    private final JtaTransaction owner;
    /** This is null then too, and for a connection that its own pool has enlisted as an XA resource. */
    private final Branch branch;
    private final Connection target;
    private final Connection handle;
    /** This may be null. */
    private final StatementCheck beforeStatement;
    /** The open statements, each with the SQL that it was prepared with, or with UNKNOWN. */
    private final Map<Statement, String> statements = new ConcurrentHashMap<>();
    private volatile boolean closed;
    /** Where the application's own transaction on a private pool began, or null. */
    private volatile Savepoint localStart;

    /** Runs before a statement is sent, and throws to refuse it. */
    interface StatementCheck {
        void run(String sql) throws SQLException;
    }

    private ConnectionGuard(DecreeTransactionManager manager, JtaTransaction owner, Branch branch, Connection target,
            StatementCheck beforeStatement) {
        this.manager = manager;
        this.owner = owner;
        this.branch = branch;
        this.target = target;
        this.beforeStatement = beforeStatement;
        handle = Proxies.of(Connection.class, target, this);
    }

    /** Returns a connection for the thread's current transaction, in which its pool has enlisted it, or for use outside transactions. */
    static Connection ofPool(DecreeTransactionManager manager, Connection connection) {
        return new ConnectionGuard(manager, manager.current(), null, connection, null).handle;
    }

    /** Returns a connection that runs only this check, because it either has a guard of its own or is excluded from transactions. */
    static Connection checking(Connection connection, StatementCheck beforeStatement) {
        return new ConnectionGuard(null, null, null, connection, beforeStatement).handle;
    }

    static Connection inside(DecreeTransactionManager manager, JtaTransaction owner, Branch branch, StatementCheck beforeStatement) {
        return new ConnectionGuard(manager, owner, branch, branch.connection, beforeStatement).handle;
    }

    /** Returns a connection that takes the real one only when it is needed, as a lazy proxy in front of a router would. */
    static Connection deferred(Branch.Action<Connection> source) {
        return Proxies.of(Connection.class, "a lazy connection", new InvocationHandler() {
            private Connection real;
            private boolean closed;

            @Override
            public Object invoke(Object proxy, Method method, Object[] args) throws SQLException {
                if (real == null) {
                    closed |= method.getName().equals("close");
                    switch (method.getName()) {
                        case "close", "getWarnings", "clearWarnings":
                            return null;
                        case "isClosed":
                            return closed;
                        case "getAutoCommit":
                            return false;
                        default:
                            if (closed) {
                                throw new SQLException("the connection is closed", "08003");
                            }
                            real = source.run();
                    }
                }
                return forward(real, method, args);
            }
        });
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] args) throws SQLException {
        String name = method.getName();
        if (Statement.class.isAssignableFrom(method.getReturnType())) {
            Statement statement = (Statement) guarded(target, method, args);
            statements.put(statement, args != null && args[0] instanceof String sql ? sql : UNKNOWN);
            return wrap(method.getReturnType(), statement, null);
        }
        if (branch == null) {
            return wrap(method.getReturnType(), forward(target, method, args), null);
        }
        if (branch.isOptional() && !branch.source.state.routed
                && (LOCAL_CONTROL.contains(name) || name.equals("rollback") && args == null && localStart != null)) {
            return name.equals("getAutoCommit") ? (Object) (localStart == null) : branch.use(this::check, null, () -> controlLocal(name, args));
        }
        switch (name) {
            case "close":
                closed = true;
                for (Statement statement : statements.keySet()) {
                    statement.close();
                }
                return null;
            case "isClosed":
                return closed || !owner.isOpen();
            case "getAutoCommit":
                return false;
            case "getWarnings", "clearWarnings":
                return owner.isOpen() ? forward(target, method, args) : null;
            case "setTransactionIsolation":
                return branch.use(this::check, null, () -> {
                    branch.setIsolation((Integer) args[0]);
                    return null;
                });
            default:
                if (name.equals("isWrapperFor") && args[0] == ParticipantDataSource.class) {
                    return true;
                }
                if (name.equals("setReadOnly") && !branch.hasStatements() && (Boolean) args[0] != target.isReadOnly()) {
                    check();
                    owner.attempt.setReadOnly(branch, (Boolean) args[0]);
                    return null;
                }
                if (name.equals("setAutoCommit") && !(Boolean) args[0]) {
                    return null;
                }
                if (name.equals("commit") || name.equals("setAutoCommit") || name.equals("abort") || name.equals("rollback") && args == null) {
                    throw refuseEnding("call Connection." + name);
                }
                Branch.Step check = () -> check(() -> name.matches("(get|is|create)[A-Z].*"));
                return wrap(method.getReturnType(), branch.use(check, null, () -> forward(target, method, args)), null);
        }
    }

    /** Runs the application's own transaction on a private pool. Its rollback must keep the writes that came before it. */
    private Object controlLocal(String call, Object[] args) throws SQLException {
        if (call.equals("rollback")) {
            target.rollback(localStart);
        } else if (args != null && !(Boolean) args[0]) {
            localStart = localStart != null ? localStart : target.setSavepoint();
        } else if (call.equals("commit") || localStart != null) {
            branch.commitReader();
            localStart = call.equals("commit") ? target.setSavepoint() : null;
        }
        return null;
    }

    /** Wraps the objects that can run SQL or lead back to the connection. The parent is the statement that it came from, or null. */
    private Object wrap(Class<?> type, Object value, Object parent) {
        if (type == Connection.class) {
            return handle;
        }
        boolean statement = Statement.class.isAssignableFrom(type);
        if (statement && parent instanceof Statement) {
            return parent;
        }
        boolean wraps = statement || owner != null && (type == ResultSet.class || type == DatabaseMetaData.class);
        return value == null || !wraps ? value : Proxies.of(type, value, (proxy, method, args) -> {
            String name = method.getName();
            if (statement && name.equals("close")) {
                statements.remove(value);
            }
            Object result = name.startsWith("execute") || WRITES.contains(name) ? guarded(value, method, args) : forward(value, method, args);
            return wrap(method.getReturnType(), result, statement ? proxy : parent);
        });
    }

    /** Forwards a call that creates or runs a statement. Its first argument, if that is text, is SQL. */
    private Object guarded(Object receiver, Method method, Object[] args) throws SQLException {
        String sql = args != null && args[0] instanceof String text ? text : null;
        String text = sql != null ? sql : statements.getOrDefault(receiver, UNKNOWN);
        if (beforeStatement != null && receiver != target) {
            beforeStatement.run(text);
        }
        // Other XA databases have their own syntax, in which END closes a block of statements.
        if (owner != null && sql != null && SqlText.endsTransaction(branch == null || branch.postgres, sql)
                && (branch != null || Database.isPostgres(target))) {
            throw refuseEnding("send COMMIT or ROLLBACK");
        }
        BooleanSupplier onlyReads = () -> method.getName().equals("createStatement") || SqlText.onlyReads(text);
        if (branch == null) {
            checkOwner(onlyReads);
            return forward(receiver, method, args);
        }
        if (branch.postgres && sql != null && SqlText.closesAllCursors(sql)) {
            branch.closedAllCursors = true;
        }
        Branch.Action<Object> call = () -> forward(receiver, method, args);
        return branch.use(() -> check(onlyReads), receiver instanceof Statement statement ? statement : null, () -> {
            branch.recordStatement();
            try {
                return receiver == target || method.getName().equals("addBatch") ? call.run() : branch.runStatement(text, call);
            } catch (SQLException e) {
                if (branch.isLostAfter(e)) {
                    owner.attempt.fail(new AbortedException(null, "database", String.valueOf(e.getMessage()), SqlErrors.isRetryable(e), e));
                }
                throw e;
            }
        });
    }

    private void check() throws SQLException {
        check(() -> false);
    }

    private void check(BooleanSupplier onlyReads) throws SQLException {
        checkOwner(onlyReads);
        owner.attempt.checkUsable();
        if (closed) {
            throw new SQLException("the connection is closed", "08003");
        }
    }

    /**
     * A thread without a transaction may work for one that is not suspended. A suspended transaction may still read, because its
     * entities load their lazy associations on its connection.
     */
    private void checkOwner(BooleanSupplier onlyReads) throws SQLException {
        JtaTransaction current = manager == null ? null : manager.current();
        if (current != owner && (owner != null && owner.suspended ? !onlyReads.getAsBoolean() : current != null)) {
            throw refuse(manager, "this connection was not taken in the thread's current transaction, so its statements would not be part of it; "
                    + "get the connection from the DataSource after the transaction has begun" + RefusedException.ESCAPE);
        }
    }

    /** Returns {@link DecreeTransactionManager#refuse} in the form that JDBC allows. */
    static SQLException refuse(DecreeTransactionManager manager, String message) {
        return new SQLException(message, "25000", manager.refuse(message));
    }

    /** The transaction aborts even if the application catches the error. */
    private SQLException refuseEnding(String action) {
        var refused = new RefusedException("do not " + action + " in a JTA transaction; the transaction manager ends it" + RefusedException.ESCAPE);
        if (owner.isOpen()) {
            owner.attempt.fail(refused);
        }
        return new SQLException(refused.getMessage(), "2D000", refused);
    }
}

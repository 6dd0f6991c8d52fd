package io.github.decreetx;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;

/**
 * Lends the connection of a test's own transaction to a block in test mode. The block's transaction is a savepoint there, so it sees
 * the test's rows, and the test's rollback also undoes what the block has committed.
 */
final class BorrowedConnection implements InvocationHandler {
    private final Connection target;
    private Savepoint start;

    private BorrowedConnection(Connection target) throws SQLException {
        this.target = target;
        start = target.setSavepoint();
    }

    static Connection of(Branch lender) throws SQLException {
        return lender.use(lender::recordStatement, null,
                () -> Proxies.of(Connection.class, lender.connection, new BorrowedConnection(lender.connection)));
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] args) throws SQLException {
        switch (method.getName()) {
            case "commit" -> {
                target.releaseSavepoint(start); // On PostgreSQL, this fails after an error that the application has caught.
                start = target.setSavepoint();
            }
            case "rollback" -> target.rollback(args == null ? start : (Savepoint) args[0]);
            case "close" -> target.releaseSavepoint(start);
            case "abort", "setAutoCommit", "setReadOnly", "setTransactionIsolation" -> { } // These would end or change the test's transaction.
            default -> {
                return Proxies.forward(target, method, args);
            }
        }
        return null;
    }
}

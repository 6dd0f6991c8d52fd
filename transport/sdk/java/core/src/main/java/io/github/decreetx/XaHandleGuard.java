package io.github.decreetx;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** Stands between the application and a pool's enlisted connection, and refuses statements that would run in the wrong transaction. */
final class XaHandleGuard {
    final Connection handle;

    private final DecreeTransactionManager manager;
    private final JtaTransaction owner;
    private final Connection connection;

    XaHandleGuard(DecreeTransactionManager manager, Connection connection) {
        this.manager = manager;
        this.connection = connection;
        owner = manager.current();
        handle = (Connection) wrap(Connection.class, connection, "?"); // Unknown SQL counts as a write.
    }

    private Object wrap(Class<?> type, Object target, String preparedSql) {
        return ConnectionGuard.proxy(type, (proxy, method, args) -> ConnectionGuard.isAboutProxy(proxy, method, args)
                ? ConnectionGuard.answerForProxy(proxy, method, args, connection) : call(target, method, args, preparedSql));
    }

    private Object call(Object target, Method method, Object[] args, String preparedSql) throws SQLException {
        Class<?> type = method.getReturnType();
        if (type == Connection.class) {
            return handle; // Closing the pool's own connection would return it in the middle of the transaction.
        }
        String sql = args != null && args[0] instanceof String text ? text : preparedSql;
        boolean updates = ConnectionGuard.WRITES.contains(method.getName());
        if (updates || method.getName().startsWith("execute")) {
            ConnectionGuard.checkOwner(manager, owner, () -> !updates && SqlText.onlyReads(sql));
        }
        if (args != null && args[0] == sql && SqlText.endsTransaction(true, sql) && method.getName().matches("execute.*|prepare.*|addBatch")
                && connection.getMetaData().getDatabaseProductName().equals("PostgreSQL")) { // Its driver would let that end the branch.
            throw ConnectionGuard.refuse(manager, "do not send COMMIT or ROLLBACK in a JTA transaction; the transaction manager ends it");
        }
        Object result = ConnectionGuard.forward(target, method, args);
        boolean wraps = Statement.class.isAssignableFrom(type) || type == ResultSet.class || type == DatabaseMetaData.class;
        return wraps && result != null ? wrap(type, result, sql) : result;
    }
}

package io.github.decreetx;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLNonTransientConnectionException;
import java.sql.Statement;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * Stands between a pool and a driver's XAConnection, so that the library can take the connection away. The pool and the application then
 * see a closed connection. This is needed in two cases:
 *
 * <ul>
 *   <li>After a timeout has rolled a branch back, the application's next statement would commit alone.
 *   <li>A pool takes a connection back even if its branch is still prepared. H2 ends the branch when the connection is reset or closed,
 *       and MariaDB lets no other session finish it while the connection is open.
 * </ul>
 */
final class XaConnectionGuard {
    /** Other threads may make these calls while a statement runs. */
    private static final Set<String> CONCURRENT = Set.of("cancel", "abort", "isClosed", "close");

    final NamedResource resource;
    /** The application's handle, on which a branch writes its marker row. Opening a new one would roll some drivers' work back. */
    volatile Connection guardedHandle;

    private final XAConnection target;
    /** Held during each call, so that no statement can pass the check and then run after a rollback. */
    private final ReentrantLock inUse = new ReentrantLock();
    private volatile Connection handle;
    private volatile Statement running;
    /** Why the library has taken the connection, or null. */
    private volatile String revoked;

    private XaConnectionGuard(XaParticipant participant, XAConnection target) throws SQLException {
        this.target = target;
        resource = new NamedResource(participant, target.getXAResource()) {
            @Override
            public void start(Xid xid, int flags) throws XAException {
                if (revoked != null) {
                    throw new XAException(XAException.XAER_RMFAIL);
                }
                XaSettings settings = null;
                if (xid instanceof BranchId id) {
                    id.connection = XaConnectionGuard.this;
                    settings = flags == TMNOFLAGS && guardedHandle != null ? id.settings : null;
                }
                try {
                    if (settings != null && postgres == null) {
                        settings.applyToSession(guardedHandle);
                    }
                    super.start(xid, flags);
                    if (settings != null && postgres != null) {
                        settings.applyToTransaction(guardedHandle);
                    }
                } catch (SQLException e) {
                    throw (XAException) new XAException(XAException.XAER_RMERR).initCause(e);
                }
            }
        };
    }

    static XADataSource dataSource(XaParticipant participant, XADataSource source) {
        return Proxies.of(XADataSource.class, source, (self, method, arguments) -> {
            Object result = Proxies.forward(source, method, arguments);
            return result instanceof XAConnection own ? new XaConnectionGuard(participant, own).guard(XAConnection.class, own, null) : result;
        });
    }

    private Object guard(Class<?> type, Object object, Object parent) {
        return Proxies.of(type, object, (self, method, arguments) -> {
            if (method.getReturnType() == XAResource.class) {
                return resource;
            }
            Object result = call(object, method, arguments);
            if (method.getReturnType() == Connection.class) {
                if (type != XAConnection.class) {
                    return parent;
                }
                handle = (Connection) result;
                if (resource.postgres == null && Database.isPostgres(handle)) {
                    resource.postgres = handle.unwrap(Connection.class); // A proxy has hidden the driver's resource.
                }
                guardedHandle = (Connection) guard(Connection.class, result, self);
                return guardedHandle;
            }
            return Statement.class.isAssignableFrom(method.getReturnType()) ? guard(method.getReturnType(), result, self) : result;
        });
    }

    private Object call(Object object, Method method, Object[] arguments) throws Throwable {
        if (CONCURRENT.contains(method.getName())) {
            return revoked == null ? Proxies.forward(object, method, arguments) : respondAsClosed(method);
        }
        inUse.lock();
        try {
            running = object instanceof Statement statement ? statement : null;
            return revoked == null ? Proxies.forward(object, method, arguments) : respondAsClosed(method);
        } finally {
            running = null;
            inUse.unlock();
        }
    }

    private Object respondAsClosed(Method method) throws SQLException {
        return switch (method.getName()) {
            case "isClosed" -> true;
            case "isValid" -> false;
            case "close", "abort", "cancel", "removeConnectionEventListener", "removeStatementEventListener" -> null;
            default -> throw new SQLNonTransientConnectionException("the connection was closed, because " + revoked, "08003");
        };
    }

    /** Refuses later calls, and ends the session if the driver can do that without ending a prepared branch. It waits for a running call. */
    void revoke(String reason) {
        revoked = reason;
        Statement statement = running;
        if (statement != null) {
            XaErrors.quietly(statement::cancel);
        }
        if (handle != null) {
            XaErrors.quietly(() -> handle.abort(Runnable::run));
        }
        inUse.lock();
        inUse.unlock();
    }

    /** Closes a revoked connection whose branch is not prepared. */
    void destroy() {
        XaErrors.quietly(target::close);
    }
}

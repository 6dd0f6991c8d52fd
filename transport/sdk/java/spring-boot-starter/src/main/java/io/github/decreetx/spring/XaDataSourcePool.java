package io.github.decreetx.spring;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import io.github.decreetx.XaParticipant;
import jakarta.transaction.RollbackException;
import jakarta.transaction.Status;
import jakarta.transaction.Synchronization;
import jakarta.transaction.SystemException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.sql.DataSource;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAResource;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcUtils;

/** Pools the connections of an XADataSource with HikariCP, and enlists one for each transaction. */
class XaDataSourcePool extends DelegatingDataSource implements AutoCloseable {
    private final HikariDataSource pool = new HikariDataSource();
    private final DecreeTransactionManager manager;
    private final XaParticipant participant;

    XaDataSourcePool(Decree decree, String name, XaProperties.Resource settings, XADataSource source) {
        manager = decree.transactionManager();
        XADataSource forRecovery = settings.recoveryUser() == null ? source
                : XaProxy.of(XADataSource.class, source, call -> source.getXAConnection(settings.recoveryUser(), settings.recoveryPassword()));
        participant = decree.xaParticipant(name, XaParticipant.Kind.DATABASE, XaParticipant.Connector.of(forRecovery));
        XADataSource guarded = participant.guard(source);
        pool.setPoolName(name);
        pool.setDataSource(XaProxy.of(DataSource.class, source, call -> switch (call.name()) {
            case "getConnection" -> Physical.open(guarded.getXAConnection());
            case "isWrapperFor" -> ((Class<?>) call.args()[0]).isInstance(source);
            case "unwrap" -> {
                if (!((Class<?>) call.args()[0]).isInstance(source)) {
                    throw new SQLException("the XADataSource is not an instance of " + call.args()[0]);
                }
                yield source;
            }
            default -> XADataSource.class.getMethod(call.name(), call.method().getParameterTypes()).invoke(source, call.args());
        }));
        if (settings.poolSize() != null) {
            pool.setMaximumPoolSize(settings.poolSize());
        }
        setTargetDataSource(pool);
    }

    @Override
    public Connection getConnection() throws SQLException {
        if (manager.getStatus() == Status.STATUS_NO_TRANSACTION) {
            return XaParticipant.guardHandle(manager, pool.getConnection());
        }
        Lease lease = (Lease) manager.getResource(this);
        if (lease == null) {
            lease = enlist();
            manager.putResource(this, lease);
        }
        return XaParticipant.guardHandle(manager, lease.newHandle());
    }

    private Lease enlist() throws SQLException {
        Connection connection = pool.getConnection();
        try {
            Physical physical = connection.unwrap(Physical.class);
            Lease lease = new Lease(pool, connection, physical);
            if (!manager.getTransaction().enlistResource(physical.resource())) {
                throw new SQLException("the transaction refused the connection");
            }
            manager.registerInterposedSynchronization(lease);
            return lease;
        } catch (RollbackException | SystemException | SQLException | RuntimeException e) {
            pool.evictConnection(connection);
            throw new SQLException("cannot add \"" + pool.getPoolName() + "\" to the transaction: " + e.getMessage(), e);
        }
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return type == XaParticipant.class || super.isWrapperFor(type);
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        return type == XaParticipant.class ? type.cast(participant) : super.unwrap(type);
    }

    @Override
    public void close() {
        pool.close();
    }

    /** A transaction's connection, which stays out of the pool until the transaction has completed. */
    private record Lease(HikariDataSource pool, Connection connection, Physical physical) implements Synchronization {
        Connection newHandle() {
            AtomicBoolean closed = new AtomicBoolean();
            return XaProxy.of(Connection.class, connection, call -> {
                if (endsTransaction(call)) {
                    throw new SQLException("cannot call " + call.name() + " on a connection in a JTA transaction", "2D000");
                }
                return switch (call.name()) {
                    case "close" -> closed.getAndSet(true);
                    case "isClosed" -> closed.get() || connection.isClosed();
                    case "getAutoCommit", "setAutoCommit" -> false;
                    case "isWrapperFor" -> call.args()[0] == XaParticipant.class || (boolean) call.proceed();
                    default -> call.proceed();
                };
            });
        }

        private static boolean endsTransaction(XaProxy.Call call) {
            return call.name().equals("commit") || call.name().equals("rollback") && call.args().length == 0
                    || call.name().equals("setAutoCommit") && (boolean) call.args()[0];
        }

        @Override
        public void beforeCompletion() {}

        @Override
        public void afterCompletion(int status) {
            if (physical.isClosed()) {
                pool.evictConnection(connection);
            } else {
                JdbcUtils.closeConnection(connection);
            }
        }
    }

    /** Presents an XAConnection to HikariCP as an ordinary connection. */
    private record Physical(Connection handle, XAResource resource) {
        static Connection open(XAConnection connection) throws SQLException {
            try {
                Physical physical = new Physical(connection.getConnection(), connection.getXAResource());
                return XaProxy.of(Connection.class, physical.handle, call -> switch (call.name()) {
                    case "unwrap" -> call.args()[0] == Physical.class ? physical : call.proceed();
                    case "close" -> {
                        connection.close();
                        yield null;
                    }
                    default -> call.proceed();
                });
            } catch (SQLException | RuntimeException e) {
                connection.close();
                throw e;
            }
        }

        /** The participant's guard reports a connection as closed if its branch has timed out or is still prepared. */
        boolean isClosed() {
            try {
                return handle.isClosed();
            } catch (SQLException e) {
                return true;
            }
        }
    }
}

package io.github.decreetx;

import java.sql.SQLException;
import java.util.Objects;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;

/**
 * A resource manager that is registered with the driver xa, such as a JMS broker. decree keeps the decisions, and the instances of the
 * application carry them out. {@link Decree#xaParticipant} creates one. It is safe for concurrent use.
 */
public final class XaParticipant {
    /** Messages commit after databases, so that the receiver of a message finds its rows. */
    public enum Kind { DATABASE, MESSAGES }

    /** Opens connections for recovery. In every instance, it must reach the resource manager that the transactions use. */
    @FunctionalInterface
    public interface Connector {
        /** Opens a new connection outside any pool. Several threads may call it at once. */
        Connection connect() throws Exception;

        /** Returns a connector for a database. */
        static Connector of(XADataSource source) {
            Objects.requireNonNull(source);
            return () -> {
                XAConnection connection = source.getXAConnection();
                try {
                    return new Connection(connection.getXAResource(), connection::close);
                } catch (SQLException | RuntimeException e) {
                    XaErrors.quietly(connection::close);
                    throw e;
                }
            };
        }
    }

    /** A connection for recovery. The library calls the closer after an error, and when the client is closed. */
    public record Connection(XAResource resource, AutoCloseable closer) implements AutoCloseable {
        public Connection {
            Objects.requireNonNull(resource);
            Objects.requireNonNull(closer);
        }

        @Override
        public void close() {
            XaErrors.quietly(closer::close);
        }
    }

    final XaClient client;
    final XaRecovery recovery;

    private final String name;
    private final Kind kind;
    /** A program that exits without closing its client would otherwise lose its last acknowledgements. */
    private final Thread shutdownHook;

    XaParticipant(String name, Kind kind, Connector connector, Cluster cluster, Executor executor) {
        this.name = name;
        this.kind = kind;
        client = new XaClient(cluster, executor, name, kind == Kind.MESSAGES);
        recovery = new XaRecovery(name, connector, client, executor);
        shutdownHook = new Thread(client::close, "decree");
    }

    /** A transaction with one resource must work while decree is down, so it waits only briefly for the first call. */
    void start(Cluster cluster, Executor executor) {
        recovery.identified.completeOnTimeout(null, cluster.simulation != null ? 0 : cluster.briefTimeout.toMillis(), TimeUnit.MILLISECONDS);
        Runtime.getRuntime().addShutdownHook(shutdownHook);
        if (cluster.simulation == null) {
            executor.execute(recovery::run);
        }
    }

    /** Returns the name under which the resource is registered with decree. */
    public String name() {
        return name;
    }

    public Kind kind() {
        return kind;
    }

    /** Marks a resource as this participant's, for Transaction.enlistResource. Keep the result for as long as the resource. */
    public XAResource wrap(XAResource resource) {
        return new NamedResource(this, Objects.requireNonNull(resource));
    }

    /**
     * Returns the XADataSource to give to a pool. Its resources are already {@link #wrap wrapped}. If a transaction times out or leaves
     * its branch to recovery, the connection reports itself as closed, so that no later call writes outside the branch or ends it.
     * Only guarded connections can write marker rows, whose table is in the default schema of the first guarded source.
     */
    public XADataSource guard(XADataSource source) {
        recovery.markers.use(Objects.requireNonNull(source));
        return XaConnectionGuard.dataSource(this, source);
    }

    /**
     * Returns the handle that a pool should give out for a connection. It refuses statements from any transaction other than the
     * thread's current one, in which the pool must have enlisted the connection. A suspended transaction may still read.
     */
    public static java.sql.Connection guardHandle(DecreeTransactionManager manager, java.sql.Connection connection) {
        return ConnectionGuard.ofPool(manager, connection);
    }

    /** Checks the registration, and the table of marker rows if the database is reachable. */
    void check() {
        client.identify();
        recovery.markers.check();
    }

    BranchId.Namespace namespace() {
        recovery.identified.join();
        return client.namespace();
    }

    /** Returns whether own, the resource of a recovery connection or null, reaches the branches of another resource. */
    boolean recovers(XAResource own, XAResource resource) {
        try {
            return own != null && (resource.isSameRM(NamedResource.unwrap(own)) || resource.isSameRM(wrap(own)));
        } catch (XAException | RuntimeException e) {
            return false;
        }
    }

    void close() {
        recovery.close();
        client.close();
        XaErrors.quietly(() -> Runtime.getRuntime().removeShutdownHook(shutdownHook));
    }
}

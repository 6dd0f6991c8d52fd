package io.github.decreetx.tests.xa;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import javax.sql.XAConnection;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** A process that stops one transaction at each step of the commit, prints their txids, and dies without cleaning up. */
final class CrashingInstance {
    /** Each transaction has two branches at H2, and two at MariaDB, of which one only reads. Each branch prepares and commits. */
    static final int BRANCHES = 4;
    static final int STEPS = 4 * BRANCHES;

    private static final CountDownLatch STOPPED = new CountDownLatch(STEPS);

    private CrashingInstance() {}

    /** The arguments are the participants of MariaDB and H2, the ID of the first row, and the URL of H2. */
    public static void main(String[] args) throws Exception {
        Decree decree = Cluster.client().build();
        var h2 = new Engine(args[3]);
        Map<Engine, XaParticipant> participants =
                Map.of(Engine.MARIADB, Engine.MARIADB.declare(decree, args[0]), h2, h2.declare(decree, args[1]));
        DataSource orders = Engine.orders(decree);
        for (int i = 0; i < STEPS; i++) {
            int step = i;
            new Thread(() -> {
                try {
                    long id = Long.parseLong(args[2]) + step;
                    var steps = new AtomicInteger();
                    decree.transactionManager().begin();
                    Engine.insert(orders.getConnection(), id);
                    for (int branch = 0; branch < BRANCHES; branch++) {
                        Engine engine = branch < 2 ? h2 : Engine.MARIADB;
                        XAConnection connection = engine.source().getXAConnection();
                        Connection handle = connection.getConnection();
                        XAResource resource = participants.get(engine).wrap(stopping(connection, steps, step));
                        decree.transactionManager().getTransaction().enlistResource(resource);
                        if (branch == 3) {
                            handle.createStatement().execute("SELECT count(*) FROM item");
                        } else {
                            Engine.insert(handle, branch == 1 ? -id : id);
                        }
                    }
                    decree.transactionManager().commit();
                } catch (Exception e) {
                    e.printStackTrace(System.out);
                }
                Runtime.getRuntime().halt(1);
            }).start();
        }
        STOPPED.await();
        Runtime.getRuntime().halt(0);
    }

    /** There is a step before and after each prepare and each commit. */
    private static XAResource stopping(XAConnection connection, AtomicInteger steps, int last) throws SQLException {
        XAResource resource = connection.getXAResource();
        return (XAResource) Proxy.newProxyInstance(Engine.class.getClassLoader(), new Class<?>[] {XAResource.class}, (self, method, args) -> {
            Runnable step = () -> {
                if (method.getName().matches("prepare|commit") && steps.getAndIncrement() == last) {
                    System.out.println("stopped " + last + " " + Cluster.txid((Xid) args[0]));
                    STOPPED.countDown();
                    new CompletableFuture<Void>().join();
                }
            };
            step.run();
            Object result = method.invoke(resource, args);
            step.run();
            return result;
        });
    }
}

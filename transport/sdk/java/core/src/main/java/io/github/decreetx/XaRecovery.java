package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Predicate;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * Finishes the branches that any instance has left at one participant. Each pass lists the prepared branches, reports them, and does
 * what decree responds. All of the policy is in the server. Each participant has its own threads, so one that hangs delays no other.
 */
final class XaRecovery {
    /** The server's grace period is five times as long. */
    private static final long INTERVAL_MS = 2000;
    /** After this many intervals, a pass loses its connection and another one starts. */
    private static final int HUNG_INTERVALS = 15;
    /** Bounds the threads of a driver that keeps hanging even after its connection is closed. */
    private static final int MAX_PASSES = 8;

    /** Completes when the first attempt to reach decree has ended. */
    final CompletableFuture<Void> identified = new CompletableFuture<>();
    final XaResourceManagers managers;
    final XaMarkers markers;

    private final String name;
    private final XaParticipant.Connector connector;
    private final XaClient client;
    private final Executor executor;
    /** The branches whose JDBC connections must not be closed while they are prepared. */
    private final Set<BranchId> held = ConcurrentHashMap.newKeySet();
    private final Semaphore passes = new Semaphore(MAX_PASSES);
    private final Semaphore probes = new Semaphore(MAX_PASSES);
    private final CompletableFuture<Void> closed = new CompletableFuture<>();
    private volatile CompletableFuture<Void> pass = CompletableFuture.completedFuture(null);
    private volatile boolean failing;
    /** The recovery connection, which may still be opening, or null. It changes under the monitor. */
    private volatile CompletableFuture<XaParticipant.Connection> connection;

    XaRecovery(String name, XaParticipant.Connector connector, XaClient client, Executor executor) {
        this.name = name;
        this.connector = connector;
        this.client = client;
        this.executor = executor;
        managers = new XaResourceManagers(connector, executor);
        markers = new XaMarkers(name, client, executor);
    }

    /** Starts passes until it is closed. It never calls the resource itself. */
    void run() {
        XaErrors.quietly(client::identify);
        identified.complete(null);
        int waited = 0;
        while (!closed.isDone()) {
            if (!pass.isDone() && ++waited >= HUNG_INTERVALS) {
                disconnect(connection);
                managers.disconnect();
                pass.complete(null);
            }
            if (pass.isDone() && passes.tryAcquire()) {
                waited = 0;
                pass = CompletableFuture.runAsync(this::runPass, executor);
            } else {
                reportError("the resource is not responding");
            }
            markers.maintain();
            await(closed, INTERVAL_MS);
        }
    }

    private void runPass() {
        CompletableFuture<XaParticipant.Connection> own = connect();
        try {
            recover(own.join().resource());
            if (failing) {
                XaErrors.LOG.log(Level.INFO, "Recovery of the XA resource \"" + name + "\" works again");
            }
            failing = false;
            if (managers.isUnnamed(own.join().resource())) {
                disconnect(own).join(); // A load balancer may send the next pass to another node.
            }
        } catch (DecreeException e) {
            logFailure(e.getMessage());
        } catch (Exception e) {
            if (!closed.isDone()) {
                logFailure(XaErrors.describe(e));
                reportError(XaErrors.describe(e));
            }
            disconnect(own).join();
        } finally {
            passes.release();
        }
    }

    private void recover(XAResource resource) throws Exception {
        BranchId.Namespace namespace = client.namespace();
        List<BranchId> heldBefore = List.copyOf(held);
        List<Xid> listed = managers.list(resource).branches().stream().map(XaResourceManagers.Prepared::xid).toList();
        for (BranchId xid : heldBefore) {
            if (!listed.contains(xid) && held.remove(xid)) {
                xid.connection.destroy();
            }
        }
        List<String> prepared = new ArrayList<>(listed.stream().map(namespace::txidOf).filter(Objects::nonNull).distinct().toList());
        Collections.shuffle(prepared); // If the report is cut short, branches that wait for an operator must not hide the others.
        Map<String, Object> work = client.report(namespace.cluster(), prepared, null);
        Exception failure = null;
        for (String verb : List.of("commit", "rollback")) {
            for (String txid : Json.texts(work.get(verb))) {
                // This process may have started to finish the branch since the report.
                if (!closed.isDone() && client.running.add(txid)) {
                    var ending = new XaEnding(namespace.cluster(), txid, verb.equals("commit"), true);
                    finish(resource, namespace, ending);
                    failure = ending.outcome() == XaEnding.Outcome.FAILED ? ending.error() : failure;
                }
            }
        }
        if (failure != null) {
            throw failure; // The next attempt gets a new connection.
        }
    }

    private void finish(XAResource resource, BranchId.Namespace namespace, XaEnding ending) throws XAException {
        try {
            XaResourceManagers.Listing listing = managers.list(resource);
            ending.searched.addAll(listing.searched());
            var parts = listing.branches().stream().filter(part -> ending.txid.equals(namespace.txidOf(part.xid()))).toList();
            for (XaResourceManagers.Prepared part : parts) {
                if (part != parts.get(0)) {
                    XaResourceManagers.scan(part.resource()); // H2 silently ignores a rollback that does not directly follow a scan.
                }
                ending.finish(part.resource(), part.xid(), () -> XaResourceManagers.scan(part.resource()));
            }
            ending.consult(markers);
            if (parts.isEmpty()) {
                managers.searchSoon(); // decree gives the branch out again if it was prepared elsewhere.
            }
        } catch (XAException | RuntimeException e) {
            client.running.remove(ending.txid);
            throw e;
        }
        XaErrors.LOG.log(Level.INFO, "Recovery has handled a branch at \"" + name + "\": " + ending.toJson());
        if (ending.needsForget()) {
            client.acknowledgeNow(ending);
        } else {
            client.acknowledgeLater(ending);
        }
    }

    /** Returns the resource of the recovery connection, or null if there is none now. */
    XAResource resource() {
        CompletableFuture<XaParticipant.Connection> current = connection;
        return current != null && current.isDone() && !current.isCompletedExceptionally() ? current.join().resource() : null;
    }

    /** Tests the recovery connection and then a new one, because a resource such as ActiveMQ Classic changes its identity when it restarts. */
    CompletableFuture<Boolean> matches(Predicate<XAResource> test, long millis) {
        return connect().thenApplyAsync(own -> test.test(own.resource()) || matchesSeparately(test, millis), executor)
                .orTimeout(millis, TimeUnit.MILLISECONDS);
    }

    private boolean matchesSeparately(Predicate<XAResource> test, long millis) {
        try {
            if (!probes.tryAcquire(millis, TimeUnit.MILLISECONDS)) {
                throw new TimeoutException();
            }
            try (XaParticipant.Connection own = connector.connect()) {
                return test.test(own.resource());
            } finally {
                probes.release();
            }
        } catch (Exception e) {
            throw new CompletionException(e);
        }
    }

    void closeWhenFinished(BranchId xid) {
        held.add(xid);
    }

    /** Returns the recovery connection, and opens it if necessary. Callers share an attempt, so a driver that hangs holds only one thread. */
    private synchronized CompletableFuture<XaParticipant.Connection> connect() {
        if (closed.isDone()) {
            return CompletableFuture.failedFuture(new RefusedException("the decree client is closed"));
        }
        if (connection == null || connection.isCompletedExceptionally()) {
            connection = CompletableFuture.supplyAsync(() -> {
                try {
                    return Objects.requireNonNull(connector.connect(), "the connector returned null");
                } catch (Exception e) {
                    throw new CompletionException(e);
                }
            }, executor);
        }
        return connection;
    }

    /** Closes a connection in the background once it has opened, unless another call has done so. */
    private synchronized CompletableFuture<Void> disconnect(CompletableFuture<XaParticipant.Connection> own) {
        if (own == null || own != connection) {
            return CompletableFuture.completedFuture(null);
        }
        connection = null;
        return own.thenAcceptAsync(XaParticipant.Connection::close, executor).exceptionally(neverOpened -> null);
    }

    /** The report also renews this process's claim to its running transactions. */
    private void reportError(String error) {
        XaErrors.quietly(() -> client.report(client.namespace().cluster(), List.of(), error));
    }

    private void logFailure(String error) {
        if (!failing && !closed.isDone()) {
            XaErrors.LOG.log(Level.WARNING, "Recovery of the XA resource \"" + name + "\" failed, and will be retried: " + error);
        }
        failing = true;
    }

    private static void await(CompletableFuture<Void> event, long millis) {
        try {
            event.get(millis, TimeUnit.MILLISECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        } catch (ExecutionException | TimeoutException e) {
            XaErrors.LOG.log(Level.TRACE, "A wait ended without its event", e);
        }
    }

    /** Waits briefly for the current pass, so that a branch that it is committing is also acknowledged. */
    void close() {
        synchronized (this) {
            closed.complete(null);
        }
        await(pass, INTERVAL_MS);
        managers.close();
        await(disconnect(connection), INTERVAL_MS);
    }
}

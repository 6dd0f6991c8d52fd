package io.github.decreetx;

import jakarta.transaction.RollbackException;
import jakarta.transaction.Synchronization;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import javax.sql.DataSource;

/**
 * Gives a transaction one connection for each pool behind a routing DataSource. A pool's participant is named by its lookup key.
 *
 * <p>A router can also be declared as one participant. A transaction then uses that name as long as it stays in one database, and
 * stays on its connection if the router moves to a replica. It is safe for concurrent use.
 */
final class Routing {
    private final ParticipantDataSource front;
    private final Router router;
    /** The key of a transaction's Queued. */
    private final Object queuedKey = new Object();
    /** The key of a transaction's Origins. */
    private final Object originsKey = new Object();
    /** The keys are weak, because tenants come and go. */
    private final Map<DataSource, ParticipantDataSource.PoolState> pools = Collections.synchronizedMap(new WeakHashMap<>());
    /** For each pool, whether other pools have the same data. */
    private final Map<Object, Map<Object, Boolean>> mirrors = Collections.synchronizedMap(new WeakHashMap<>());

    Routing(ParticipantDataSource front, Router router) {
        this.front = front;
        this.router = router;
    }

    /** Marks a pool from which a transaction has taken a connection. */
    private record Used(Routing routing, DataSource pool) {}

    /** The router's choice when an ORM last queued a write. The function says whether that write may still be in the queue. */
    private record Queued(Router.Route route, BooleanSupplier pending) {}

    /** Where a transaction's latest statement has gone, and where each row that an ORM still manages has come from. */
    private static final class Origins {
        final Map<Object, Router.Route> rows = Collections.synchronizedMap(new WeakHashMap<>());
        volatile Router.Route latest;
    }

    /** The first choice of a router in one transaction. */
    private final class FirstUse implements Synchronization {
        final Router.Route route;
        final Branch branch;
        volatile boolean onlyDatabase = true;
        volatile boolean flushing;
        /** The router's choice when the commit began, or null. */
        volatile Router.Route atCommit;

        FirstUse(Router.Route route, Branch branch) {
            this.route = route;
            this.branch = branch;
        }

        @Override
        public void beforeCompletion() {
            flushing = true;
            atCommit = peek();
        }

        @Override
        public void afterCompletion(int status) {}
    }

    boolean isLazy() {
        return router.isLazy();
    }

    ParticipantDataSource currentTarget() throws SQLException {
        return target(required(router.route()), true);
    }

    Connection connect(JtaTransaction transaction) throws SQLException {
        Router.Route route = router.route();
        if (route != null) {
            transaction.resources.put(new Used(this, route.pool()), true);
        }
        if (route != null && route.leftAlone() && !keepsFirst(transaction, route)) {
            if (transaction.resources.get(this) instanceof FirstUse first) {
                first.onlyDatabase = false;
            }
            Connection connection = route.source().getConnection();
            return ConnectionGuard.checking(connection, sql -> check(transaction, route, null, connection, sql));
        }
        Branch branch = branchFor(transaction, route);
        return ConnectionGuard.inside(front.manager, transaction, branch, sql -> {
            front.checkStatement(sql);
            check(transaction, route, branch, branch.connection, sql);
            branch.source.state.written |= branch.source.state.mysqlName != null && !SqlText.onlyReads(sql);
        });
    }

    /** Refuses a statement that is meant for another database. The branch is null if the connection's pool is left alone. */
    private void check(JtaTransaction transaction, Router.Route taken, Branch branch, Connection connection, String sql) throws SQLException {
        var origins = (Origins) transaction.resources.computeIfAbsent(originsKey, key -> new Origins());
        origins.latest = transaction.resources.get(this) instanceof FirstUse first && first.branch == branch ? first.route : taken;
        if (transaction.resources.get(queuedKey) instanceof Queued queued
                && !(branch != null ? leadsTo(queued.route, branch) : queued.route.pool() == taken.pool())) {
            if (!queued.pending.getAsBoolean()) {
                transaction.resources.put(queuedKey, new Queued(queued.route, () -> false)); // A later flush has other writes.
            } else if (!SqlText.onlyReads(sql)) {
                throw ConnectionGuard.refuse(front.manager, unflushed());
            }
        }
        Router.Route now = front.manager.current() == transaction ? router.route() : null;
        if (now == null || taken != null && now.pool() == taken.pool() || branch != null && (keepsFirst(transaction, now) || leadsTo(now, branch))) {
            return;
        }
        // Code that holds a connection to each of the two databases has kept this one on purpose.
        boolean onPurpose = !router.sharesConnection() && transaction.resources.containsKey(new Used(this, now.pool()));
        if (!onPurpose && !(taken != null && SqlText.onlyReads(sql) && haveSameData(taken, connection, now))) {
            throw keyChanged();
        }
    }

    /** Spring also keeps a connection without a transaction, in a method with NOT_SUPPORTED or in an after-commit callback. */
    Connection checkKept(Connection connection) {
        if (!router.keepsConnections()) {
            return connection;
        }
        var first = new AtomicReference<>(router.isLazy() ? null : peek());
        return ConnectionGuard.checking(connection, sql -> {
            Router.Route now = router.route();
            Router.Route taken = first.updateAndGet(known -> known != null ? known : now);
            if (now != null && now.pool() != taken.pool() && router.sharesConnection()
                    && !((front.declared || SqlText.onlyReads(sql)) && haveSameData(taken, connection, now))) {
                throw keyChanged();
            }
        });
    }

    private SQLException keyChanged() {
        return ConnectionGuard.refuse(front.manager, "the lookup key of \"" + front.name + "\" has changed, but this statement would go to the "
                + "previous key's database, because JdbcTemplate or other code has kept its connection; to use two shards, give each a "
                + "template on its own new DelegatingDataSource(router), and make a replica's pool read-only");
    }

    private String unflushed() {
        return "an entity was saved under another lookup key of \"" + front.name + "\", and would go to the wrong database; "
                + "flush before you change the key";
    }

    private boolean haveSameData(Router.Route taken, Connection connection, Router.Route other) throws SQLException {
        return mayHaveSameData(taken, connection, other) && !mayMirrorAnotherShard(target(other, false).state);
    }

    /** Returns whether either of two pools looks like a replica of the other. The probe must not enlist a participant, so it has no transaction. */
    private boolean mayHaveSameData(Router.Route taken, Connection connection, Router.Route other) throws SQLException {
        Map<Object, Boolean> known = mirrors.computeIfAbsent(taken.pool(), pool -> Collections.synchronizedMap(new WeakHashMap<>()));
        ParticipantDataSource target = target(other, false);
        if (!known.containsKey(other.pool())) {
            known.put(other.pool(), front.manager.within(null, () -> {
                try (Connection probe = other.source().getConnection()) {
                    return target.database(probe).mirrors(probe, connection) || new Database(connection).mirrors(connection, probe);
                }
            }));
        }
        return known.get(other.pool());
    }

    /** Returns whether a route leads to a branch's pool, or to a replica of it behind a declared router. */
    private boolean leadsTo(Router.Route route, Branch branch) throws SQLException {
        ParticipantDataSource target = target(route, false);
        return target.sharesPoolWith(branch.source) || front.declared && mirrors(target, branch) && !mayMirrorAnotherShard(target.state);
    }

    /** MySQL does not say whose replica a pool is. If several shards have the same database name, a query therefore goes to the replica. */
    private boolean mayMirrorAnotherShard(ParticipantDataSource.PoolState replica) {
        return replica.mysqlName != null && !replica.written && List.copyOf(pools.values()).stream()
                .filter(pool -> pool.written && replica.mysqlName.equals(pool.mysqlName)).map(pool -> pool.address).distinct().count() > 1;
    }

    void recordQueuedWrite(JtaTransaction transaction, BooleanSupplier pending) {
        Router.Route route = peek();
        if (route == null || transaction.resources.get(this) instanceof FirstUse first && (first.flushing || route.fallback())) {
            return;
        }
        if (transaction.resources.put(queuedKey, new Queued(route, pending)) instanceof Queued earlier
                && earlier.route.pool() != route.pool() && earlier.pending.getAsBoolean()) {
            throw front.manager.refuse(unflushed());
        }
    }

    void recordOrigin(JtaTransaction transaction, Object row) {
        if (transaction.resources.get(originsKey) instanceof Origins origins) {
            origins.rows.put(row, origins.latest);
        }
    }

    void checkOrigin(JtaTransaction transaction, Object row) throws SQLException {
        Router.Route origin = transaction.resources.get(originsKey) instanceof Origins origins ? origins.rows.get(row) : null;
        Router.Route now = origin == null ? null : peek();
        if (now == null || now.pool() == origin.pool()) {
            return;
        }
        if (keepsFirst(transaction, now)) {
            now = ((FirstUse) transaction.resources.get(this)).route;
        }
        if (now.pool() != origin.pool()) {
            // A proxy in front of the router would connect to the current key's pool.
            var direct = new Router.Route(origin.pool(), origin.pool(), origin.key(), origin.fallback(), origin.leftAlone());
            try (Connection leftAlone = now.leftAlone() ? now.source().getConnection() : null) {
                if (!mayHaveSameData(now, leftAlone != null ? leftAlone : branchFor(transaction, now).connection, direct)) {
                    throw front.manager.refuse("an entity was loaded or saved under another lookup key of \"" + front.name + "\", and its change "
                            + "would go to the wrong database; flush before you change the key, and make a replica's pool read-only");
                }
            }
        }
    }

    /** Returns the router's choice or null. The application has not asked for a connection, so it must not get the router's error. */
    private Router.Route peek() {
        try {
            return router.route();
        } catch (SQLException | RuntimeException e) {
            return null;
        }
    }

    /** A method often clears or restores its tenant before JPA flushes. A key under which nothing was queued does not move the flush. */
    private boolean keepsFirst(JtaTransaction transaction, Router.Route route) {
        Router.Route queued = transaction.resources.get(queuedKey) instanceof Queued last ? last.route : null;
        return transaction.resources.get(this) instanceof FirstUse first && first.onlyDatabase
                && (route == null || first.flushing && (route.fallback() || route.equals(first.atCommit) && !route.equals(queued)));
    }

    private Branch branchFor(JtaTransaction transaction, Router.Route route) throws SQLException {
        Attempt attempt = transaction.attempt;
        attempt.checkUsable();
        FirstUse first = (FirstUse) transaction.resources.get(this);
        if (first == null) {
            first = new FirstUse(route, attempt.branchFor(target(required(route), front.declared)));
            transaction.resources.put(this, first);
            try {
                transaction.registerSynchronization(first);
            } catch (RollbackException | IllegalStateException e) {
                first.flushing = e instanceof IllegalStateException; // Otherwise there will be no flush.
            }
            return first.branch;
        }
        if (keepsFirst(transaction, route) || leadsTo(required(route), first.branch)) {
            return first.branch;
        }
        ParticipantDataSource target = target(route, false);
        first.onlyDatabase = false;
        if (first.branch.source.declared) {
            try {
                attempt.rename(first.branch, target(first.route, false), target.name);
            } catch (RejectedException e) {
                attempt.fail(e);
            }
        }
        return attempt.branchFor(target);
    }

    private boolean mirrors(ParticipantDataSource target, Branch branch) throws SQLException {
        Map<Object, Boolean> known = mirrors.computeIfAbsent(branch.source.state, pool -> Collections.synchronizedMap(new WeakHashMap<>()));
        if (!known.containsKey(target.state)) {
            try (Connection probe = target.connect()) {
                known.put(target.state, branch.use(() -> { }, null, () -> target.database(probe).mirrors(probe, branch.connection)));
            }
        }
        return known.get(target.state);
    }

    private ParticipantDataSource target(Router.Route route, boolean declared) {
        String name = declared ? front.name : Objects.requireNonNullElse(route.key(), front.name);
        return new ParticipantDataSource(name, route.source(), front.manager, declared,
                pools.computeIfAbsent(route.pool(), pool -> new ParticipantDataSource.PoolState(true, router.isOptional(pool))));
    }

    private Router.Route required(Router.Route route) throws SQLException {
        if (route == null) {
            front.connect().close(); // The application may expect its router's own error.
            throw new SQLException("the router of \"" + front.name + "\" has no pool for this thread; set its lookup key first");
        }
        return route;
    }
}

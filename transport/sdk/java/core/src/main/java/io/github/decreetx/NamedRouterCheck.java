package io.github.decreetx;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Warns if a router that is declared as one participant has pools that cannot share a name. It learns of a pool only when a transaction
 * uses it, because a tenant's database need not be up when the application starts. It is safe for concurrent use.
 */
final class NamedRouterCheck {
    private static final String REMEDY = " Remove the router from decree.participants, and register each pool under its lookup key.";

    private final ParticipantDataSource front;
    private volatile boolean hasPostgres;
    private volatile boolean hasMysql;
    /** For each name of a MySQL database, the first address at which it was written. */
    private final Map<String, String> primaries = new ConcurrentHashMap<>();
    /** The names that were also written at a second address. */
    private final Set<String> sharded = ConcurrentHashMap.newKeySet();
    /** The names for which a transaction has stayed on its connection instead of moving to a replica. */
    private final Set<String> replicated = ConcurrentHashMap.newKeySet();

    NamedRouterCheck(ParticipantDataSource front) {
        this.front = front;
    }

    void recordUse(Branch branch) {
        if (branch.postgres) {
            hasPostgres = true;
        } else if (branch.source.state.mysqlName != null) {
            hasMysql = true;
        }
        if (hasPostgres && hasMysql) {
            front.warnOnce("This router has both PostgreSQL and MySQL pools, but a participant is one database." + REMEDY);
        }
    }

    void recordStatement(Branch branch, String sql) {
        ParticipantDataSource.PoolState pool = branch.source.state;
        if (pool.mysqlName != null && !SqlText.onlyReads(sql)
                && !primaries.computeIfAbsent(pool.mysqlName, name -> pool.address).equals(pool.address)) {
            sharded.add(pool.mysqlName);
            warnIfAmbiguous(pool.mysqlName);
        }
    }

    void recordReplica(ParticipantDataSource.PoolState replica, Branch branch) {
        if (replica.mysqlName != null && !replica.address.equals(branch.source.state.address)) {
            replicated.add(replica.mysqlName);
            warnIfAmbiguous(replica.mysqlName);
        }
    }

    private void warnIfAmbiguous(String name) {
        if (sharded.contains(name) && replicated.contains(name)) {
            front.warnOnce("This router has replicas and several MySQL shards with the same database name. decree does not know whose replica "
                    + "a pool is, so a query for one shard's replica can run in another shard." + REMEDY);
        }
    }
}

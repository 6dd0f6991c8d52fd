package io.github.decreetx;

import java.sql.SQLException;
import javax.sql.DataSource;

/** Reports which pool a routing DataSource chooses. It is meant for framework integrations, and must be safe for concurrent use. */
public interface Router {
    /**
     * One choice of a router.
     *
     * @param pool identifies the database
     * @param source supplies the connection, and is either the pool or a DataSource in front of it
     * @param key the lookup key, which is also the name of the pool's participant, or null
     * @param fallback whether the thread has chosen no pool, so that this is the default one
     * @param leftAlone whether the pool is excluded or already takes part, so that the library must not enlist its connection
     */
    record Route(DataSource pool, DataSource source, String key, boolean fallback, boolean leftAlone) {}

    /** Returns the choice for the calling thread, or null if the thread has made none and there is no default. */
    Route route() throws SQLException;

    /** Returns whether the framework would keep a connection that it takes now, although the thread has no transaction. */
    boolean keepsConnections();

    /** Returns whether the framework keeps one connection for all users of the router on this thread, whatever their lookup key is. */
    boolean sharesConnection();

    /** Returns whether a write to this pool may commit separately from other resources if its participant is not registered. */
    boolean isOptional(DataSource pool);

    /** Returns whether the choice is made at a connection's first statement instead of in getConnection. */
    boolean isLazy();
}

package io.github.decreetx.tests;

import io.github.decreetx.Decree;
import java.util.concurrent.Callable;
import javax.sql.DataSource;

/** One way for a Java application to use its databases. */
interface Stack {
    Decree decree();

    DataSource source(String database);

    /** Runs work in a transaction as an application would that knows only JTA or Spring. A timeout of 0 is the default. */
    void transaction(int timeoutSeconds, Callable<?> work) throws Exception;

    /** Runs work while the thread's transaction is suspended. */
    void suspended(Callable<?> work) throws Exception;

    void insert(String database, long id, String note) throws Exception;

    /** Returns the row's note, or null. */
    String read(String database, long id) throws Exception;

    void execute(String database, String sql) throws Exception;

    void afterCommit(Runnable hook) throws Exception;
}

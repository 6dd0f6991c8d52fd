package io.github.decreetx;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.stream.Collectors;

/**
 * Records the unregistered pools that have committed writes of one transaction before its decision. If the transaction then fails, its
 * error must say so, because a caller would take a rollback to mean that it can retry. It is safe for concurrent use.
 */
final class SeparateCommits {
    /** The value is false for a pool whose commit failed without proof of a rollback. */
    private final Map<String, Boolean> confirmed = new ConcurrentSkipListMap<>();

    /** Returns a connection that records its commits in the transaction. */
    static Connection watch(Connection connection, JtaTransaction transaction) {
        return (Connection) ConnectionGuard.proxy(Connection.class, new Watcher(connection, transaction));
    }

    /** Returns the pool's own connection. */
    static Connection unwatched(Connection connection) {
        return Proxy.isProxyClass(connection.getClass()) && Proxy.getInvocationHandler(connection) instanceof Watcher watcher
                ? watcher.target : connection;
    }

    /** Returns the error's message, followed by what has committed despite it. */
    String describe(RuntimeException error) {
        return confirmed.isEmpty() ? error.getMessage() : error.getMessage() + "; " + note();
    }

    /** Returns the error for a block's caller. It has the same type and fields, and its message or the log says what has committed. */
    RuntimeException explain(RuntimeException error) {
        if (confirmed.isEmpty()) {
            return error;
        }
        if (!(error instanceof AbortedException) || SqlErrors.isRetryable(error)) { // A block with attempts does not throw the latter.
            System.getLogger(Decree.class.getName()).log(System.Logger.Level.WARNING, "A block failed: " + describe(error));
        }
        if (!(error instanceof AbortedException abort)) {
            return error;
        }
        String detail = abort.getMessage().split(": ", 2)[1] + "; " + note();
        return new AbortedException(abort.txid(), Json.members("code", abort.code(), "participant", abort.participant(), "detail", detail,
                "retry", abort.retry(), "no_rerun", abort.noRerun(), "values", abort.values()), abort.getCause());
    }

    private String note() {
        return confirmed.entrySet().stream().map(pool -> "its writes to \"" + pool.getKey() + (pool.getValue() ? "\" have" : "\" may have"))
                .collect(Collectors.joining(" and ", "", " already committed separately, so do not repeat the transaction"));
    }

    private record Watcher(Connection target, JtaTransaction transaction) implements InvocationHandler {
        @Override
        public Object invoke(Object proxy, Method method, Object[] args) throws SQLException {
            if (method.getDeclaringClass() == Object.class) {
                return ConnectionGuard.answerForProxy(proxy, method, args, target);
            }
            if (method.getName().equals("commit")) {
                for (Branch branch : transaction.attempt.connections()) {
                    if (branch.connection == proxy && branch.isOptional() && !branch.isDispensable()) {
                        commitWrites(branch.source);
                        return null;
                    }
                }
            }
            return ConnectionGuard.forward(target, method, args);
        }

        private void commitWrites(ParticipantDataSource source) throws SQLException {
            try {
                target.commit();
            } catch (SQLException e) {
                if (!SqlErrors.provesRollback(e)) {
                    transaction.separateCommits.confirmed.putIfAbsent(source.name, false);
                }
                throw e;
            }
            transaction.separateCommits.confirmed.put(source.name, true);
            if (transaction.isOpen()) {
                source.warnOnce("The application has committed a transaction of its own on this pool, which also commits what the JTA "
                        + "transaction had written there. If the pool is meant to commit alone, list its bean in decree.excluded-data-sources.");
            }
        }
    }
}

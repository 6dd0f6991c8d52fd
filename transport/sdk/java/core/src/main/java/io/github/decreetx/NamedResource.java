package io.github.decreetx;

import java.lang.reflect.Field;
import java.sql.Connection;
import java.util.concurrent.TimeUnit;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** An XAResource that knows its participant. */
class NamedResource implements XAResource {
    /** A session can lose its timeout when it reconnects, so the timeout is sent again this often. */
    private static final long TIMEOUT_REFRESH_NANOS = TimeUnit.SECONDS.toNanos(5);

    final XaParticipant participant;
    /** The driver's own connection if the database is PostgreSQL, and otherwise null. */
    volatile Connection postgres;
    private final XAResource target;
    /** The timeout that the resource has accepted. Setting it again would cost a round trip in each transaction. */
    private volatile int timeout = -1;
    private volatile long timeoutSentAt;

    NamedResource(XaParticipant participant, XAResource target) {
        this.participant = participant;
        this.target = target;
        if (target.getClass().getSimpleName().equals("PGXAConnection")) {
            XaErrors.quietly(() -> { // Asking for the connection would close the application's handle.
                Field connection = target.getClass().getDeclaredField("conn");
                connection.setAccessible(true);
                postgres = (Connection) connection.get(target);
            });
        }
    }

    static XAResource unwrap(XAResource resource) {
        return resource instanceof NamedResource named ? unwrap(named.target) : resource;
    }

    @Override
    public void start(Xid xid, int flags) throws XAException {
        target.start(xid, flags);
    }

    @Override
    public void end(Xid xid, int flags) throws XAException {
        target.end(xid, flags);
    }

    @Override
    public int prepare(Xid xid) throws XAException {
        checkNotFailed();
        return target.prepare(xid);
    }

    @Override
    public void commit(Xid xid, boolean onePhase) throws XAException {
        if (onePhase) {
            checkNotFailed();
        }
        target.commit(xid, onePhase);
    }

    /**
     * After an error, PostgreSQL turns a prepare or a commit into a rollback, and its driver reports success. The driver has the
     * transaction's state from the server's last response, whichever object got the error. If a wrapper hides it, a query has to find out.
     */
    private void checkNotFailed() throws XAException {
        Object state = XaErrors.get(postgres, "getTransactionState");
        if (state != null ? state.toString().equals("FAILED") : postgres != null && !XaErrors.quietly(() -> XaMarkers.ask(postgres, "SELECT true"))) {
            var failure = new XAException("PostgreSQL has discarded the transaction's work after an SQL error that the application caught; "
                    + "let the error propagate, or roll back to a savepoint");
            failure.errorCode = XAException.XA_RBROLLBACK;
            throw failure;
        }
    }

    @Override
    public void rollback(Xid xid) throws XAException {
        target.rollback(xid);
    }

    @Override
    public void forget(Xid xid) throws XAException {
        target.forget(xid);
    }

    @Override
    public Xid[] recover(int flags) throws XAException {
        return target.recover(flags);
    }

    @Override
    public boolean isSameRM(XAResource other) throws XAException {
        return other instanceof NamedResource named && named.participant == participant || target.isSameRM(unwrap(other));
    }

    @Override
    public int getTransactionTimeout() throws XAException {
        return target.getTransactionTimeout();
    }

    @Override
    public boolean setTransactionTimeout(int seconds) throws XAException {
        if (seconds >= 0 && seconds == timeout && System.nanoTime() - timeoutSentAt < TIMEOUT_REFRESH_NANOS) {
            return true;
        }
        boolean accepted = target.setTransactionTimeout(seconds);
        timeoutSentAt = System.nanoTime();
        timeout = accepted ? seconds : -1;
        return accepted;
    }
}

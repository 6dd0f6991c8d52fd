package io.github.decreetx;

import java.util.concurrent.TimeUnit;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** An XAResource that knows its participant. */
class NamedResource implements XAResource {
    /** A session can lose its timeout when it reconnects, so the timeout is sent again this often. */
    private static final long TIMEOUT_REFRESH_NANOS = TimeUnit.SECONDS.toNanos(5);

    final XaParticipant participant;
    private final XAResource target;
    /** The timeout that the resource has accepted. Setting it again would cost a round trip in each transaction. */
    private volatile int timeout = -1;
    private volatile long timeoutSentAt;

    NamedResource(XaParticipant participant, XAResource target) {
        this.participant = participant;
        this.target = target;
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
        return target.prepare(xid);
    }

    @Override
    public void commit(Xid xid, boolean onePhase) throws XAException {
        target.commit(xid, onePhase);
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

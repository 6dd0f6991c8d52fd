package io.github.decreetx;

import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** An XAResource that knows its participant. */
class NamedResource implements XAResource {
    final XaParticipant participant;
    private final XAResource target;
    /** The timeout that the resource has accepted. Setting it again would cost a round trip in each transaction. */
    private volatile int timeout = -1;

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
        boolean accepted = seconds >= 0 && seconds == timeout || target.setTransactionTimeout(seconds);
        timeout = accepted ? seconds : -1;
        return accepted;
    }
}

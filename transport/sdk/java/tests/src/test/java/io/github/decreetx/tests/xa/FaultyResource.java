package io.github.decreetx.tests.xa;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.XaParticipant.Kind;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** A resource manager in memory that follows the XA standard, and returns the codes that real servers cannot be made to return. */
final class FaultyResource implements XAResource {
    /** The calls for branches, such as "commit" or "suspend". */
    final List<String> calls = new CopyOnWriteArrayList<>();
    /** The branches that are prepared, or have ended heuristically. */
    final Set<Xid> listed = ConcurrentHashMap.newKeySet();
    final AtomicInteger connections = new AtomicInteger();
    volatile Consumer<String> onCall = call -> { };
    volatile Consumer<Xid> onCommit = xid -> { };
    volatile int vote = XA_OK;
    volatile int timeout;
    volatile Xid last;

    /** Each thread has its own faults, so that recovery cannot take one that is meant for a transaction. */
    private final ThreadLocal<Map<String, Integer>> faults = ThreadLocal.withInitial(HashMap::new);
    private final Map<Xid, Integer> heuristics = new ConcurrentHashMap<>();

    XaParticipant declare(Decree decree, String name, Kind kind) {
        return decree.xaParticipant(name, kind, () -> {
            connections.incrementAndGet();
            return new XaParticipant.Connection(this, () -> { });
        });
    }

    /** Makes this thread's next such call fail. The code is the name of a constant of XAException, or "unchecked". */
    void failOnce(String call, String code) throws ReflectiveOperationException {
        faults.get().put(call, code.equals("unchecked") ? 0 : XAException.class.getField(code).getInt(null));
    }

    String txid() {
        return Cluster.txid(last);
    }

    private void call(String name, Xid xid) throws XAException {
        onCall.accept(name);
        calls.add(name);
        Integer code = heuristics.containsKey(xid) ? heuristics.get(xid) : faults.get().remove(name);
        if (code == null) {
            return;
        } else if (code == 0) {
            throw new IllegalStateException("a bug in the driver");
        } else if (code >= XAException.XA_HEURMIX && code <= XAException.XA_HEURHAZ) {
            heuristics.put(xid, code);
            listed.add(xid);
        } else if (code >= XAException.XA_RBBASE || code == XAException.XAER_NOTA || code == XAException.XAER_RMERR) {
            listed.remove(xid);
        }
        throw new XAException(code);
    }

    @Override
    public void start(Xid xid, int flags) throws XAException {
        last = xid;
        call(Map.of(TMNOFLAGS, "start", TMJOIN, "join", TMRESUME, "resume").get(flags), xid);
    }

    @Override
    public void end(Xid xid, int flags) throws XAException {
        call(Map.of(TMSUCCESS, "end", TMFAIL, "fail", TMSUSPEND, "suspend").get(flags), xid);
    }

    @Override
    public int prepare(Xid xid) throws XAException {
        if (vote == XA_OK) {
            listed.add(xid);
        }
        call("prepare", xid);
        return vote;
    }

    @Override
    public void commit(Xid xid, boolean onePhase) throws XAException {
        onCommit.accept(xid);
        call(onePhase ? "one-phase" : "commit", xid);
        if (!onePhase && !listed.remove(xid)) {
            throw new XAException(XAException.XAER_NOTA);
        }
    }

    @Override
    public void rollback(Xid xid) throws XAException {
        call("rollback", xid);
        listed.remove(xid);
    }

    @Override
    public void forget(Xid xid) throws XAException {
        heuristics.remove(xid);
        call("forget", xid);
        listed.remove(xid);
    }

    @Override
    public Xid[] recover(int flags) {
        onCall.accept("recover");
        return (flags & TMSTARTRSCAN) == 0 ? null : listed.toArray(Xid[]::new);
    }

    @Override
    public boolean isSameRM(XAResource other) {
        return other == this;
    }

    @Override
    public int getTransactionTimeout() {
        return timeout;
    }

    @Override
    public boolean setTransactionTimeout(int seconds) {
        timeout = seconds;
        return true;
    }
}

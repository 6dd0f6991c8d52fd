package io.github.decreetx.spring;

import io.github.decreetx.XaParticipant;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import javax.transaction.xa.XAResource;

/**
 * Tracks the branch of one XA connection or session. A timeout ends the branch from another thread, and a driver would then commit
 * each further statement or message separately.
 */
final class XaGuard {
    private final ReentrantLock lock = new ReentrantLock();
    private final XAResource resource;
    private volatile boolean active;
    private volatile boolean unfinished;

    XaGuard(XaParticipant participant, XAResource target) {
        resource = participant.wrap(XaProxy.of(XAResource.class, target, this::track));
    }

    /** Returns the resource to enlist. */
    XAResource resource() {
        return resource;
    }

    /** Returns whether the branch has ended without a commit or a rollback. It may be prepared, so the connection must not be reused. */
    boolean isInDoubt() {
        return unfinished && !active;
    }

    /** Makes a call inside the branch, which cannot end until the call returns. */
    Object run(XaProxy.Call call, Function<String, Exception> error) throws Throwable {
        lock.lock();
        try {
            if (!active) {
                throw error.apply("cannot call " + call.name() + ", because the connection's transaction has ended or timed out");
            }
            return call.proceed();
        } finally {
            lock.unlock();
        }
    }

    private Object track(XaProxy.Call call) throws Throwable {
        if (call.name().equals("start")) {
            unfinished = true;
        } else if (call.name().equals("end")) {
            active = false;
        }
        lock.lock();
        try {
            Object result = call.proceed();
            switch (call.name()) {
                case "start" -> active = true;
                case "prepare" -> unfinished = !result.equals(XAResource.XA_RDONLY);
                case "commit", "rollback" -> unfinished = false;
                default -> { }
            }
            return result;
        } finally {
            lock.unlock();
        }
    }
}

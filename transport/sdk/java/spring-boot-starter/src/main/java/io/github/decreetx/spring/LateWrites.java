package io.github.decreetx.spring;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.transaction.Synchronization;
import java.util.HashSet;
import java.util.Set;
import org.hibernate.FlushMode;
import org.hibernate.Session;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.transaction.jta.platform.spi.JtaPlatform;
import org.hibernate.event.spi.DeleteContext;
import org.hibernate.event.spi.DeleteEvent;
import org.hibernate.event.spi.DeleteEventListener;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeContext;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.event.spi.PersistContext;
import org.hibernate.event.spi.PersistEvent;
import org.hibernate.event.spi.PersistEventListener;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;

/**
 * Flushes a session again if it is used after its flush at the commit, usually by an entity listener of another database. Hibernate flushes
 * each session once, and would drop that write. Asking every session whether it is dirty would cost as much as a second flush, so only
 * those that have had an event are flushed. Hibernate loads this as a service.
 */
public final class LateWrites implements Integrator {
    /** Stops entity listeners that keep writing to each other's databases. */
    private static final int MAX_FLUSHES = 100;

    /** The state of one commit, which is owned by its thread. */
    private static final class Commit {
        /** The sessions that have not been used since their flush. */
        final Set<Session> flushed = new HashSet<>();
        int flushes;
    }

    /** Must be called before a session's flush at the commit. */
    static void startWatching(DecreeTransactionManager manager) {
        if (manager.getResource(Commit.class) == null) {
            manager.putResource(Commit.class, new Commit());
        }
    }

    @Override
    public void integrate(Metadata metadata, BootstrapContext context, SessionFactoryImplementor factory) {
        if (context.getServiceRegistry().getService(JtaPlatform.class) instanceof HibernatePlatform platform) {
            var listener = new Listener(platform.locateTransactionManager());
            var registry = factory.getEventEngine().getListenerRegistry();
            registry.getEventListenerGroup(EventType.FLUSH).appendListener(event -> listener.onFlushed(event.getSession()));
            registry.getEventListenerGroup(EventType.PERSIST).appendListener(listener);
            registry.getEventListenerGroup(EventType.MERGE).appendListener(listener);
            registry.getEventListenerGroup(EventType.DELETE).appendListener(listener);
            // The caller may change what it has found or queried.
            registry.getEventListenerGroup(EventType.LOAD).appendListener((event, type) -> listener.onUse(event.getSession()));
            registry.getEventListenerGroup(EventType.AUTO_FLUSH).appendListener(event -> listener.onUse(event.getSession()));
        }
    }

    @Override
    public void disintegrate(SessionFactoryImplementor factory, SessionFactoryServiceRegistry services) {}

    /** The methods with a context are called for cascades, which follow another event. */
    private record Listener(DecreeTransactionManager manager) implements PersistEventListener, MergeEventListener, DeleteEventListener {
        /** Returns null unless the thread's transaction has begun to commit. */
        private Commit commit() {
            return manager.getTransaction() == null ? null : (Commit) manager.getResource(Commit.class);
        }

        void onFlushed(Session session) {
            if (commit() instanceof Commit commit) {
                commit.flushed.add(session);
            }
        }

        void onUse(Session session) {
            if (commit() instanceof Commit commit && commit.flushed.remove(session)) {
                manager.registerInterposedSynchronization(new Synchronization() {
                    @Override
                    public void beforeCompletion() {
                        flushAgain(commit, session);
                    }

                    @Override
                    public void afterCompletion(int status) {}
                });
            }
        }

        private void flushAgain(Commit commit, Session session) {
            if (commit.flushed.contains(session) || !session.isOpen() || session.getHibernateFlushMode() == FlushMode.MANUAL) {
                return;
            }
            if (++commit.flushes > MAX_FLUSHES) {
                throw manager.refuse("entity listeners are still writing to each other's databases after " + MAX_FLUSHES
                        + " flushes at the commit; make sure that a listener's write does not call that listener again");
            }
            session.flush();
        }

        @Override
        public void onPersist(PersistEvent event) {
            onUse(event.getSession());
        }

        @Override
        public void onPersist(PersistEvent event, PersistContext context) {}

        @Override
        public void onMerge(MergeEvent event) {
            onUse(event.getSession());
        }

        @Override
        public void onMerge(MergeEvent event, MergeContext context) {}

        @Override
        public void onDelete(DeleteEvent event) {
            onUse(event.getSession());
        }

        @Override
        public void onDelete(DeleteEvent event, DeleteContext context) {}
    }
}

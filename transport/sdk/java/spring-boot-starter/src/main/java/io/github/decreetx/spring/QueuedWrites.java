package io.github.decreetx.spring;

import io.github.decreetx.ParticipantDataSource;
import javax.sql.DataSource;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.jdbc.connections.spi.ConnectionProvider;
import org.hibernate.engine.spi.SessionFactoryImplementor;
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

/** Notifies a router about persist, merge and remove, which run no statement until the flush. Hibernate loads this as a service. */
public final class QueuedWrites implements Integrator {
    @Override
    public void integrate(Metadata metadata, BootstrapContext context, SessionFactoryImplementor factory) {
        ConnectionProvider connections = context.getServiceRegistry().getService(ConnectionProvider.class);
        ParticipantDataSource source = connections != null && connections.isUnwrappableAs(DataSource.class)
                ? SpringRouter.unwrap(connections.unwrap(DataSource.class), ParticipantDataSource.class) : null;
        if (source != null) {
            SpringRouter.REPORTING_QUEUED_WRITES.add(source);
            var registry = factory.getEventEngine().getListenerRegistry();
            registry.getEventListenerGroup(EventType.PERSIST).prependListener(new Listener(source));
            registry.getEventListenerGroup(EventType.MERGE).prependListener(new Listener(source));
            registry.getEventListenerGroup(EventType.DELETE).prependListener(new Listener(source));
            if (SpringRouter.find(connections.unwrap(DataSource.class)) != null) {
                new EntityOrigins(source).register(registry);
            }
        }
    }

    @Override
    public void disintegrate(SessionFactoryImplementor factory, SessionFactoryServiceRegistry services) {}

    /** The methods with a context are called for cascades, which go where their parent does. */
    private record Listener(ParticipantDataSource source) implements PersistEventListener, MergeEventListener, DeleteEventListener {
        @Override
        public void onPersist(PersistEvent event) {
            source.recordQueuedWrite(event.getSession().getActionQueue()::hasAnyQueuedActions);
        }

        @Override
        public void onPersist(PersistEvent event, PersistContext context) {}

        @Override
        public void onMerge(MergeEvent event) {
            source.recordQueuedWrite(event.getSession().getActionQueue()::hasAnyQueuedActions);
        }

        @Override
        public void onMerge(MergeEvent event, MergeContext context) {}

        @Override
        public void onDelete(DeleteEvent event) {
            source.recordQueuedWrite(event.getSession().getActionQueue()::hasAnyQueuedActions);
        }

        @Override
        public void onDelete(DeleteEvent event, DeleteContext context) {}
    }
}

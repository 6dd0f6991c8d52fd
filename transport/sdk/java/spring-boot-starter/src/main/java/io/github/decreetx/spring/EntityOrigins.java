package io.github.decreetx.spring;

import io.github.decreetx.ParticipantDataSource;
import java.lang.reflect.Method;
import java.sql.SQLException;
import org.hibernate.Hibernate;
import org.hibernate.collection.spi.AbstractPersistentCollection;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SharedSessionContractImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.AbstractCollectionEvent;
import org.hibernate.event.spi.AbstractEvent;
import org.hibernate.event.spi.DeleteContext;
import org.hibernate.event.spi.DeleteEvent;
import org.hibernate.event.spi.DeleteEventListener;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostInsertEvent;
import org.hibernate.event.spi.PostInsertEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Reports to a router where each entity has come from, so that it can refuse a change that would go to another database. Under JTA, Hibernate
 * asks the router again for each statement. An entity is represented by its EntityEntry, which lives as long as the entity is managed.
 */
record EntityOrigins(ParticipantDataSource source) implements PostInsertEventListener, DeleteEventListener {
    /** Its return type differs between Hibernate 6 and 7, so a direct call would link with only one of them. */
    private static final Method GET_SESSION = ClassUtils.getMethod(AbstractEvent.class, "getSession");

    void register(EventListenerRegistry registry) {
        registry.getEventListenerGroup(EventType.POST_LOAD).prependListener(event -> {
            if (!event.getPersister().canReadFromCache()) { // A cache hit runs no statement.
                record(event.getSession(), event.getEntity());
            }
        });
        registry.getEventListenerGroup(EventType.POST_INSERT).prependListener(this);
        registry.getEventListenerGroup(EventType.DELETE).prependListener(this);
        registry.getEventListenerGroup(EventType.PRE_UPDATE).appendListener(event -> {
            check(sessionOf(event), event.getEntity());
            return false;
        });
        registry.getEventListenerGroup(EventType.PRE_COLLECTION_UPDATE).appendListener(this::checkOwner);
        registry.getEventListenerGroup(EventType.PRE_COLLECTION_REMOVE).appendListener(this::checkOwner);
        registry.getEventListenerGroup(EventType.PRE_COLLECTION_RECREATE).appendListener(this::checkOwner);
    }

    @Override
    public void onPostInsert(PostInsertEvent event) {
        record(sessionOf(event), event.getEntity());
    }

    @Override
    public boolean requiresPostCommitHandling(EntityPersister persister) {
        return false;
    }

    @Override
    public void onDelete(DeleteEvent event) {
        if (Hibernate.isInitialized(event.getObject())) {
            check(event.getSession(), Hibernate.unproxy(event.getObject()));
        }
    }

    @Override
    public void onDelete(DeleteEvent event, DeleteContext context) {}

    private void record(SharedSessionContractImplementor session, Object entity) {
        if (entryOf(session, entity) instanceof EntityEntry entry) {
            source.recordOrigin(entry);
        }
    }

    /** In a stateless session, the event's own getSession would throw. */
    private void checkOwner(AbstractCollectionEvent event) {
        if (event.getCollection() instanceof AbstractPersistentCollection<?> collection) {
            check(collection.getSession(), event.getAffectedOwnerOrNull());
        }
    }

    private void check(SharedSessionContractImplementor session, Object entity) {
        try {
            if (entryOf(session, entity) instanceof EntityEntry entry) {
                source.checkOrigin(entry);
            }
        } catch (SQLException e) {
            throw session.getJdbcServices().getSqlExceptionHelper().convert(e, "cannot compare two databases of a router");
        }
    }

    private static SharedSessionContractImplementor sessionOf(AbstractEvent event) {
        return (SharedSessionContractImplementor) ReflectionUtils.invokeMethod(GET_SESSION, event);
    }

    /** The events of a stateless session may have no session. */
    private static EntityEntry entryOf(SharedSessionContractImplementor session, Object entity) {
        return session == null || entity == null ? null : session.getPersistenceContextInternal().getEntry(entity);
    }
}

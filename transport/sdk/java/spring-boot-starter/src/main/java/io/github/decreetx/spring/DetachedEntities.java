package io.github.decreetx.spring;

import static org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer.UNFETCHED_PROPERTY;

import io.github.decreetx.Block;
import io.github.decreetx.DecreeTransactionManager;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import org.hibernate.SessionEventListener;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.type.Type;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Stops a block's retry from committing without a change to an entity that was loaded before the block. With open-in-view, such an entity
 * is managed during the first attempt, but the rollback detaches it. A retry may still read it, or load it again and change the new object.
 */
final class DetachedEntities {
    private DetachedEntities() {}

    static <T, E extends Exception> Block.Work<T, E> guard(Block.Work<T, E> work, DecreeTransactionManager manager) {
        var loaded = new AtomicReference<List<Loaded>>();
        return tx -> {
            if (loaded.get() == null) {
                loaded.set(managedEntities());
                return work.run(tx);
            }
            loaded.get().forEach(Loaded::noteLazyLoads);
            List<Object[]> before = loaded.get().stream().map(Loaded::currentState).toList();
            T value = work.run(tx);
            for (int i = 0; i < before.size(); i++) {
                if (loaded.get().get(i).hasLostChange(before.get(i))) {
                    throw manager.refuse("the block's retry would lose or repeat a change to a " + loaded.get().get(i).entry.getEntityName()
                            + ", because that entity was loaded before the block, and the first attempt's rollback has detached it; "
                            + "load it inside the block's function");
                }
            }
            return value;
        };
    }

    private static List<Loaded> managedEntities() {
        List<Loaded> entities = new ArrayList<>();
        for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
            if (resource instanceof EntityManagerHolder holder && holder.getEntityManager().getDelegate() instanceof SessionImplementor session) {
                List<Loaded> own = Arrays.stream(session.getPersistenceContextInternal().reentrantSafeEntityEntries())
                        .filter(managed -> managed.getValue().getLoadedState() != null) // Otherwise it is read-only.
                        .map(managed -> new Loaded(session, managed.getKey(), managed.getValue())).toList();
                if (entities.addAll(own)) {
                    session.getEventListenerManager().addListener(new BeforeFlush(own));
                }
            }
        }
        return entities;
    }

    /** After a flush, a collection no longer says whether it has changed. */
    private record BeforeFlush(List<Loaded> entities) implements SessionEventListener {
        @Override
        public void flushStart() {
            entities.forEach(Loaded::noteLazyLoads);
        }

        @Override
        public void partialFlushStart() {
            flushStart();
        }
    }

    /** An entity that was managed when the block began. */
    private static final class Loaded {
        private final SessionImplementor session;
        private final Object entity;
        private final EntityEntry entry;
        private final Type[] types;
        /** The values as Hibernate has loaded them. Its collections are the entity's own objects. */
        private final Object[] loaded;
        /** A copy of the values at the start of the block. */
        private final Object[] initial;
        private final boolean changedBeforeBlock;

        Loaded(SessionImplementor session, Object entity, EntityEntry entry) {
            this.session = session;
            this.entity = entity;
            this.entry = entry;
            types = entry.getPersister().getPropertyTypes();
            loaded = entry.getLoadedState().clone();
            initial = currentState();
            changedBeforeBlock = differ(initial, copy(loaded))
                    || Arrays.stream(loaded).anyMatch(value -> value instanceof PersistentCollection<?> collection && collection.isDirty());
        }

        /** Reading a lazy collection is no change. If it has changed since it was read, its initial value becomes null, which always differs. */
        void noteLazyLoads() {
            for (int i = 0; i < loaded.length; i++) {
                if (initial[i] == UNFETCHED_PROPERTY && loaded[i] instanceof PersistentCollection<?> collection) {
                    initial[i] = collection.isDirty() ? null : copy(types[i], collection);
                }
            }
        }

        /**
         * If only the first attempt has changed the object, the function has either got it from a query, or has assigned the same value
         * again. Only in the first case does the retry have another object with a change.
         */
        boolean hasLostChange(Object[] beforeRetry) {
            Object reloaded = session.getPersistenceContextInternal().getEntity(entry.getEntityKey());
            if (reloaded == entity) {
                return false; // Its EntityManager is not part of the transaction.
            }
            Object[] now = currentState();
            return changedBeforeBlock || differ(now, beforeRetry)
                    || differ(now, initial) && (reloaded == null || !differ(copy(entry.getPersister().getValues(reloaded)), initial));
        }

        Object[] currentState() {
            return copy(entry.getPersister().getValues(entity));
        }

        private Object[] copy(Object[] values) {
            return IntStream.range(0, types.length).mapToObj(i -> copy(types[i], values[i])).toArray();
        }

        /** Hibernate does not copy collections, but its description of one names each element, and loads nothing. */
        private Object copy(Type type, Object value) {
            if (value == UNFETCHED_PROPERTY || value instanceof PersistentCollection<?> lazy && !lazy.wasInitialized() && !lazy.isDirty()) {
                return UNFETCHED_PROPERTY;
            }
            return type.isCollectionType() ? type.toLoggableString(value, session.getFactory()) : type.deepCopy(value, session.getFactory());
        }

        /** A value that is not loaded in the later state cannot have changed. */
        private boolean differ(Object[] later, Object[] earlier) {
            return IntStream.range(0, types.length)
                    .anyMatch(i -> later[i] != UNFETCHED_PROPERTY && later[i] != earlier[i] && !isEqual(types[i], later[i], earlier[i]));
        }

        private boolean isEqual(Type type, Object later, Object earlier) {
            if (later == null || earlier == null || earlier == UNFETCHED_PROPERTY) {
                return false;
            }
            return type.isCollectionType() ? later.equals(earlier) : type.isEqual(later, earlier, session.getFactory());
        }
    }
}

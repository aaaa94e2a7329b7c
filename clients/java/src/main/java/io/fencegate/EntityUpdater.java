package io.fencegate;

import java.util.ArrayList;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BiPredicate;
import java.util.stream.IntStream;
import org.hibernate.Hibernate;
import org.hibernate.LockMode;
import org.hibernate.StaleObjectStateException;
import org.hibernate.UnresolvableObjectException;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CollectionEntry;
import org.hibernate.engine.spi.CollectionKey;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.EntityHolder;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventSource;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.EntityType;
import org.hibernate.type.Type;

/**
 * Gives a session's entities the values of copies that another session has just loaded. It touches only what differs,
 * and keeps unsaved changes. {@code refresh} wouldn't do: it drops those, also in children, and needs a query for each entity.
 */
final class EntityUpdater {
    private final SessionImplementor session;
    private final List<ReplacedCollection> replaced = new ArrayList<>();
    /** The entities that were detached because their rows are gone. */
    private final Map<Object, EntitySnapshot> gone = new IdentityHashMap<>(1);

    EntityUpdater(SessionImplementor session) {
        this.session = session;
    }

    static boolean isLoaded(Object value) {
        return value != null && value != LazyPropertyInitializer.UNFETCHED_PROPERTY && Hibernate.isInitialized(value);
    }

    /** The copy is null if the row is gone. True if a row has changed. */
    boolean update(Map<Object, Object> copies, SessionImplementor reader) {
        List<Object> leaving = new ArrayList<>();
        copies.forEach((entity, copy) -> {
            // A row of another subclass needs a new entity. The flush of a changed one fails, as without the library.
            if ((copy == null || copy.getClass() != entity.getClass()) && new OrmChanges(session).of(entity).isEmpty()) {
                leaving.add(entity);
                gone.put(entity, new EntitySnapshot(session.getPersistenceContext().getEntry(entity).getPersister(), entity));
            }
        });
        leaving.forEach(session::detach);
        boolean hasChanged = !leaving.isEmpty();
        for (Map.Entry<Object, Object> pair : copies.entrySet()) {
            if (pair.getValue() != null && session.getPersistenceContext().isEntryFor(pair.getKey())) {
                hasChanged |= update(pair.getKey(), pair.getValue(), reader);
            }
        }
        return hasChanged;
    }

    /** Runs before a flush. Hibernate would ignore the changes of what this class has taken out of the session. */
    void passChangesOn() {
        replaced.forEach(ReplacedCollection::passChangesOn);
        gone.keySet().removeIf(session.getPersistenceContext()::isEntryFor);
        for (Map.Entry<Object, EntitySnapshot> each : gone.entrySet()) {
            Object entity = each.getKey();
            if (!each.getValue().matches(entity)) {
                throw new StaleObjectStateException(gone.remove(entity).persister().getEntityName(), idOf(entity));
            }
        }
    }

    /** Throws what a refresh would throw if the entity were still in the session. */
    void requireRow(Object entity) {
        if (isLoaded(entity) && gone.containsKey(Hibernate.unproxy(entity))) {
            throw new UnresolvableObjectException(idOf(entity), gone.get(Hibernate.unproxy(entity)).persister().getEntityName());
        }
    }

    private boolean update(Object entity, Object copy, SessionImplementor reader) {
        EntityEntry entry = session.getPersistenceContext().getEntry(entity);
        EntityPersister persister = entry.getPersister();
        Set<Integer> unsaved = new OrmChanges(session).of(entity);
        // With the row's new version, a change that comes from an old value would pass the application's own check.
        if (!persister.isInstance(copy) || persister.isVersioned() && !unsaved.isEmpty()) {
            return false;
        }
        Type[] types = persister.getPropertyTypes();
        Object[] values = persister.getValues(entity);
        Object[] newer = persister.getValues(copy);
        boolean hasChanged = false;
        for (int at = 0; at < types.length; at++) {
            if (unsaved.contains(at) || values[at] == LazyPropertyInitializer.UNFETCHED_PROPERTY) {
                continue;
            }
            if (newer[at] == LazyPropertyInitializer.UNFETCHED_PROPERTY && persister instanceof LazyPropertyInitializer lazy) {
                // This loads its whole group.
                lazy.initializeLazyProperty(persister.getPropertyNames()[at], copy, reader);
                newer = persister.getValues(copy);
            }
            if (!match(types[at], values[at], newer[at])) {
                set(entity, entry, at, newValue(types[at], entity, values[at], newer[at]));
                hasChanged = true;
            }
        }
        if (hasChanged) {
            forgetUniqueKeys(entity, entry);
        }
        if (hasChanged && unsaved.isEmpty()) {
            runPostLoad(entity, entry);
        }
        return hasChanged;
    }

    private void set(Object entity, EntityEntry entry, int at, Object value) {
        EntityPersister persister = entry.getPersister();
        persister.setValue(entity, at, value);
        if (entry.getLoadedState() == null) {
            return;
        }
        entry.getLoadedState()[at] = persister.getPropertyTypes()[at].deepCopy(value, session.getFactory());
        if (persister.isVersioned() && at == persister.getVersionMapping().getVersionAttribute().getStateArrayPosition()) {
            // No other method sets only the version.
            LockMode held = entry.getLockMode();
            entry.forceLocked(entity, value);
            entry.setLockMode(held);
        }
    }

    private Object newValue(Type type, Object entity, Object value, Object newer) {
        if (value instanceof PersistentCollection<?> older) {
            return newCollection(type, entity, older);
        }
        if (type instanceof EntityType reference && newer != null) {
            boolean isEager = isLoaded(value) || isLoaded(newer);
            return session.internalLoad(reference.getAssociatedEntityName(), idOf(newer), isEager, false);
        }
        if (type instanceof ComponentType embedded && value != null && newer != null && value.getClass() == newer.getClass()) {
            Type[] types = embedded.getSubtypes();
            Object[] parts = embedded.getPropertyValues(value);
            Object[] newerParts = embedded.getPropertyValues(newer);
            for (int at = 0; at < types.length; at++) {
                if (!match(types[at], parts[at], newerParts[at])) {
                    parts[at] = newValue(types[at], entity, parts[at], newerParts[at]);
                }
            }
            return embedded.replacePropertyValues(value, parts, session);
        }
        return newer == null ? null : type.replace(newer, value, session, entity, new IdentityHashMap<>());
    }

    /** The application may be iterating over the older collection, so that one stays as it is. */
    private Object newCollection(Type type, Object entity, PersistentCollection<?> older) {
        PersistenceContext context = session.getPersistenceContext();
        CollectionEntry entry = context.removeCollectionEntry(older);
        context.removeCollectionByKey(new CollectionKey(entry.getLoadedPersister(), entry.getLoadedKey()));
        older.unsetSession(session);
        Object collection = type.assemble(type.disassemble(older, session, entity), session, entity);
        Hibernate.initialize(collection);
        replaced.add(new ReplacedCollection(older, collection));
        return collection;
    }

    /** Hibernate also finds an entity by its unique keys, as for a one-to-one. Only the removal of its holder forgets those. */
    private void forgetUniqueKeys(Object entity, EntityEntry entry) {
        PersistenceContext context = session.getPersistenceContext();
        EntityHolder holder = context.removeEntityHolder(entry.getEntityKey());
        context.addEntityHolder(entry.getEntityKey(), entity).setEntityEntry(entry);
        if (holder != null && holder.getProxy() != null) {
            context.addProxy(entry.getEntityKey(), holder.getProxy());
        }
    }

    private void runPostLoad(Object entity, EntityEntry entry) {
        PostLoadEvent event = new PostLoadEvent((EventSource) session).setEntity(entity).setId(entry.getId());
        session.getFactory().getServiceRegistry().requireService(EventListenerRegistry.class).getEventListenerGroup(EventType.POST_LOAD)
            .fireEventOnEachListener(event.setPersister(entry.getPersister()), PostLoadEventListener::onPostLoad);
    }

    private boolean match(Type type, Object value, Object newer) {
        if (type instanceof CollectionType collection) {
            // An unloaded one reads new rows anyway. Any other than Hibernate's own is the application's, or is being loaded.
            return !(value instanceof PersistentCollection<?> own && own.wasInitialized() && !own.isDirty()
                && session.getPersistenceContext().getCollectionEntry(own) != null) || matchElements(collection, value, newer);
        }
        if (value == null || newer == null) {
            return value == newer;
        }
        if (type instanceof ComponentType embedded && value.getClass() == newer.getClass()) {
            Type[] types = embedded.getSubtypes();
            Object[] parts = embedded.getPropertyValues(value);
            Object[] newerParts = embedded.getPropertyValues(newer);
            return IntStream.range(0, types.length).allMatch(at -> match(types[at], parts[at], newerParts[at]));
        }
        if (type instanceof EntityType reference) {
            // Its own comparison would take a one-to-one's new partner for the old one, because both refer to this entity.
            Type id = reference.getAssociatedEntityPersister(session.getFactory()).getIdentifierType();
            return id.isEqual(idOf(value), idOf(newer), session.getFactory())
                && !(isLoaded(value) && gone.containsKey(Hibernate.unproxy(value)));
        }
        return type.isAnyType()
            ? type.isEqual(value, newer, session.getFactory())
            : OrmChanges.areCopiesEqual(type, value, newer, session.getFactory());
    }

    private Object idOf(Object entity) {
        return session.getFactory().getPersistenceUnitUtil().getIdentifier(entity);
    }

    private boolean matchElements(CollectionType type, Object collection, Object newer) {
        Type elementType = type.getElementType(session.getFactory());
        BiPredicate<Object, Object> matches = (element, other) -> match(elementType, element, other);
        if (collection instanceof Map<?, ?> map && newer instanceof Map<?, ?> other) {
            return map.keySet().equals(other.keySet()) && map.keySet().stream().allMatch(key -> matches.test(map.get(key), other.get(key)));
        }
        if (collection instanceof Set<?> set && newer instanceof Set<?> other) {
            return Contents.matchInAnyOrder(set, other, matches);
        }
        return collection instanceof Collection<?> list && newer instanceof Collection<?> other
            && Contents.matchInOrder(list, other, matches);
    }
}

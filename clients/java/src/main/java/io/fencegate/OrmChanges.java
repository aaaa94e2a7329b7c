package io.fencegate;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.BiPredicate;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.CascadeStyle;
import org.hibernate.engine.spi.CascadingActions;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.type.ComponentType;
import org.hibernate.type.OneToOneType;
import org.hibernate.type.Type;

/**
 * Finds the unsaved changes of a session. {@code Session.isDirty} wouldn't do: it takes each value without {@code equals} for
 * a change, and in Hibernate 6 it runs the application's {@code PreUpdate} methods.
 */
record OrmChanges(SessionImplementor session) {
    /** Compares two results of {@code type.deepCopy}. A cache's form is the column's value for JSON and for converted attributes. */
    static boolean areCopiesEqual(Type type, Object one, Object other, SessionFactoryImplementor factory) {
        return type.isEqual(one, other) || Contents.areEqual(one, other) || haveSameCacheForm(type, one, other, factory);
    }

    @SuppressWarnings("removal") // Hibernate 6.6 has the action queue only here.
    boolean exist() {
        return session.getActionQueue().hasAnyQueuedActions() || existExceptIn(Set.of());
    }

    /** Looks only at entities and their collections, and not at what waits to be inserted or deleted. */
    boolean existExceptIn(Set<Object> entities) {
        for (Map.Entry<Object, EntityEntry> managed : session.getPersistenceContext().reentrantSafeEntityEntries()) {
            if (!entities.contains(managed.getKey()) && isChanged(managed.getKey(), managed.getValue())) {
                return true;
            }
        }
        List<PersistentCollection<?>> collections = new ArrayList<>();
        session.getPersistenceContext().forEachCollectionEntry((collection, entry) -> collections.add(collection), false);
        return collections.stream().anyMatch(each -> (each.getOwner() == null || !entities.contains(each.getOwner())) && isChanged(each));
    }

    /** The numbers of an entity's properties that have an unsaved change. */
    Set<Integer> of(Object entity) {
        EntityEntry entry = session.getPersistenceContext().getEntry(entity);
        if (entry == null || entry.getStatus() != Status.MANAGED || entry.getLoadedState() == null) {
            return Set.of();
        }
        Type[] types = entry.getPersister().getPropertyTypes();
        Object[] loaded = entry.getLoadedState();
        Object[] values = entry.getPersister().getValues(entity);
        IntStream columns = suspects(entity, entry, values).filter(at -> differs(types[at], loaded[at], values[at]));
        IntStream others = IntStream.range(0, types.length).filter(at -> types[at] instanceof OneToOneType && values[at] != loaded[at]
            || values[at] instanceof PersistentCollection<?> own && session.getPersistenceContext().getCollectionEntry(own) != null
                && isChanged(own));
        return IntStream.concat(columns, others).boxed().collect(Collectors.toSet());
    }

    /** Keeps a flush from writing an entity that only seems changed. The result undoes this, and must run after the flush. */
    Runnable hideSeemingChanges(Object entity) {
        EntityEntry entry = session.getPersistenceContext().getEntry(entity);
        if (entry == null || !isTracked(entity, entry) || isChanged(entity, entry)) {
            return () -> { };
        }
        Object[] loaded = entry.getLoadedState();
        Object[] original = loaded.clone();
        Object[] values = entry.getPersister().getValues(entity);
        int[] hidden = suspects(entity, entry, values).toArray();
        IntStream.of(hidden).forEach(at -> loaded[at] = values[at]);
        return () -> IntStream.of(hidden).forEach(at -> loaded[at] = original[at]);
    }

    private boolean isChanged(Object entity, EntityEntry entry) {
        if (!isTracked(entity, entry)) {
            return false;
        }
        Type[] types = entry.getPersister().getPropertyTypes();
        Object[] loaded = entry.getLoadedState();
        Object[] values = entry.getPersister().getValues(entity);
        return suspects(entity, entry, values).anyMatch(at -> differs(types[at], loaded[at], values[at]))
            || IntStream.range(0, types.length).anyMatch(at -> types[at] instanceof OneToOneType && awaitsCascade(entry, at, values[at]));
    }

    private static boolean isTracked(Object entity, EntityEntry entry) {
        return entry.getStatus() == Status.MANAGED && entry.getLoadedState() != null && entry.requiresDirtyCheck(entity);
    }

    /** The properties that Hibernate takes for changed. */
    private IntStream suspects(Object entity, EntityEntry entry, Object[] values) {
        int[] dirty = entry.getPersister().findDirty(values, entry.getLoadedState(), entity, session);
        return dirty == null ? IntStream.empty() : IntStream.of(dirty);
    }

    /** The side of a one-to-one that has no column is never dirty. But a flush would insert its new partner, or delete its orphan. */
    private boolean awaitsCascade(EntityEntry entry, int at, Object partner) {
        Object former = entry.getLoadedState()[at];
        if (partner == former || partner == LazyPropertyInitializer.UNFETCHED_PROPERTY) {
            return false;
        }
        CascadeStyle cascade = entry.getPersister().getPropertyCascadeStyles()[at];
        if (partner != null) {
            return cascade.doCascade(CascadingActions.PERSIST) && !session.contains(partner);
        }
        return cascade.hasOrphanDelete() && (former == LazyPropertyInitializer.UNFETCHED_PROPERTY || session.contains(former));
    }

    @SuppressWarnings({"deprecation", "removal"}) // The persister's newer description of its elements can't compare them.
    private boolean isChanged(PersistentCollection<?> collection) {
        CollectionPersister persister = session.getPersistenceContext().getCollectionEntry(collection).getLoadedPersister();
        if (collection.isDirty()) {
            return true;
        }
        if (!collection.wasInitialized() || persister == null || !persister.isMutable()) {
            return false;
        }
        Type type = persister.getElementType();
        boolean canChangeUnseen = collection.isDirectlyAccessible() || type.isMutable();
        return canChangeUnseen && !collection.equalsSnapshot(persister) && !matchesSnapshot(collection, type);
    }

    private boolean matchesSnapshot(PersistentCollection<?> collection, Type type) {
        BiPredicate<Object, Object> matches = (loaded, element) -> !differs(type, loaded, element);
        Object snapshot = collection.getStoredSnapshot();
        if (collection instanceof Map<?, ?> map && snapshot instanceof Map<?, ?> loaded) {
            return loaded.keySet().equals(map.keySet())
                && loaded.keySet().stream().allMatch(key -> matches.test(loaded.get(key), map.get(key)));
        }
        if (collection instanceof Collection<?> set && snapshot instanceof Map<?, ?> loaded) {
            return Contents.matchInAnyOrder(loaded.values(), set, matches);
        }
        return collection instanceof List<?> list && snapshot instanceof List<?> loaded && Contents.matchInOrder(loaded, list, matches);
    }

    private boolean differs(Type type, Object loaded, Object value) {
        if (loaded == LazyPropertyInitializer.UNFETCHED_PROPERTY) {
            return true;
        }
        if (!type.isDirty(loaded, value, session)) {
            return false;
        }
        // If Hibernate couldn't copy the value, nobody knows whether it has changed.
        if (loaded == null || value == null || loaded == value || type.isAssociationType()) {
            return true;
        }
        if (type instanceof ComponentType embedded) {
            Type[] types = embedded.getSubtypes();
            Object[] loadedParts = embedded.getPropertyValues(loaded);
            Object[] parts = embedded.getPropertyValues(value);
            return loaded.getClass() != value.getClass()
                || IntStream.range(0, types.length).anyMatch(at -> differs(types[at], loadedParts[at], parts[at]));
        }
        return !type.isMutable() || !areCopiesEqual(type, loaded, type.deepCopy(value, session.getFactory()), session.getFactory());
    }

    private static boolean haveSameCacheForm(Type type, Object one, Object other, SessionFactoryImplementor factory) {
        try {
            Object form = type.disassemble(one, factory);
            return form != null && Objects.deepEquals(form, type.disassemble(other, factory));
        } catch (RuntimeException notCacheable) {
            return false;
        }
    }
}

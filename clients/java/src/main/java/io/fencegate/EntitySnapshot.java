package io.fencegate;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.hibernate.Hibernate;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.Type;

/** A copy of an entity's mapped values, with its embedded objects and loaded collections. It needs no session. */
final class EntitySnapshot {
    private final EntityPersister persister;
    private final List<Value> values = new ArrayList<>();

    EntitySnapshot(EntityPersister persister, Object entity) {
        this.persister = persister;
        addAll(persister.getPropertyTypes(), persister.getValues(entity));
    }

    EntityPersister persister() {
        return persister;
    }

    boolean matches(Object entity) {
        List<Value> present = new EntitySnapshot(persister, entity).values;
        return present.size() == values.size()
            && IntStream.range(0, values.size()).allMatch(at -> values.get(at).matches(present.get(at), persister.getFactory()));
    }

    private void addAll(Type[] types, Object[] properties) {
        for (int at = 0; at < types.length; at++) {
            add(types[at], properties[at]);
        }
    }

    private void add(Type type, Object value) {
        if (value == null || value == LazyPropertyInitializer.UNFETCHED_PROPERTY || type.isEntityType() || type.isAnyType()) {
            values.add(new Value(null, value));
        } else if (type instanceof ComponentType embedded) {
            addAll(embedded.getSubtypes(), embedded.getPropertyValues(value));
        } else if (type instanceof CollectionType collection) {
            addCollection(collection, value);
        } else {
            values.add(new Value(type, type.deepCopy(value, persister.getFactory())));
        }
    }

    private void addCollection(CollectionType type, Object collection) {
        values.add(new Value(null, collection));
        if (collection instanceof PersistentCollection<?> tracked) {
            values.add(new Value(null, tracked.isDirty()));
        }
        if (Hibernate.isInitialized(collection)) {
            Type elementType = type.getElementType(persister.getFactory());
            type.getElementsIterator(collection).forEachRemaining(element -> add(elementType, element));
        }
    }

    /** Without a type, only the same object matches. */
    private record Value(Type type, Object copy) {
        boolean matches(Value other, SessionFactoryImplementor factory) {
            return copy == other.copy || type != null && type == other.type && OrmChanges.areCopiesEqual(type, copy, other.copy, factory);
        }
    }
}

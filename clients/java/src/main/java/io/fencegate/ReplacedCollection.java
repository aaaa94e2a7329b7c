package io.fencegate;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import org.hibernate.collection.spi.PersistentCollection;

/** A collection whose entity has got a newer one. The application may still have it, and Hibernate would ignore its changes. */
final class ReplacedCollection {
    private final PersistentCollection<?> older;
    private final Object newer;
    private List<Object> members;

    ReplacedCollection(PersistentCollection<?> older, Object newer) {
        this.older = older;
        this.newer = newer;
        members = members();
    }

    /** Adds and removes the same elements in the newer one. Throws for any other change. */
    void passChangesOn() {
        if (!older.isDirty()) {
            return;
        }
        older.clearDirty();
        List<Object> removed = members;
        members = members();
        List<Object> added = new ArrayList<>();
        for (Object member : members) {
            if (!removed.remove(member)) {
                added.add(member);
            }
        }
        if (added.isEmpty() && removed.isEmpty()) {
            throw new IllegalStateException("Another holder has changed this collection, so its entity has got a newer one. "
                + "Get the collection from the entity again, and change that: " + older.getRole());
        }
        @SuppressWarnings("unchecked") // Both have the same mapping.
        Collection<Object> target = (Collection<Object>) newer;
        removed.forEach(target::remove);
        target.addAll(added);
    }

    /** None for a map. */
    private List<Object> members() {
        return older instanceof Collection<?> elements ? new ArrayList<>(elements) : new ArrayList<>();
    }
}

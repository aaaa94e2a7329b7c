package io.fencegate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Deque;
import java.util.IdentityHashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.hibernate.CacheMode;
import org.hibernate.Filter;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.hibernate.SessionBuilder;
import org.hibernate.SessionFactory;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.internal.FilterImpl;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.CollectionType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.Type;

/**
 * For the second set-up: the entities that a session had before a call. They stay in the session, so the work can use and save them.
 *
 * <p>Hibernate ignores a row whose entity it has already, and no event tells of that. So the entities are brought up to date before
 * the session reads: for a {@code find}, that entity and all that it leads to, and for any statement, all of them.
 */
final class OlderEntities {
    private static final int BATCH_SIZE = 1000;
    private static final Set<Status> SETTLED = Set.of(Status.MANAGED, Status.READ_ONLY);

    private final SessionImplementor session;
    private final Set<Object> all = identitySet();
    private final Set<Object> unchecked = identitySet();
    private final boolean hadQueuedActions;
    private final EntityUpdater updater;
    private boolean isUpdating;

    @SuppressWarnings("removal") // Hibernate 6.6 has the action queue only here.
    OlderEntities(SessionImplementor session, EntityUpdater updater) {
        this.session = session;
        this.updater = updater;
        for (Map.Entry<Object, EntityEntry> managed : session.getPersistenceContext().reentrantSafeEntityEntries()) {
            all.add(managed.getKey());
        }
        unchecked.addAll(all);
        hadQueuedActions = session.getActionQueue().hasAnyQueuedActions();
    }

    Set<Object> all() {
        return all;
    }

    boolean hadQueuedActions() {
        return hadQueuedActions;
    }

    void beforeFind(String entityName, Object id) {
        if (isUpdating || unchecked.isEmpty()) {
            return;
        }
        EntityPersister persister = session.getFactory().getMappingMetamodel().findEntityDescriptor(entityName);
        if (persister == null || !persister.getIdentifierType().getReturnedClass().isInstance(id)) {
            beforeStatement();
            return;
        }
        Object found = session.getPersistenceContext().getEntity(session.generateEntityKey(id, persister));
        // A changed row can refer to any other.
        if (found != null && unchecked.contains(found) && update(reachableFrom(found))) {
            beforeStatement();
        }
    }

    void beforeStatement() {
        if (!isUpdating && !unchecked.isEmpty()) {
            update(new ArrayList<>(unchecked));
        }
    }

    /** True if a row has changed. */
    private boolean update(List<Object> entities) {
        isUpdating = true;
        try {
            Map<EntityPersister, List<Object>> kinds = byKind(entities);
            boolean hasChanged = !kinds.isEmpty() && compare(kinds);
            entities.forEach(unchecked::remove);
            return hasChanged;
        } finally {
            isUpdating = false;
        }
    }

    private Map<EntityPersister, List<Object>> byKind(List<Object> entities) {
        Map<EntityPersister, List<Object>> kinds = new LinkedHashMap<>();
        for (Object entity : entities) {
            EntityEntry entry = entryOf(entity);
            if (entry != null && entry.isExistsInDatabase() && SETTLED.contains(entry.getStatus())) {
                kinds.computeIfAbsent(entry.getPersister(), persister -> new ArrayList<>()).add(entity);
            }
        }
        return kinds;
    }

    private boolean compare(Map<EntityPersister, List<Object>> kinds) {
        try (Session reader = openReader()) {
            // This is for their collections. Hibernate then plans each query anew.
            if (kinds.values().stream().anyMatch(entities -> entities.size() > 1)) {
                reader.setFetchBatchSize(BATCH_SIZE);
            }
            Map<Object, Object> copies = new IdentityHashMap<>();
            kinds.forEach((persister, entities) -> {
                List<?> loaded = load(reader, persister.getEntityName(), entities.stream().map(each -> entryOf(each).getId()).toList());
                for (int at = 0; at < entities.size(); at++) {
                    copies.put(entities.get(at), loaded.get(at) == null ? null : Hibernate.unproxy(loaded.get(at)));
                }
            });
            return updater.update(copies, reader.unwrap(SessionImplementor.class));
        }
    }

    /** Hibernate has a prepared plan only for one id. */
    @SuppressWarnings("removal") // Hibernate 6.6 lacks their successors.
    private static List<?> load(Session reader, String entityName, List<Object> ids) {
        return ids.size() == 1
            ? Collections.singletonList(reader.get(entityName, ids.getFirst()))
            : reader.byMultipleIds(entityName).withBatchSize(BATCH_SIZE).multiLoad(ids);
    }

    /** An empty session that sees the same rows. */
    private Session openReader() {
        // Only this interface has the same method in each version.
        SessionFactory factory = session.getFactory();
        SessionBuilder builder = factory.withOptions();
        builder.connection(session.getJdbcCoordinator().getLogicalConnection().getPhysicalConnection()).autoJoinTransactions(false);
        if (session.getTenantIdentifierValue() != null) {
            builder.tenantIdentifier(session.getTenantIdentifierValue());
        }
        Session reader = builder.openSession();
        reader.setCacheMode(CacheMode.IGNORE);
        reader.setDefaultReadOnly(true);
        for (String name : session.getLoadQueryInfluencers().getEnabledFilterNames()) {
            Filter filter = reader.enableFilter(name);
            ((FilterImpl) session.getEnabledFilter(name)).getParameters().forEach((parameter, value) -> {
                if (value instanceof Collection<?> list) {
                    filter.setParameterList(parameter, list);
                } else {
                    filter.setParameter(parameter, value);
                }
            });
        }
        return reader;
    }

    /** The unchecked entities that the work can reach from this one without a statement. */
    private List<Object> reachableFrom(Object start) {
        Set<Object> reached = identitySet();
        Deque<Object> next = new ArrayDeque<>(List.of(start));
        while (!next.isEmpty()) {
            Object entity = next.remove();
            EntityEntry entry = entryOf(entity);
            if (entry != null && reached.add(entity)) {
                addEntities(entry.getPersister().getPropertyTypes(), entry.getPersister().getValues(entity), next);
                addEntities(entry.getPersister().getIdentifierType(), entry.getId(), next);
            }
        }
        return reached.stream().filter(unchecked::contains).toList();
    }

    private void addEntities(Type[] types, Object[] values, Collection<Object> found) {
        for (int at = 0; at < types.length; at++) {
            addEntities(types[at], values[at], found);
        }
    }

    private void addEntities(Type type, Object value, Collection<Object> found) {
        if (!EntityUpdater.isLoaded(value)) {
            return;
        }
        if (type instanceof ComponentType embedded) {
            addEntities(embedded.getSubtypes(), embedded.getPropertyValues(value), found);
        } else if (type instanceof CollectionType collection) {
            Type elementType = collection.getElementType(session.getFactory());
            collection.getElementsIterator(value).forEachRemaining(element -> addEntities(elementType, element, found));
        } else if (type.isAssociationType()) {
            found.add(Hibernate.unproxy(value));
        }
    }

    private EntityEntry entryOf(Object entity) {
        return session.getPersistenceContext().getEntry(entity);
    }

    private static Set<Object> identitySet() {
        return Collections.newSetFromMap(new IdentityHashMap<>());
    }
}

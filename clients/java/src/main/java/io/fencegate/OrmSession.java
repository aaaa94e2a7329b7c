package io.fencegate;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Stream;
import org.hibernate.SessionEventListener;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A Hibernate session that is open across the start of a call, as with open-in-view. The call detaches its entities.
 * Hibernate would silently ignore later changes of them, so this class watches them for the rest of the session.
 */
final class OrmSession implements SessionEventListener {
    private static final long serialVersionUID = 1;
    /** Only the session keeps its listener alive, because the listener refers to the session. */
    private static final WeakIdentityMap<WeakReference<OrmSession>> ALL = new WeakIdentityMap<>();
    /** The sessions that the application has opened itself. Spring knows the others, and may move them between threads. */
    private static final ThreadLocal<Map<OrmSession, Boolean>> UNBOUND = ThreadLocal.withInitial(WeakHashMap::new);

    private final transient SessionImplementor session;
    private transient Map<Object, EntitySnapshot> detached = new IdentityHashMap<>(1);
    private transient volatile Thread lastThread;
    /** The entities that were in the session at the end of the last call, or null. */
    private transient List<Object> leftByCall;
    private transient List<Runnable> afterFlush;

    private OrmSession(SessionImplementor session) {
        this.session = session;
    }

    /** Also notes that this thread uses the session. */
    static OrmSession of(SessionImplementor session) {
        WeakReference<OrmSession> known = ALL.get(session);
        OrmSession watcher = known == null ? null : known.get();
        if (watcher == null) {
            watcher = new OrmSession(session);
            session.addEventListeners(watcher);
            ALL.put(session, new WeakReference<>(watcher));
        }
        if (watcher.lastThread != Thread.currentThread()) {
            watcher.lastThread = Thread.currentThread();
            if (!boundBySpring().contains(session)) {
                UNBOUND.get().put(watcher, true);
            }
        }
        return watcher;
    }

    static Set<OrmSession> ofThread() {
        Set<OrmSession> unbound = UNBOUND.get().keySet();
        unbound.removeIf(watcher -> watcher.lastThread != Thread.currentThread() || !watcher.session.isOpen());
        Set<OrmSession> sessions = new HashSet<>(unbound);
        boundBySpring().forEach(session -> sessions.add(of(session)));
        return sessions;
    }

    void requireSaved() {
        requireUnchanged();
        if (new OrmChanges(session).exist()) {
            throw new IllegalStateException(
                "Hibernate's session has unsaved changes from before the lock. Save them first, or make them inside the call.");
        }
    }

    void detachAll() {
        Map<Object, EntitySnapshot> watched = detached;
        for (Map.Entry<Object, EntityEntry> entry : session.getPersistenceContext().reentrantSafeEntityEntries()) {
            Object entity = entry.getKey();
            EntityOrigins.markStale(entity);
            if (entry.getValue().isModifiableEntity()) {
                watched.put(entity, new EntitySnapshot(entry.getValue().getPersister(), entity));
            }
        }
        session.clear();
        detached = watched;
    }

    /** Throws if there was something to drop. A later flush would write it without the token. */
    void dropUnsaved() {
        try {
            requireUnchanged();
            if (new OrmChanges(session).exist()) {
                throw new IllegalStateException("Hibernate's session had unsaved changes at the end of the call, so they are dropped. "
                    + "Earlier commits of the call stay. Make each change in a transaction inside the call.");
            }
        } catch (RuntimeException error) {
            session.clear();
            throw error;
        }
        leftByCall = Stream.of(session.getPersistenceContext().reentrantSafeEntityEntries()).map(Map.Entry::getKey).toList();
    }

    void requireUnchanged() {
        detached.keySet().removeIf(session.getPersistenceContext()::isEntryFor);
        detached.forEach((entity, snapshot) -> {
            if (!snapshot.matches(entity)) {
                throw new IllegalStateException("This " + entity.getClass().getName()
                    + " was loaded before the lock, so its change can't be saved. Load it again, and change the new object.");
            }
        });
    }

    /** A merge saves the changes so far. */
    void acceptChanges(Object entity) {
        detached.computeIfPresent(entity, (same, snapshot) -> new EntitySnapshot(snapshot.persister(), entity));
    }

    /** After the application's own {@code clear}, the entities would be detached without this library too. */
    void forgetAll() {
        detached = new IdentityHashMap<>(1);
        leftByCall = null;
    }

    /** Each flush would write a row with a value without {@code equals} again. After the call, that write would lack its lock. */
    @Override
    public void flushStart() {
        if (leftByCall != null && afterFlush == null) {
            afterFlush = leftByCall.stream().map(new OrmChanges(session)::hideSeemingChanges).toList();
        }
    }

    @Override
    public void flushEnd(int entities, int collections) {
        if (afterFlush != null) {
            afterFlush.forEach(Runnable::run);
            afterFlush = null;
        }
    }

    @Override
    public void partialFlushStart() {
        flushStart();
    }

    @Override
    public void partialFlushEnd(int entities, int collections) {
        flushEnd(entities, collections);
    }

    @Override
    public void end() {
        ALL.remove(session);
        UNBOUND.get().remove(this);
    }

    private static List<SessionImplementor> boundBySpring() {
        List<SessionImplementor> sessions = new ArrayList<>();
        if (Frameworks.SPRING_ORM) {
            for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
                if (resource instanceof EntityManagerHolder holder && holder.getEntityManager().isOpen()
                    && holder.getEntityManager().getDelegate() instanceof SessionImplementor session) {
                    sessions.add(session);
                }
            }
        }
        return sessions;
    }
}

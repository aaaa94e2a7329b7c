package io.fencegate;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Collection;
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
 * A Hibernate session that is open across the start of a call, as with open-in-view. In the second set-up, its entities become
 * {@link OlderEntities}. In the first, the call detaches them. Hibernate would silently ignore later changes of those,
 * so this class watches them for the rest of the session.
 */
final class OrmSession implements SessionEventListener {
    private static final long serialVersionUID = 1;
    /** Only the session keeps its listener alive, because the listener refers to the session. */
    private static final WeakIdentityMap<WeakReference<OrmSession>> ALL = new WeakIdentityMap<>();
    /** The sessions that the application has opened itself. Spring knows the others, and may move them between threads. */
    private static final ThreadLocal<Map<OrmSession, Boolean>> UNBOUND = ThreadLocal.withInitial(WeakHashMap::new);
    /** Saves the look at {@link #ALL} for each entity of a query. */
    private static final ThreadLocal<WeakReference<OrmSession>> LAST = new ThreadLocal<>();

    private final transient SessionImplementor session;
    private transient Map<Object, EntitySnapshot> detached = new IdentityHashMap<>(1);
    private transient volatile Thread lastThread;
    /** The entities that were in the session at the end of the last call, or null. */
    private transient Collection<Object> leftByCall;
    private transient List<Runnable> afterFlush;
    private transient boolean isFlushing;
    private final transient EntityUpdater updater;
    /** The last call that has used the session, or null. */
    private transient Call usedIn = Scope.call();
    /** What the session had before that call, or null for nothing. */
    private transient OlderEntities older;

    private OrmSession(SessionImplementor session) {
        this.session = session;
        this.updater = new EntityUpdater(session);
    }

    /** Also notes that this thread uses the session. */
    static OrmSession of(SessionImplementor session) {
        WeakReference<OrmSession> last = LAST.get();
        OrmSession watcher = last == null ? null : last.get();
        if (watcher == null || watcher.session != session) {
            watcher = find(session);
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

    /** Runs before the session finds, persists, flushes or sends a statement. Null unless a call of the second set-up has such entities. */
    OlderEntities olderEntities() {
        Call call = Scope.call();
        if (call == null || call.checksOrigin()) {
            return null;
        }
        if (usedIn == null || !usedIn.isWithin(call)) {
            usedIn = call;
            older = new OlderEntities(session, updater);
            leftByCall = older.all();
        }
        return older;
    }

    void beforeFind(String entityName, Object id) {
        OlderEntities entities = olderEntities();
        if (entities != null && !isFlushing) {
            entities.beforeFind(entityName, id);
        }
    }

    @Override
    public void jdbcPrepareStatementStart() {
        beforeStatement();
    }

    void beforeRefresh(Object entity) {
        beforeStatement();
        updater.requireRow(entity);
    }

    private void beforeStatement() {
        OlderEntities entities = olderEntities();
        if (entities != null && !isFlushing) {
            entities.beforeStatement();
        }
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
    void dropUnsaved(boolean checksOrigin, boolean mayBeRepeated) {
        Call call = Scope.call();
        if (!checksOrigin && (call == null || usedIn == null || !usedIn.isWithin(call))) {
            return;
        }
        try {
            updater.passChangesOn();
            requireUnchanged();
            // Another try would add its changes to those of this one.
            if (checksOrigin || mayBeRepeated || older == null ? new OrmChanges(session).exist() : hasChangesOfNewEntities()) {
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
        older = null;
    }

    /** Each flush would write a row with a value without {@code equals} again. After the call, that write would lack its lock. */
    @Override
    public void flushStart() {
        olderEntities();
        updater.passChangesOn();
        isFlushing = true;
        if (leftByCall != null && afterFlush == null) {
            afterFlush = leftByCall.stream().map(new OrmChanges(session)::hideSeemingChanges).toList();
        }
    }

    @Override
    public void flushEnd(int entities, int collections) {
        isFlushing = false;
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

    /** The application may save an entity from before the lock whenever it likes. */
    @SuppressWarnings("removal") // Hibernate 6.6 has the action queue only here.
    private boolean hasChangesOfNewEntities() {
        return session.getActionQueue().hasAnyQueuedActions() && !older.hadQueuedActions()
            || new OrmChanges(session).existExceptIn(older.all());
    }

    private static OrmSession find(SessionImplementor session) {
        WeakReference<OrmSession> known = ALL.get(session);
        OrmSession watcher = known == null ? null : known.get();
        if (watcher == null) {
            watcher = new OrmSession(session);
            session.addEventListeners(watcher);
            known = new WeakReference<>(watcher);
            ALL.put(session, known);
        }
        LAST.set(known);
        return watcher;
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

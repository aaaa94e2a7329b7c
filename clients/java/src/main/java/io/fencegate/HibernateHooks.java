package io.fencegate;

import java.util.regex.Pattern;
import org.hibernate.Hibernate;
import org.hibernate.Version;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeContext;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.event.spi.PersistContext;
import org.hibernate.event.spi.PersistEvent;
import org.hibernate.event.spi.PersistEventListener;
import org.hibernate.event.spi.PostInsertEvent;
import org.hibernate.event.spi.PostInsertEventListener;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.event.spi.RefreshContext;
import org.hibernate.event.spi.RefreshEvent;
import org.hibernate.event.spi.RefreshEventListener;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.service.spi.SessionFactoryServiceContributor;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;
import org.hibernate.service.spi.SessionFactoryServiceRegistryBuilder;

/** Hibernate finds this class by itself. It is not for applications. */
public final class HibernateHooks implements Integrator, SessionFactoryServiceContributor {
    private static final Pattern TOO_OLD = Pattern.compile("([1-5]|6\\.[01])\\.");
    private static final Pattern TESTED = Pattern.compile("(6\\.6|7)\\.");

    @Override
    public void contribute(SessionFactoryServiceRegistryBuilder services) {
        String version = Version.getVersionString();
        if (TOO_OLD.matcher(version).lookingAt()) {
            throw new IllegalStateException("fencegate can't work with Hibernate " + version + ". Use Hibernate 6.6 or 7.");
        }
        if (!TESTED.matcher(version).lookingAt()) {
            System.getLogger("io.fencegate").log(System.Logger.Level.WARNING,
                "fencegate isn't tested with Hibernate " + version + ", so calls may fail or read old values. Use Hibernate 6.6 or 7.");
        }
        services.addInitiator(new OrmCache());
    }

    @Override
    public void integrate(Metadata metadata, BootstrapContext context, SessionFactoryImplementor factory) {
        EventListenerRegistry events = factory.getServiceRegistry().requireService(EventListenerRegistry.class);
        Writes writes = new Writes();
        events.getEventListenerGroup(EventType.MERGE).prependListener(writes);
        events.getEventListenerGroup(EventType.PERSIST).prependListener(writes);
        events.getEventListenerGroup(EventType.POST_INSERT).prependListener(writes);
        events.getEventListenerGroup(EventType.REFRESH).prependListener(new Refreshes());
        events.getEventListenerGroup(EventType.LOAD).prependListener((event, _) -> {
            if (Scope.call() != null) {
                OrmSession.of(event.getSession()).beforeFind(event.getEntityClassName(), event.getEntityId());
            }
        });
        events.getEventListenerGroup(EventType.POST_LOAD).prependListener(event -> {
            EntityOrigins.markRead(event.getEntity());
            OrmSession.of(event.getSession());
        });
        // Session.update and Session.lock attach an old entity without a merge.
        events.getEventListenerGroup(EventType.PRE_UPDATE).prependListener(event -> {
            EntityOrigins.requireFresh(event.getEntity());
            return false;
        });
        events.getEventListenerGroup(EventType.FLUSH).prependListener(event -> OrmSession.of(event.getSession()).requireUnchanged());
        events.getEventListenerGroup(EventType.CLEAR).prependListener(event -> OrmSession.of(event.getSession()).forgetAll());
    }

    @Override
    public void disintegrate(SessionFactoryImplementor factory, SessionFactoryServiceRegistry services) {
        // The listeners end with their factory.
    }

    /** By the time of its statement, a refresh has taken its entity out of the session. A check would then load a second one. */
    private static final class Refreshes implements RefreshEventListener {
        @Override
        public void onRefresh(RefreshEvent event) {
            if (Scope.call() != null) {
                OrmSession.of(event.getSession()).beforeRefresh(event.getObject());
            }
        }

        @Override
        public void onRefresh(RefreshEvent event, RefreshContext cascade) {
            onRefresh(event);
        }
    }

    private static final class Writes implements MergeEventListener, PersistEventListener, PostInsertEventListener {
        @Override
        public void onMerge(MergeEvent event) {
            OrmSession session = OrmSession.of(event.getSession());
            if (Hibernate.isInitialized(event.getOriginal())) {
                Object entity = Hibernate.unproxy(event.getOriginal());
                EntityOrigins.requireFresh(entity);
                session.acceptChanges(entity);
            }
        }

        @Override
        public void onMerge(MergeEvent event, MergeContext cascade) {
            onMerge(event);
        }

        @Override
        public void onPersist(PersistEvent event) {
            OrmSession.of(event.getSession()).olderEntities();
        }

        @Override
        public void onPersist(PersistEvent event, PersistContext cascade) {
            onPersist(event);
        }

        @Override
        public void onPostInsert(PostInsertEvent event) {
            EntityOrigins.markRead(event.getEntity());
        }

        @Override
        public boolean requiresPostCommitHandling(EntityPersister persister) {
            return false;
        }
    }
}

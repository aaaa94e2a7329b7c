package io.fencegate;

import java.lang.reflect.Method;
import org.hibernate.cache.internal.EnabledCaching;
import org.hibernate.cache.internal.NoCachingRegionFactory;
import org.hibernate.cache.spi.CacheImplementor;
import org.hibernate.cache.spi.QueryResultsCache;
import org.hibernate.cache.spi.RegionFactory;
import org.hibernate.cache.spi.access.CollectionDataAccess;
import org.hibernate.cache.spi.access.EntityDataAccess;
import org.hibernate.cache.spi.access.NaturalIdDataAccess;
import org.hibernate.engine.spi.CacheInitiator;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.metamodel.model.domain.NavigableRole;
import org.hibernate.service.spi.SessionFactoryServiceInitiatorContext;

/**
 * Hibernate's second-level and query caches, in which a thread finds nothing while it is in a call. Writes still update them.
 * A session's cache mode wouldn't do, because each query and each {@code find} can override it.
 */
@SuppressWarnings("deprecation") // Hibernate's own persisters get their caches from the deprecated methods.
final class OrmCache extends EnabledCaching {
    private static final long serialVersionUID = 1;

    private OrmCache(SessionFactoryImplementor factory) {
        super(factory);
    }

    @Override
    public EntityDataAccess getEntityRegionAccess(NavigableRole role) {
        return missInCalls(EntityDataAccess.class, super.getEntityRegionAccess(role));
    }

    @Override
    public NaturalIdDataAccess getNaturalIdCacheRegionAccessStrategy(NavigableRole role) {
        return missInCalls(NaturalIdDataAccess.class, super.getNaturalIdCacheRegionAccessStrategy(role));
    }

    @Override
    public CollectionDataAccess getCollectionRegionAccess(NavigableRole role) {
        return missInCalls(CollectionDataAccess.class, super.getCollectionRegionAccess(role));
    }

    @Override
    public QueryResultsCache getQueryResultsCache(String region) {
        return missInCalls(QueryResultsCache.class, super.getQueryResultsCache(region));
    }

    private static <T> T missInCalls(Class<T> type, T cache) {
        if (cache == null) {
            return null;
        }
        return new Forwarder(cache) {
            @Override
            Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
                return method.getName().equals("get") && Scope.call() != null ? null : forward(method, arguments);
            }
        }.proxy(type);
    }

    static final class Initiator extends CacheInitiator {
        @Override
        public CacheImplementor initiateService(SessionFactoryServiceInitiatorContext context) {
            boolean isOff = context.getServiceRegistry().getService(RegionFactory.class) instanceof NoCachingRegionFactory;
            return isOff ? super.initiateService(context) : new OrmCache(context.getSessionFactory());
        }
    }
}

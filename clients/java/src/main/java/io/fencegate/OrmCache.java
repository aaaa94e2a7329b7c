package io.fencegate;

import java.lang.reflect.Method;
import org.hibernate.cache.spi.CacheImplementor;
import org.hibernate.cache.spi.QueryResultsCache;
import org.hibernate.cache.spi.access.CachedDomainDataAccess;
import org.hibernate.engine.spi.CacheInitiator;
import org.hibernate.service.spi.SessionFactoryServiceInitiator;
import org.hibernate.service.spi.SessionFactoryServiceInitiatorContext;

/**
 * Provides Hibernate's second-level and query caches, in which a thread finds nothing while it is in a call. Writes still update them.
 * A session's cache mode wouldn't do, because each query and each {@code find} can override it.
 */
final class OrmCache implements SessionFactoryServiceInitiator<CacheImplementor> {
    @Override
    public Class<CacheImplementor> getServiceInitiated() {
        return CacheImplementor.class;
    }

    @Override
    public CacheImplementor initiateService(SessionFactoryServiceInitiatorContext context) {
        CacheImplementor caches = CacheInitiator.INSTANCE.initiateService(context);
        var options = context.getSessionFactoryOptions();
        boolean isOn = options.isSecondLevelCacheEnabled() || options.isQueryCacheEnabled();
        return isOn ? new MissInCalls(caches).proxy(CacheImplementor.class) : caches;
    }

    /** Stands for the service, and for each cache that it hands out. */
    private static final class MissInCalls extends Forwarder {
        MissInCalls(Object target) {
            super(target);
        }

        @Override
        Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
            if (method.getName().equals("get") && Scope.call() != null) {
                return null;
            }
            Object result = forward(method, arguments);
            boolean isCache = result instanceof CachedDomainDataAccess || result instanceof QueryResultsCache;
            return isCache ? new MissInCalls(result).proxy(method.getReturnType()) : result;
        }
    }
}

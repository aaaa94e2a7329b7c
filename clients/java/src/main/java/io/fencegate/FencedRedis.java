package io.fencegate;

import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Fences Redis as a store, for Spring Data Redis with Lettuce. */
public final class FencedRedis {
    private FencedRedis() {
    }

    /**
     * Returns a factory whose commands inside a call each run in a MULTI with the tokens. Outside a call, nothing changes.
     * With Spring Boot, name the bean in {@code fencegate.redis-connection-factories} instead.
     *
     * @throws IllegalArgumentException for a cluster
     */
    public static LettuceConnectionFactory wrap(LettuceConnectionFactory factory) {
        if (factory.isClusterAware()) {
            throw new IllegalArgumentException("Spring Data Redis has no MULTI in a cluster, so it can't send a token. Use one server.");
        }
        RedisPool pool = new RedisPool(factory);
        return (LettuceConnectionFactory) BeanProxies.intercept(factory, invocation -> {
            String method = invocation.getMethod().getName();
            boolean isInCall = Scope.call() != null;
            if (method.equals("getConnection")) {
                return isInCall ? pool.connection() : UnfencedRedis.wrap(factory.getConnection());
            }
            if (isInCall && method.equals("getReactiveConnection")) {
                throw new InvalidDataAccessApiUsageException("Reactive commands can't carry a token. Use RedisTemplate in fences.with.");
            }
            return invocation.proceed();
        });
    }
}

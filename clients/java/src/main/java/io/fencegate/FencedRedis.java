package io.fencegate;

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
     * @throws IllegalStateException for a version of Lettuce that can't work
     */
    public static LettuceConnectionFactory wrap(LettuceConnectionFactory factory) {
        if (factory.isClusterAware()) {
            throw new IllegalArgumentException("Spring Data Redis has no MULTI in a cluster, so it can't send a token. Use one server.");
        }
        RedisFront.requireSupportedVersion();
        RedisPool pool = new RedisPool(factory);
        RedisReactive reactive = new RedisReactive(factory, pool);
        return (LettuceConnectionFactory) BeanProxies.intercept(factory, invocation -> switch (invocation.getMethod().getName()) {
            case "getConnection" -> needsTokens() ? pool.connection() : UnfencedRedis.wrap(factory.getConnection());
            case "getReactiveConnection" -> reactive.connection();
            default -> invocation.proceed();
        });
    }

    /** In the second set-up's test mode, the commands take the same way, but without the tokens. */
    static boolean needsTokens() {
        Call call = Scope.checkedCall();
        return call != null && !(call.isTest() && call.checksOrigin());
    }
}

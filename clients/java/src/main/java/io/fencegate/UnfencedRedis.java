package io.fencegate;

import java.lang.reflect.Method;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.data.redis.connection.RedisCommandsProvider;
import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.lettuce.LettuceConnection;

/** A connection that was taken outside a call, or one of its groups of commands. It refuses to work inside a call. */
final class UnfencedRedis extends Forwarder {
    private static final Set<String> HARMLESS = Set.of("close", "isClosed", "isQueueing", "isPipelined", "isSubscribed", "getSubscription");
    private static final List<String> GROUPS = Stream.of(RedisCommandsProvider.class.getMethods()).map(Method::getName).toList();

    private Multi multi;

    private UnfencedRedis(Object target) {
        super(target);
    }

    /** Keeps the class, because applications cast to LettuceConnection. */
    static RedisConnection wrap(RedisConnection connection) {
        UnfencedRedis handler = new UnfencedRedis(connection);
        ProxyFactory proxies = new ProxyFactory();
        proxies.setTarget(connection);
        proxies.setInterfaces(RedisConnection.class);
        proxies.setProxyTargetClass(connection.getClass() == LettuceConnection.class);
        proxies.addAdvice((MethodInterceptor) invocation -> handler.invoke(null, invocation.getMethod(), invocation.getArguments()));
        return (RedisConnection) proxies.getProxy();
    }

    @Override
    Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
        if (FencedRedis.needsTokens() && !HARMLESS.contains(method.getName())) {
            throw new InvalidDataAccessApiUsageException("This Redis connection was taken before the lock, so it can't carry the token. "
                + "Put fences.with around the callback, the pipeline or the MULTI.");
        }
        Object result = forward(method, arguments);
        if (multi == null && method.getName().equals("multi") && target instanceof RedisConnection connection) {
            multi = new Multi(connection);
            multi.markOpen();
        }
        if (multi != null && (multi.isDisconnected() || !multi.connection.isQueueing())) {
            multi.markEnded();
            multi = null;
        }
        return GROUPS.contains(method.getName()) ? new UnfencedRedis(result).proxy(method.getReturnType()) : result;
    }

    /** While it is open, the thread can't take a new lock. */
    private static final class Multi extends Transaction {
        private final RedisConnection connection;

        Multi(RedisConnection connection) {
            this.connection = connection;
        }

        @Override
        void abandon() {
            connection.close();
        }

        @Override
        boolean isDisconnected() {
            return connection.isClosed();
        }
    }
}

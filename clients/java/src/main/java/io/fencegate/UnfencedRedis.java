package io.fencegate;

import java.lang.reflect.Method;
import java.util.Set;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.data.redis.connection.RedisCommandsProvider;
import org.springframework.data.redis.connection.RedisConnection;

/** A connection that was taken outside a call, or one of its groups of commands. It refuses to work inside a call. */
final class UnfencedRedis extends Forwarder {
    private static final Set<String> HARMLESS = Set.of("close", "isClosed", "isQueueing", "isPipelined", "isSubscribed", "getSubscription");

    private Multi multi;

    private UnfencedRedis(Object target) {
        super(target);
    }

    static RedisConnection wrap(RedisConnection connection) {
        return new UnfencedRedis(connection).proxy(RedisConnection.class);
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
        boolean isGroup = method.getDeclaringClass() == RedisCommandsProvider.class;
        return isGroup ? new UnfencedRedis(result).proxy(method.getReturnType()) : result;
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

package io.fencegate;

import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.RedisException;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.ByteArrayCodec;
import java.util.Deque;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.data.redis.RedisConnectionFailureException;
import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.lettuce.LettuceConnection;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionProvider;

/**
 * The connections for commands inside calls: at most one for each thread that sends at the same time. They come from the
 * application's client, and end with it. Spring's own connections won't do, because they repeat commands after a reconnect.
 */
final class RedisPool {
    private final LettuceConnectionFactory factory;
    private final Deque<RedisTransaction> idle = new ConcurrentLinkedDeque<>();

    RedisPool(LettuceConnectionFactory factory) {
        this.factory = factory;
    }

    RedisConnection connection() {
        LettuceConnection connection = new LettuceConnection(null, new Loan(), factory.getTimeout(), factory.getDatabase());
        connection.setConvertPipelineAndTxResults(factory.getConvertPipelineAndTxResults());
        return connection;
    }

    RedisTransaction take() {
        RedisTransaction transaction = idle.poll();
        while (transaction != null && transaction.isDisconnected()) {
            transaction = idle.poll();
        }
        return transaction == null ? connect() : transaction;
    }

    void giveBack(RedisTransaction transaction) {
        transaction.discard();
        idle.push(transaction);
    }

    private RedisTransaction connect() {
        StatefulRedisConnection<byte[], byte[]> connection;
        try {
            connection = ((RedisClient) factory.getRequiredNativeClient()).connect(ByteArrayCodec.INSTANCE);
        } catch (RedisException error) {
            throw new RedisConnectionFailureException("The gate for Redis takes no connection. Check its address.", error);
        }
        // This runs before Lettuce reconnects. A repeated MULTI would be written twice, and a part of one would have no token.
        connection.addListener(new RedisConnectionStateListener() {
            @Override
            public void onRedisDisconnected(RedisChannelHandler<?, ?> lost) {
                if (!lost.isClosed()) {
                    lost.closeAsync();
                }
            }
        });
        return new RedisTransaction(connection);
    }

    /** Serves one of Spring's connections, from its first command until it is closed. */
    private final class Loan implements LettuceConnectionProvider {
        private RedisTransaction transaction;

        @Override
        public <T extends StatefulConnection<?, ?>> CompletableFuture<T> getConnectionAsync(Class<T> type) {
            if (!type.isAssignableFrom(StatefulRedisConnection.class)) {
                throw new InvalidDataAccessApiUsageException("A subscription can't carry a token. Subscribe outside fences.with.");
            }
            transaction = take();
            return CompletableFuture.completedFuture(type.cast(RedisFront.of(factory, ByteArrayCodec.INSTANCE, transaction)));
        }

        @Override
        public void release(StatefulConnection<?, ?> front) {
            giveBack(transaction);
        }
    }
}

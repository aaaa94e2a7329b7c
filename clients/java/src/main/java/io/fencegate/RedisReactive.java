package io.fencegate;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.codec.RedisCodec;
import io.lettuce.core.output.StreamingOutput;
import io.lettuce.core.protocol.Command;
import io.lettuce.core.protocol.RedisCommand;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletionStage;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.data.redis.connection.ReactiveRedisConnection;
import org.springframework.data.redis.connection.ReactiveRedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionProvider;
import reactor.core.publisher.Mono;

/**
 * Gives out the reactive connections. Inside a call, each command blocks the subscribing thread, and its reply is published there.
 * So a chain that nobody waits for, as that of Spring's cache, has the tokens in each step, and ends before the unlock.
 */
final class RedisReactive {
    private final LettuceConnectionFactory factory;
    private final RedisPool pool;
    private final Fronts fronts = new Fronts();
    private volatile boolean isUsedOutside;

    RedisReactive(LettuceConnectionFactory factory, RedisPool pool) {
        this.factory = factory;
        this.pool = pool;
        fronts.afterPropertiesSet();
    }

    ReactiveRedisConnection connection() {
        if (!FencedRedis.needsTokens()) {
            isUsedOutside = true;
            return connectionOf(factory);
        }
        if (isUsedOutside && factory.getShareNativeConnection()) {
            awaitEarlierCommands();
        }
        return connectionOf(fronts);
    }

    /** Spring's shared connection keeps the order. Ours is another, so an eviction could overtake a put from before the call. */
    private void awaitEarlierCommands() {
        Mono<ReactiveRedisConnection> shared = Mono.fromSupplier(() -> connectionOf(factory));
        Mono.usingWhen(shared, ReactiveRedisConnection::ping, ReactiveRedisConnection::closeLater)
            .timeout(Duration.ofMillis(factory.getTimeout()))
            // If the gate is down, the command itself will say so.
            .onErrorComplete()
            .toFuture()
            .join();
    }

    /** The class's own method returns a type that is not public. */
    private static ReactiveRedisConnection connectionOf(ReactiveRedisConnectionFactory source) {
        return source.getReactiveConnection();
    }

    /** Only a factory can make Spring's reactive connection. This one has no client, and so nothing to close. */
    private final class Fronts extends LettuceConnectionFactory implements LettuceConnectionProvider {
        @Override
        protected AbstractRedisClient createClient() {
            return null;
        }

        @Override
        protected StatefulConnection<ByteBuffer, ByteBuffer> getSharedReactiveConnection() {
            return RedisFront.of(factory, Buffers.CODEC, new Sender(pool, Scope.checkedCall()));
        }

        @Override
        protected LettuceConnectionProvider doCreateConnectionProvider(AbstractRedisClient client, RedisCodec<?, ?> codec) {
            return this;
        }

        @Override
        public <T extends StatefulConnection<?, ?>> CompletionStage<T> getConnectionAsync(Class<T> type) {
            throw logged(new InvalidDataAccessApiUsageException(
                "A subscription or a blocking command can't carry a token. Send it outside the lock."));
        }
    }

    /** Keeps the call that has taken the connection, because a chain may go on after a timer. */
    private record Sender(RedisPool pool, Call call) implements RedisFront.Receiver {
        @Override
        public boolean isMulti() {
            return false;
        }

        @Override
        public void accept(RedisCommand<?, ?, ?> command) {
            Runnable publish = command.getOutput() instanceof StreamingOutput<?> output ? holdBack(output) : () -> { };
            try {
                send(command);
            } catch (RuntimeException error) {
                throw logged(error);
            }
            publish.run();
            command.complete();
        }

        /** Sends a copy that shares the output, because Lettuce completes a command on its own thread. */
        private <K, V, T> void send(RedisCommand<K, V, T> command) {
            if (Scope.checkedCall() != null && Scope.checkedCall() != call) {
                throw new InvalidDataAccessApiUsageException("This Redis connection was taken with other locks. Take a new one.");
            }
            RedisTransaction transaction = pool.take();
            try {
                transaction.sendAlone(call, new Command<>(command.getType(), command.getOutput(), command.getArgs()));
            } finally {
                pool.giveBack(transaction);
            }
        }

        /** Collects the parts of a reply. The result publishes them. */
        private static <T> Runnable holdBack(StreamingOutput<T> output) {
            StreamingOutput.Subscriber<T> subscriber = output.getSubscriber();
            List<T> parts = new ArrayList<>();
            output.setSubscriber(new StreamingOutput.Subscriber<>() {
                @Override
                public void onNext(T part) {
                    parts.add(part);
                }
            });
            return () -> parts.forEach(subscriber::onNext);
        }
    }

    /** Spring's cache drops errors. A refusal also comes out of the call, but an error such as a failed connect doesn't. */
    private static RuntimeException logged(RuntimeException error) {
        System.getLogger("io.fencegate").log(System.Logger.Level.WARNING, "A reactive Redis command has failed under a lock: " + error);
        return error;
    }

    /** Lettuce reuses the buffer of a reply, and consumes that of an argument. */
    private enum Buffers implements RedisCodec<ByteBuffer, ByteBuffer> {
        CODEC;

        @Override
        public ByteBuffer decodeKey(ByteBuffer reply) {
            return decodeValue(reply);
        }

        @Override
        public ByteBuffer decodeValue(ByteBuffer reply) {
            return ByteBuffer.wrap(ByteArrayCodec.INSTANCE.decodeValue(reply));
        }

        @Override
        public ByteBuffer encodeKey(ByteBuffer argument) {
            return encodeValue(argument);
        }

        @Override
        public ByteBuffer encodeValue(ByteBuffer argument) {
            return argument.slice();
        }
    }
}

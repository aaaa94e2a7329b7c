package io.fencegate;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisAsyncCommandsImpl;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.RedisReactiveCommandsImpl;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.api.async.RedisAsyncCommands;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.codec.RedisCodec;
import io.lettuce.core.protocol.RedisCommand;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.util.ClassUtils;

/**
 * What Spring takes for a connection of Lettuce. It has no socket, and gives each command to a {@link Receiver}.
 * It is a proxy, because the interface has other methods in each version of Lettuce.
 *
 * @param <B> the type of keys and values
 */
final class RedisFront<B> extends Forwarder {
    interface Receiver {
        /** Completes the command before it returns, unless a MULTI is open. */
        void accept(RedisCommand<?, ?, ?> command);

        boolean isMulti();
    }

    private final Receiver receiver;
    private final RedisCodec<B, B> codec;
    private final AbstractRedisClient client;
    private final Duration timeout;

    private RedisFront(LettuceConnectionFactory factory, RedisCodec<B, B> codec, Receiver receiver) {
        super(receiver);
        this.receiver = receiver;
        this.codec = codec;
        this.client = factory.getRequiredNativeClient();
        this.timeout = Duration.ofMillis(factory.getTimeout());
    }

    @SuppressWarnings("unchecked") // The codec decides the types.
    static <B> StatefulRedisConnection<B, B> of(LettuceConnectionFactory factory, RedisCodec<B, B> codec, Receiver receiver) {
        return new RedisFront<>(factory, codec, receiver).proxy(StatefulRedisConnection.class);
    }

    /** Only these two classes turn Lettuce's methods into commands. */
    static void requireSupportedVersion() {
        for (Class<?> commands : List.of(RedisAsyncCommandsImpl.class, RedisReactiveCommandsImpl.class)) {
            if (!ClassUtils.hasConstructor(commands, StatefulRedisConnection.class, RedisCodec.class)) {
                throw new IllegalStateException("fencegate can't send tokens with this version of Lettuce. Use Lettuce 6.6 to 7.9.");
            }
        }
    }

    @Override
    @SuppressWarnings("unchecked") // As in `of`.
    Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
        StatefulRedisConnection<B, B> front = (StatefulRedisConnection<B, B>) proxy;
        if (method.isDefault()) {
            return InvocationHandler.invokeDefault(proxy, method, arguments);
        }
        return switch (method.getName()) {
            case "dispatch" -> dispatch(arguments[0]);
            case "async" -> new RedisAsyncCommandsImpl<>(front, codec);
            case "reactive" -> new RedisReactiveCommandsImpl<>(front, codec);
            case "sync" -> new Sync(front.async()).proxy(RedisCommands.class);
            case "isMulti" -> receiver.isMulti();
            case "isOpen" -> true;
            case "getCodec" -> codec;
            case "getOptions" -> options();
            case "getResources" -> client.getResources();
            case "getTimeout" -> timeout;
            // The pool owns the socket, and each command is sent at once.
            case "setAutoFlushCommands", "flushCommands", "setTimeout", "reset", "close" -> null;
            case "closeAsync" -> CompletableFuture.completedFuture(null);
            default -> throw new InvalidDataAccessApiUsageException(
                method.getName() + " doesn't work on a connection that carries a token. Call it outside the lock.");
        };
    }

    private Object dispatch(Object oneOrMany) {
        Collection<?> commands = oneOrMany instanceof Collection<?> many ? many : List.of(oneOrMany);
        commands.forEach(command -> receiver.accept((RedisCommand<?, ?, ?>) command));
        return oneOrMany;
    }

    /** A reactive chain must stay on the thread that has the tokens. */
    private ClientOptions options() {
        ClientOptions options = client.getOptions();
        return options.isPublishOnScheduler() ? options.mutate().publishOnScheduler(false).build() : options;
    }

    /** Calls the asynchronous method of the same name. As in Lettuce, a command that waits for its EXEC returns null. */
    private static final class Sync extends Forwarder {
        Sync(RedisAsyncCommands<?, ?> commands) {
            super(commands);
        }

        @Override
        Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
            Object result = forward(target.getClass().getMethod(method.getName(), method.getParameterTypes()), arguments);
            if (result instanceof RedisFuture<?> reply) {
                return reply.isDone() ? LettuceFutures.awaitOrCancel(reply, 0, TimeUnit.SECONDS) : null;
            }
            return result;
        }
    }
}

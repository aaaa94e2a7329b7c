package io.fencegate;

import io.lettuce.core.RedisChannelWriter;
import io.lettuce.core.StatefulRedisConnectionImpl;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.protocol.RedisCommand;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Collection;

/** What Spring takes for a connection of Lettuce. It has no socket, and gives each command to a {@link RedisTransaction}. */
final class RedisFront extends StatefulRedisConnectionImpl<byte[], byte[]> {
    private final RedisTransaction transaction;

    RedisFront(StatefulRedisConnection<byte[], byte[]> connection) {
        super(unusedWriter(connection), null, ByteArrayCodec.INSTANCE, connection.getTimeout());
        setOptions(connection.getOptions());
        transaction = new RedisTransaction(connection);
    }

    RedisTransaction transaction() {
        return transaction;
    }

    @Override
    public boolean isMulti() {
        return transaction.isOpen();
    }

    @Override
    public <T> RedisCommand<byte[], byte[], T> dispatch(RedisCommand<byte[], byte[], T> command) {
        transaction.accept(command);
        return command;
    }

    @Override
    public Collection<RedisCommand<byte[], byte[], ?>> dispatch(Collection<? extends RedisCommand<byte[], byte[], ?>> commands) {
        commands.forEach(transaction::accept);
        return new ArrayList<>(commands);
    }

    /** The superclass needs a writer, but gets no command to write. */
    private static RedisChannelWriter unusedWriter(StatefulRedisConnection<byte[], byte[]> connection) {
        return new Forwarder(connection) {
            @Override
            Object handle(Object proxy, Method method, Object[] arguments) {
                return switch (method.getName()) {
                    case "getClientResources" -> connection.getResources();
                    case "closeAsync" -> connection.closeAsync();
                    default -> null;
                };
            }
        }.proxy(RedisChannelWriter.class);
    }
}

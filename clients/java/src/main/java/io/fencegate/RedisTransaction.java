package io.fencegate;

import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisException;
import io.lettuce.core.TransactionResult;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.output.CommandOutput;
import io.lettuce.core.output.StatusOutput;
import io.lettuce.core.protocol.AsyncCommand;
import io.lettuce.core.protocol.Command;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.CommandType;
import io.lettuce.core.protocol.ProtocolKeyword;
import io.lettuce.core.protocol.RedisCommand;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.springframework.dao.InvalidDataAccessApiUsageException;

/**
 * Sends MULTI, FENCE, the commands and EXEC in one step, and waits for the answer. The commands of the application's
 * own MULTI wait here until its EXEC. Any other command gets a MULTI of its own.
 */
final class RedisTransaction extends Transaction {
    /** These change the connection, or don't wait inside a MULTI. The EXEC of a fenced read would end a WATCH. */
    private static final Set<String> REFUSED = Set.of(
        "WATCH", "SELECT", "AUTH", "HELLO", "RESET", "QUIT", "FENCE", "MONITOR", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE",
        "BLPOP", "BRPOP", "BRPOPLPUSH", "BLMOVE", "BLMPOP", "BZPOPMIN", "BZPOPMAX", "BZMPOP", "WAIT", "WAITAOF");
    private static final ByteArrayCodec CODEC = ByteArrayCodec.INSTANCE;

    private final StatefulRedisConnection<byte[], byte[]> connection;
    private final List<RedisCommand<byte[], byte[], ?>> queued = new ArrayList<>();
    private boolean abandoned;

    RedisTransaction(StatefulRedisConnection<byte[], byte[]> connection) {
        this.connection = connection;
    }

    void accept(RedisCommand<byte[], byte[], ?> command) {
        String name = command.getType().toString().toUpperCase(Locale.ROOT);
        if (name.equals("DISCARD")) {
            discard();
            answer(command, "OK");
            return;
        }
        requireAllowed(name, command);
        if (name.equals("MULTI")) {
            markOpen();
            answer(command, "OK");
        } else if (name.equals("EXEC")) {
            try {
                answer(command, send(queued));
            } finally {
                discard();
            }
        } else if (isOpen()) {
            queued.add(command);
        } else {
            send(List.of(command));
        }
    }

    void discard() {
        queued.stream().filter(command -> !command.isDone()).forEach(RedisCommand::cancel);
        queued.clear();
        markEnded();
        abandoned = false;
    }

    @Override
    void abandon() {
        discard();
        abandoned = true;
    }

    @Override
    boolean isDisconnected() {
        return !connection.isOpen();
    }

    private void requireAllowed(String name, RedisCommand<byte[], byte[], ?> command) {
        if (abandoned || belongsToOtherCall()) {
            throw new InvalidDataAccessApiUsageException(abandoned ? LEFT_OPEN : OTHER_CALL);
        }
        if (Scope.call() == null) {
            throw new InvalidDataAccessApiUsageException("This Redis connection was taken inside fences.with. Take a new one outside.");
        }
        if (REFUSED.contains(name) || name.startsWith("XREAD") && command.getArgs().toCommandString().contains("BLOCK ")) {
            throw new InvalidDataAccessApiUsageException(
                name + " doesn't work in the MULTI that carries the token. Send it outside fences.with.");
        }
        if (name.equals("EXEC") && !isOpen()) {
            throw new InvalidDataAccessApiUsageException("EXEC has no MULTI. Send both inside one SessionCallback.");
        }
    }

    private TransactionResult send(List<RedisCommand<byte[], byte[], ?>> commands) {
        Call call = Scope.call();
        if (call.failure() != null) {
            throw new RedisException("This call has failed. Start again with a new fences.with.", call.failure());
        }
        CommandArgs<byte[], byte[]> tokens = new CommandArgs<>(CODEC);
        call.tokens().redis().forEach(tokens::add);
        AsyncCommand<byte[], byte[], TransactionResult> exec = new AsyncCommand<>(new Command<>(CommandType.EXEC, null));
        List<RedisCommand<byte[], byte[], ?>> batch = new ArrayList<>();
        batch.add(new AsyncCommand<>(new Command<>(CommandType.MULTI, new StatusOutput<>(CODEC))));
        batch.add(new AsyncCommand<>(new Command<>(Keyword.FENCE, new StatusOutput<>(CODEC), tokens)));
        batch.addAll(commands);
        batch.add(exec);
        try {
            connection.dispatch(batch);
            TransactionResult replies = LettuceFutures.awaitOrCancel(exec, connection.getTimeout().toNanos(), TimeUnit.NANOSECONDS);
            return new Replies(replies.stream().skip(1).toList());
        } catch (RuntimeException error) {
            throw fail(call, batch, error);
        }
    }

    private RedisException fail(Call call, List<RedisCommand<byte[], byte[], ?>> batch, RuntimeException error) {
        List<String> errors = batch.stream().map(sent -> sent.getOutput() == null ? null : sent.getOutput().getError()).toList();
        RuntimeException failure = Refusals.inRedis(errors, error);
        call.fail(failure);
        if (failure instanceof CommitUnknownException && connection.isOpen()) {
            connection.closeAsync();
        }
        // EXECABORT doesn't say what was wrong with a command.
        String first = errors.stream().filter(Objects::nonNull).findFirst().orElse(null);
        return first == null ? new RedisException(error) : new RedisCommandExecutionException(first, error);
    }

    @SuppressWarnings("unchecked") // Lettuce's methods for MULTI, EXEC and DISCARD expect just these types.
    private static <T> void answer(RedisCommand<byte[], byte[], T> command, Object reply) {
        command.setOutput(new CommandOutput<byte[], byte[], T>(CODEC, (T) reply) { });
        command.complete();
    }

    private enum Keyword implements ProtocolKeyword {
        FENCE;

        @Override
        public byte[] getBytes() {
            return name().getBytes(StandardCharsets.US_ASCII);
        }
    }

    /** The reply to EXEC without that to FENCE. */
    private record Replies(List<Object> list) implements TransactionResult {
        @Override
        public boolean wasDiscarded() {
            return false;
        }

        @Override
        public int size() {
            return list.size();
        }

        @Override
        public boolean isEmpty() {
            return list.isEmpty();
        }

        @Override
        @SuppressWarnings("unchecked") // The interface lets the caller choose the type.
        public <T> T get(int index) {
            return (T) list.get(index);
        }

        @Override
        public Stream<Object> stream() {
            return list.stream();
        }

        @Override
        public Iterator<Object> iterator() {
            return list.iterator();
        }
    }
}

package io.fencegate;

import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisException;
import io.lettuce.core.TransactionResult;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.codec.RedisCodec;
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
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.springframework.dao.InvalidDataAccessApiUsageException;

/**
 * Sends MULTI, FENCE, the commands and EXEC in one step, and waits for the answer. The commands of the application's
 * own MULTI wait here until its EXEC. Any other command gets a MULTI of its own.
 */
final class RedisTransaction extends Transaction implements RedisFront.Receiver {
    private static final ByteArrayCodec CODEC = ByteArrayCodec.INSTANCE;

    private final StatefulRedisConnection<byte[], byte[]> connection;
    private final List<RedisCommand<?, ?, ?>> queued = new ArrayList<>();
    private boolean abandoned;

    RedisTransaction(StatefulRedisConnection<byte[], byte[]> connection) {
        this.connection = connection;
    }

    @Override
    public boolean isMulti() {
        return isOpen();
    }

    @Override
    public void accept(RedisCommand<?, ?, ?> command) {
        String name = RedisKind.name(command);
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
                answer(command, send(Scope.checkedCall(), queued));
            } finally {
                discard();
            }
        } else if (isOpen()) {
            queued.add(command);
        } else {
            send(Scope.checkedCall(), List.of(command));
        }
    }

    /** Works on any thread. */
    void sendAlone(Call call, RedisCommand<?, ?, ?> command) {
        RedisKind.requireFitForMulti(command);
        send(call, List.of(command));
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

    private void requireAllowed(String name, RedisCommand<?, ?, ?> command) {
        if (abandoned || belongsToOtherCall()) {
            throw new InvalidDataAccessApiUsageException(abandoned ? LEFT_OPEN : OTHER_CALL);
        }
        if (Scope.checkedCall() == null) {
            throw new InvalidDataAccessApiUsageException("This Redis connection was taken inside fences.with. Take a new one outside.");
        }
        RedisKind.requireFitForMulti(command);
        if (name.equals("EXEC") && !isOpen()) {
            throw new InvalidDataAccessApiUsageException("EXEC has no MULTI. Send both inside one SessionCallback.");
        }
    }

    /** Tells the call what may be written, so that no later error advises a retry. */
    private TransactionResult send(Call call, List<RedisCommand<?, ?, ?>> commands) {
        if (commands.stream().allMatch(RedisKind::isPlainRead)) {
            return exchange(call, commands);
        }
        boolean mayBeWritten = true;
        call.beginCommit();
        try {
            TransactionResult replies = exchange(call, commands);
            mayBeWritten = commands.stream().anyMatch(RedisKind::mayHaveWritten);
            return replies;
        } catch (RedisException error) {
            mayBeWritten = call.failure() instanceof CommitUnknownException;
            throw error;
        } finally {
            call.endCommit(mayBeWritten);
        }
    }

    private TransactionResult exchange(Call call, List<RedisCommand<?, ?, ?>> commands) {
        if (call.failure() != null) {
            throw new RedisException("This call has failed, and sends no more commands. Let it end.", call.failure());
        }
        CommandArgs<byte[], byte[]> tokens = new CommandArgs<>(CODEC);
        call.tokens().redis().forEach(tokens::add);
        AsyncCommand<byte[], byte[], TransactionResult> exec = new AsyncCommand<>(new Command<>(CommandType.EXEC, null));
        List<RedisCommand<?, ?, ?>> batch = new ArrayList<>();
        batch.add(new AsyncCommand<>(new Command<>(CommandType.MULTI, new StatusOutput<>(CODEC))));
        if (!call.isTest()) {
            batch.add(new AsyncCommand<>(new Command<>(Keyword.FENCE, new StatusOutput<>(CODEC), tokens)));
        }
        batch.addAll(commands);
        batch.add(exec);
        try {
            dispatch(batch);
            TransactionResult replies = LettuceFutures.awaitOrCancel(exec, connection.getTimeout().toNanos(), TimeUnit.NANOSECONDS);
            return new Replies(replies.stream().skip(call.isTest() ? 0 : 1).toList());
        } catch (RuntimeException error) {
            throw fail(call, batch, error);
        }
    }

    @SuppressWarnings("unchecked") // Each command has its own codec.
    private void dispatch(List<?> batch) {
        connection.dispatch((List<RedisCommand<byte[], byte[], ?>>) batch);
    }

    private RedisException fail(Call call, List<RedisCommand<?, ?, ?>> batch, RuntimeException error) {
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
    private static <K, V, T> void answer(RedisCommand<K, V, T> command, Object reply) {
        command.setOutput(new CommandOutput<K, V, T>((RedisCodec<K, V>) CODEC, (T) reply) { });
        command.complete();
    }

    @SuppressWarnings("deprecation") // Lettuce has deprecated `name`, which each enum has.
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

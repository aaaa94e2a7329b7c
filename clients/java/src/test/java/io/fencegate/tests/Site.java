package io.fencegate.tests;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;

import io.fencegate.AlreadyCommittedException;
import io.fencegate.FencedException;
import io.fencegate.FencedException.Reason;
import io.fencegate.Fences;
import io.fencegate.RedissonLocks;
import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.function.Executable;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The servers that tests/libraries/java.py has started, and the steps that all tests share. */
final class Site {
    static final boolean IS_LONG = "1".equals(System.getenv("FENCEGATE_LONG"));
    static final Duration PATIENCE = Duration.ofMinutes(2);
    static final RedissonClient REDISSON = Redisson.create(redissonConfig());
    static final Fences FENCES = new Fences(new RedissonLocks(REDISSON, PATIENCE));

    private Site() {
    }

    static Config redissonConfig() {
        Config config = new Config().setThreads(2).setNettyThreads(2);
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port("redis"))
            .setConnectionMinimumIdleSize(1).setTimeout(60_000).setConnectTimeout(60_000);
        return config;
    }

    static int port(String server) {
        return Integer.parseInt(System.getenv("PORT_" + server));
    }

    /** No order is used twice, because its mark stays in the gate. */
    static int newOrder() {
        return (int) REDISSON.getAtomicLong("last-order").incrementAndGet();
    }

    static String name(int order) {
        return "order/" + order;
    }

    static long token() {
        return Long.parseLong(FENCES.headers().get("Fencing-Token"));
    }

    static void expire(int order) {
        REDISSON.getKeys().delete(name(order));
    }

    /** Ends the present lease, and lets the next holder work. */
    static void takeOver(int order, Fences.Work<?, Exception> work) {
        expire(order);
        elsewhere(() -> FENCES.with(name(order), work));
    }

    /** Runs the task on a new thread, and waits for it. */
    static <T> T elsewhere(Callable<T> task) {
        FutureTask<T> future = new FutureTask<>(task);
        new Thread(future).start();
        return assertDoesNotThrow(() -> future.get(PATIENCE.toSeconds(), TimeUnit.SECONDS));
    }

    static void assertRefused(Reason reason, int order, Fences.Action<Exception> work) {
        FencedException error = assertThrows(FencedException.class, () -> FENCES.with(name(order), work));
        assertEquals(reason, error.reason(), error.getMessage());
    }

    static void assertAlreadyCommitted(int order, Fences.Action<Exception> work) {
        assertNull(assertThrows(AlreadyCommittedException.class, () -> FENCES.with(name(order), work)).getCause());
    }

    static void assertMisuse(String words, Executable work) {
        Exception error = assertThrows(Exception.class, work);
        Stream<Throwable> causes = Stream.iterate(error, Objects::nonNull, Throwable::getCause);
        if (causes.noneMatch(cause -> cause.toString().contains(words))) {
            fail("The error doesn't say: " + words, error);
        }
    }
}

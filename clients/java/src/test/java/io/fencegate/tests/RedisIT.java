package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.assertAlreadyCommitted;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.assertRefused;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.CommitUnknownException;
import io.fencegate.FencedException.Reason;
import io.fencegate.FencedRedis;
import io.fencegate.Fences;
import io.fencegate.RedissonLocks;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.ReturnType;
import org.springframework.data.redis.connection.lettuce.LettuceConnection;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.ReactiveStringRedisTemplate;
import org.springframework.data.redis.core.RedisOperations;
import org.springframework.data.redis.core.ScanOptions;
import org.springframework.data.redis.core.SessionCallback;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;

/** Redis as a store, behind the gate of the README. */
class RedisIT {
    private final StringRedisTemplate redis = Shop.on(Database.POSTGRES).getBean(StringRedisTemplate.class);
    private final List<LettuceConnectionFactory> factories = new ArrayList<>();
    private final int order = newOrder();
    private final String key = "orders:" + order;

    @AfterEach
    void closeFactories() {
        factories.forEach(LettuceConnectionFactory::destroy);
    }

    @Test
    void readShutsOutTheOldHolder() {
        assertAlreadyCommitted(order, () -> {
            assertEquals(1, pay());
            takeOver(order, this::paid);
            assertThrows(DataAccessException.class, this::pay);
        });
        assertMisuse("missing token", this::pay);
        assertEquals(2, FENCES.with(name(order), this::pay));
    }

    @Test
    void refusalAfterReadsAloneAdvisesARetry() {
        assertRefused(Reason.STALE_TOKEN, order, () -> {
            paid();
            redis.opsForHash().entries(key);
            assertMisuse("NOSCRIPT", () -> redis.execute((RedisConnection connection) ->
                connection.scriptingCommands().evalSha("0".repeat(40), ReturnType.VALUE, 1, key.getBytes())));
            redis.execute(session(() -> {
                redis.multi();
                pay();
                redis.discard();
            }));
            takeOver(order, this::paid);
            pay();
        });
        assertNull(paid());
    }

    @Test
    void refusalAfterAnyKindOfWriteAdvisesNoRetry() {
        var failing = RedisScript.of("redis.call('INCR', KEYS[1]) return redis.error_reply('LATE')");
        var reactive = new ReactiveStringRedisTemplate((LettuceConnectionFactory) redis.getRequiredConnectionFactory());
        List<Runnable> writes = List.of(
            () -> assertMisuse("LATE", () -> redis.execute(failing, List.of(key))),
            () -> redis.executePipelined(session(this::pay)),
            () -> reactive.opsForValue().increment(key).subscribe(),
            () -> FENCES.with(name(newOrder()), this::pay),
            () -> redis.execute(session(() -> {
                redis.multi();
                paid();
                pay();
                redis.exec();
            })));
        for (Runnable write : writes) {
            assertAlreadyCommitted(order, () -> {
                write.run();
                takeOver(order, this::paid);
                paid();
            });
        }
        assertEquals("5", paid());
    }

    @Test
    void wrappedFactoryNeedsNoGateInTestMode() {
        System.setProperty("fencegate.test-mode", "true");
        try {
            Fences fences = new Fences(new RedissonLocks(REDISSON, Duration.ZERO));
            assertEquals(1, fences.with(name(order), () -> through(port("redis")).opsForValue().increment(key)));
        } finally {
            System.clearProperty("fencegate.test-mode");
        }
    }

    @Test
    void writeNeedsTheLockOfItsOrder() {
        assertRefused(Reason.WRONG_LOCK, newOrder(), this::pay);
        assertEquals(1, FENCES.with(List.of(name(order), "a, =é"), this::pay));
    }

    @Test
    void repliesKeepTheirTypes() {
        FENCES.with(name(order), () -> {
            assertNull(paid());
            assertEquals(Map.of(), redis.opsForHash().entries(key));
            redis.opsForHash().putAll(key, Map.of("a", "1", "b", "2"));
            assertEquals(Map.of("a", "1", "b", "2"), redis.opsForHash().entries(key));
            try (var cursor = redis.opsForHash().scan(key, ScanOptions.NONE)) {
                assertEquals(2, cursor.stream().count());
            }
            assertMisuse("WRONGTYPE", this::pay);
            assertTrue(redis.delete(key));
            assertTrue(redis.opsForZSet().add(key, "a", 1.5));
            assertEquals(1.5, redis.opsForZSet().rangeWithScores(key, 0, -1).iterator().next().getScore());
            assertEquals(Set.of(key), redis.keys(key));
            assertEquals(0, redis.convertAndSend("news", "paid"));
        });
    }

    @Test
    void scriptsPipelinesAndMultiWork() {
        var script = RedisScript.of("return redis.call('INCR', KEYS[1]) -- " + order, Long.class);
        FENCES.with(name(order), () -> {
            assertEquals(1, redis.execute(script, List.of(key)));
            assertEquals(2, redis.execute(script, List.of(key)));
            assertEquals(List.of(3L, "3"), redis.executePipelined(session(() -> {
                pay();
                paid();
            })));
            redis.execute(session(() -> {
                redis.multi();
                pay();
                redis.discard();
                redis.multi();
                pay();
                paid();
                assertEquals(List.of(4L, "4"), redis.exec());
            }));
        });
    }

    @Test
    void refusalAfterSpringsCommitIsNotSwallowed() {
        StringRedisTemplate joined = new StringRedisTemplate(redis.getRequiredConnectionFactory());
        joined.setEnableTransactionSupport(true);
        assertRefused(Reason.STALE_TOKEN, order, () -> Database.POSTGRES.inTransaction(() -> {
            joined.opsForValue().set(key, "9");
            takeOver(order, this::pay);
        }));
        assertEquals("1", paid());
    }

    @Test
    void whatCannotCarryTheTokenIsRefused() {
        FENCES.with(name(order), () -> {
            assertMisuse("WATCH doesn't work", () -> redis.watch(key));
            assertMisuse("BLPOP doesn't work", () -> redis.opsForList().leftPop(key, Duration.ofSeconds(1)));
            assertMisuse("open transaction", () -> redis.execute(session(() -> {
                redis.multi();
                FENCES.with(name(newOrder()), this::pay);
            })));
        });
        redis.execute(session(() -> {
            redis.multi();
            assertMisuse("open transaction", () -> FENCES.with(name(order), () -> 1));
            redis.discard();
            FENCES.with(name(order), () -> 1);
        }));
        assertMisuse("before the lock", () -> redis.execute(session(() -> FENCES.with(name(order), this::paid))));
    }

    @Test
    void connectionOutsideACallKeepsItsClass() throws Exception {
        try (var connection = (LettuceConnection) redis.getRequiredConnectionFactory().getConnection()) {
            assertEquals("PONG", connection.getNativeConnection().ping().get());
            var strings = connection.stringCommands();
            assertMisuse("before the lock", () -> FENCES.with(name(order), () -> strings.get(key.getBytes())));
        }
    }

    @Test
    void callFailsWithoutAnEnforcingGate() {
        assertRefused(Reason.NO_GATE, order, () -> through(port("redis")).opsForValue().increment(key));
        assertRefused(Reason.NOT_ALLOWED, order, () -> through(port("redis_observe")).opsForValue().increment(key));
        assertNull(paid());
    }

    @Test
    void commandWithALostAnswerIsNotRepeated() throws Exception {
        try (Relay relay = new Relay(0, port("redis_readme"))) {
            var values = through(relay.address()).opsForValue();
            relay.loseNextCommit();
            assertThrows(CommitUnknownException.class, () -> FENCES.with(name(order), () -> values.increment(key)));
            assertEquals("1", FENCES.with(name(order), () -> values.get(key)));
        }
    }

    @Test
    void answerThatTheGateHasLostIsNoRefusal() throws Exception {
        try (Relay relay = new Relay(port("redis_relay"), port("redis"))) {
            var values = through(port("redis_lossy")).opsForValue();
            FENCES.with(name(order), () -> values.get(key));
            relay.loseNextCommit();
            assertThrows(CommitUnknownException.class, () -> FENCES.with(name(order), () -> values.increment(key)));
            assertEquals(1, REDISSON.getAtomicLong(key).get());
        }
    }

    @Test
    void versionThatCannotWorkFailsAtTheStart() throws Exception {
        assertTrue(ClassPath.run(ClassPath.with("lettuce-core", "6.5.0.RELEASE"), Start.class).toString().contains("Use Lettuce 6.6"));
    }

    public record Start() implements Callable<String> {
        @Override
        public String call() {
            return assertThrows(IllegalStateException.class, () -> FencedRedis.wrap(new LettuceConnectionFactory())).getMessage();
        }
    }

    private Long pay() {
        return redis.opsForValue().increment(key);
    }

    private String paid() {
        return redis.opsForValue().get(key);
    }

    private StringRedisTemplate through(int port) {
        LettuceConnectionFactory factory = FencedRedis.wrap(new LettuceConnectionFactory("127.0.0.1", port));
        factory.start();
        factories.add(factory);
        return new StringRedisTemplate(factory);
    }

    private static SessionCallback<Object> session(Runnable work) {
        return new SessionCallback<>() {
            @Override
            public <K, V> Object execute(RedisOperations<K, V> operations) {
                work.run();
                return null;
            }
        };
    }
}

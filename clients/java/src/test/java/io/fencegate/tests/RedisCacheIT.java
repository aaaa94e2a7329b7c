package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.PATIENCE;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.assertRefused;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;

import io.fencegate.CommitUnknownException;
import io.fencegate.FencedException.Reason;
import io.fencegate.FencedRedis;
import io.lettuce.core.ClientOptions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.Lock;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.cache.Cache;
import org.springframework.data.redis.cache.BatchStrategies;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.ReactiveStringRedisTemplate;

/** Spring's cache in Redis. With Spring Boot 4, it writes through the reactive connection, and never looks at the result. */
class RedisCacheIT {
    private final List<LettuceConnectionFactory> factories = new ArrayList<>();
    private final LettuceConnectionFactory gate = FencedRedis.wrap(factory(port("redis_readme")));
    private final int order = newOrder();
    private final String key = "orders:" + order;
    private final Cache cache = RedisCacheManager.create(gate).getCache(key);

    enum Change {
        PUT(cache -> cache.put("b", "new"), 2),
        EVICT(cache -> cache.evict("a"), 0),
        CLEAR(Cache::clear, 0);

        private final Consumer<Cache> work;
        private final long entriesAfter;

        Change(Consumer<Cache> work, long entriesAfter) {
            this.work = work;
            this.entriesAfter = entriesAfter;
        }
    }

    @AfterEach
    void closeFactories() {
        factories.forEach(LettuceConnectionFactory::destroy);
    }

    @ParameterizedTest
    @EnumSource
    void changeArrivesUnderThePlainLock(Change change) {
        Cache plain = RedisCacheManager.create(factory(port("redis"))).getCache(key);
        plain.putIfAbsent("a", "old");
        Lock lock = REDISSON.getLock(name(order));
        lock.lock();
        change.work.accept(plain);
        lock.unlock();
        assertTimeoutPreemptively(PATIENCE, () -> {
            while (entries() != change.entriesAfter) {
                Thread.yield();
            }
        });
    }

    @ParameterizedTest
    @EnumSource
    void changeArrivesBeforeTheUnlock(Change change) {
        FENCES.with(name(order), () -> {
            cache.putIfAbsent("a", "old");
            change.work.accept(cache);
            assertEquals(change.entriesAfter, entries());
        });
    }

    @ParameterizedTest
    @EnumSource
    void changeOfAnOldHolderFailsItsCall(Change change) {
        assertRefused(Reason.STALE_TOKEN, order, () -> {
            takeOver(order, () -> cache.putIfAbsent("a", "old"));
            change.work.accept(cache);
        });
        assertEquals(1, entries());
    }

    @Test
    void evictionDoesNotOvertakeAPutFromBeforeTheCall() {
        Cache prices = through(port("redis_gate"));
        FENCES.with(name(order), () -> prices.evict(order));
        String large = "9".repeat(100_000);
        IntStream.range(0, 200).forEach(round -> prices.put(order, large));
        FENCES.with(name(order), () -> prices.evict(order));
        assertNull(prices.retrieve(order).join());
    }

    @Test
    void writerMayLockAndScan() {
        Cache locking = RedisCacheManager.builder(RedisCacheWriter.lockingRedisCacheWriter(gate, BatchStrategies.scan(1)))
            .build().getCache(key + ":");
        FENCES.with(name(order), () -> {
            IntStream.range(0, 100).forEach(entry -> locking.put(entry, "old"));
            assertEquals("old", ((Cache.ValueWrapper) locking.retrieve(7).join()).get());
            locking.clear();
            assertEquals(0, entries());
        });
    }

    @Test
    void lostAnswerAndMissingGateFailTheCall() throws Exception {
        assertRefused(Reason.NO_GATE, order, () -> through(port("redis")).evict("a"));
        try (Relay relay = new Relay(0, port("redis_readme"))) {
            relay.loseNextCommit();
            assertThrows(CommitUnknownException.class, () -> FENCES.with(name(order), () -> through(relay.address()).put("a", "new")));
        }
    }

    @Test
    void chainOfReactiveCommandsCarriesTheToken() {
        var redis = new ReactiveStringRedisTemplate(gate);
        FENCES.with(name(order), () -> {
            redis.opsForHash().putAll(key, Map.of("a", "1", "b", "2"))
                .thenMany(redis.opsForHash().entries(key))
                .concatMap(entry -> redis.opsForValue().increment(key + ":sum", Long.parseLong((String) entry.getValue())))
                .subscribe();
            assertEquals(3, REDISSON.getAtomicLong(key + ":sum").get());
            assertMisuse("WRONGTYPE", () -> redis.opsForValue().increment(key).block());
            assertMisuse("can't carry a token", () -> redis.opsForList().leftPop(key, Duration.ofSeconds(1)).block());
        });
        assertMisuse("missing token", () -> redis.delete(key).block());
    }

    @Test
    void reactiveConnectionNeverGetsALaterToken() {
        var connections = new ReactiveStringRedisTemplate(gate).getConnectionFactory();
        var kept = FENCES.with(name(order), connections::getReactiveConnection);
        assertMisuse("other locks", () -> FENCES.with(name(order), () -> kept.ping().block()));
    }

    private long entries() {
        return REDISSON.getKeys().getKeysStream().filter(entry -> entry.startsWith(key + ":")).count();
    }

    private Cache through(int port) {
        return RedisCacheManager.create(FencedRedis.wrap(factory(port))).getCache(key);
    }

    /** With this option, Lettuce would go on with a chain on another thread. */
    private LettuceConnectionFactory factory(int port) {
        var client = LettuceClientConfiguration.builder().clientOptions(ClientOptions.builder().publishOnScheduler(true).build());
        var factory = new LettuceConnectionFactory(new RedisStandaloneConfiguration("127.0.0.1", port), client.build());
        factory.start();
        factories.add(factory);
        return factory;
    }
}

package io.fencegate.tests;

import static io.fencegate.tests.Site.IS_LONG;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.FencedLockProvider;
import io.fencegate.Fences;
import io.fencegate.RedissonLocks;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.springframework.beans.BeanUtils;

/** The versions of Redisson treat a script's keys differently. They must all count in the same keys. */
class OlderRedissonIT {
    private static final Duration HOUR = Duration.ofHours(1);

    static Stream<Arguments> clients() {
        Stream<Arguments> usual = Stream.of(Arguments.of("3.24.3", ""), Arguments.of("3.24.3", "shop:"));
        Stream<Arguments> more = Stream.of(Arguments.of("3.13.6", ""), Arguments.of("3.17.7", ""), Arguments.of("3.17.7", "shop:"));
        return IS_LONG ? Stream.concat(usual, more) : usual;
    }

    @ParameterizedTest
    @MethodSource("clients")
    void callWorksWhereThePlainLockDoes(String version, String prefix) throws Exception {
        String lock = name(newOrder());
        assertCounted(prefix + lock, ClassPath.run(ClassPath.with("redisson", version), Worker.class, port("redis"), prefix, lock));
    }

    @Test
    void presentVersionMapsTheNameAlike() throws Exception {
        String lock = name(newOrder());
        assertCounted("shop:" + lock, new Worker(port("redis"), "shop:", lock).call());
    }

    @Test
    void versionThatCannotWorkFailsAtTheStart() throws Exception {
        assertTrue(ClassPath.run(ClassPath.with("redisson", "3.10.7"), Start.class).toString().contains("Use Redisson 3.13"));
    }

    private static void assertCounted(String key, Object token) {
        assertEquals(token, REDISSON.getBucket("{" + key + "}:fencing-token", StringCodec.INSTANCE).get());
        assertEquals(token, REDISSON.getBucket("redisson_lock_token:{" + key + "}", StringCodec.INSTANCE).get());
    }

    /** Takes the plain lock, the lock of a task and that of a call. Returns the last token. */
    public record Worker(int port, String prefix, String name) implements Callable<String> {
        @Override
        public String call() throws Exception {
            RedissonClient redisson = Redisson.create(config());
            try {
                RLock plain = redisson.getLock(name);
                assertTrue(plain.tryLock());
                plain.unlock();
                var task = new FencedLockProvider(redisson).lock(new LockConfiguration(Instant.now(), name, HOUR, Duration.ZERO));
                task.orElseThrow().extend(HOUR, Duration.ZERO).orElseThrow().unlock();
                Fences fences = new Fences(new RedissonLocks(redisson, Duration.ZERO));
                assertTrue(fences.with(name, plain::isHeldByCurrentThread));
                assertFalse(plain.isLocked());
                return fences.with(name, fences::headers).get("Fencing-Token");
            } finally {
                redisson.shutdown(0, 60, TimeUnit.SECONDS);
            }
        }

        private Config config() throws Exception {
            Config config = new Config().setThreads(2).setNettyThreads(2).setCodec(StringCodec.INSTANCE);
            var server = config.useSingleServer().setAddress("redis://127.0.0.1:" + port)
                .setConnectionMinimumIdleSize(1).setTimeout(60_000).setConnectTimeout(60_000);
            if (!prefix.isEmpty()) {
                // Redisson 4 has moved both NameMapper and its setter.
                Object owner = BeanUtils.findMethod(Config.class, "getNameMapper") == null ? server : config;
                Method setter = BeanUtils.findMethodWithMinimalParameters(owner.getClass(), "setNameMapper");
                setter.invoke(owner, Proxy.newProxyInstance(getClass().getClassLoader(), setter.getParameterTypes(), this::map));
            }
            return config;
        }

        private String map(Object proxy, Method method, Object[] names) {
            return method.getName().equals("map") ? prefix + names[0] : names[0].toString().substring(prefix.length());
        }
    }

    public record Start() implements Callable<String> {
        @Override
        public String call() {
            Class<?>[] type = {RedissonClient.class};
            var unused = (RedissonClient) Proxy.newProxyInstance(getClass().getClassLoader(), type, (proxy, method, arguments) -> null);
            return assertThrows(IllegalStateException.class, () -> new RedissonLocks(unused, HOUR)).getMessage();
        }
    }
}

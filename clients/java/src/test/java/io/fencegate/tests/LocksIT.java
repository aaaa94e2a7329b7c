package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.expire;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static io.fencegate.tests.Site.token;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.CuratorLocks;
import io.fencegate.FencedLockProvider;
import io.fencegate.Fences;
import io.fencegate.LockUnavailableException;
import io.fencegate.Locks;
import io.fencegate.RedissonLocks;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryNTimes;
import org.junit.jupiter.api.Test;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.springframework.aop.framework.ProxyFactory;

/** Redisson, Curator and ShedLock, also together with {@code fencegate hold}. */
class LocksIT {
    private static final Duration HOUR = Duration.ofHours(1);

    private final int order = newOrder();
    private final String lock = name(order);
    private final String counter = "{" + lock + "}:fencing-token";
    private final LockProvider provider = new FencedLockProvider(REDISSON);

    @Test
    void lockIsTheRLockOfUnchangedCode() {
        RLock same = REDISSON.getLock(lock);
        assertTrue(FENCES.with(lock, same::isHeldByCurrentThread));
        assertTrue(elsewhere(() -> same.tryLock(0, 1, TimeUnit.HOURS)));
        Fences impatient = new Fences(new RedissonLocks(REDISSON, Duration.ofMillis(1)));
        assertThrows(LockUnavailableException.class, () -> impatient.with(lock, () -> 1));
    }

    @Test
    void expiredLockKeepsItsTokenAndTheResult() {
        assertEquals("done", FENCES.with(lock, () -> {
            expire(order);
            assertEquals(token(), FENCES.with(lock, Site::token));
            return "done";
        }));
    }

    @Test
    void lockThatIsLostAtOnceGetsNoToken() {
        ProxyFactory slow = new ProxyFactory(RedissonClient.class, (MethodInterceptor) invocation -> {
            expire(order);
            return invocation.getMethod().invoke(REDISSON, invocation.getArguments());
        });
        Fences fences = new Fences(new RedissonLocks((RedissonClient) slow.getProxy(), HOUR));
        assertThrows(LockUnavailableException.class, () -> fences.with(lock, () -> 1));
        assertEquals(0, REDISSON.getKeys().countExists(counter));
    }

    @Test
    void defectOfTheClientAdvisesNoRetryAndLeavesNoLock() {
        for (Throwable defect : List.of(new ClassCastException(), new NullPointerException(), new RedisException(new NoSuchFieldError()))) {
            assertEquals(defect, assertThrows(IllegalStateException.class, () -> lockWithFailingScripts(defect)).getCause());
        }
        assertThrows(NoSuchMethodError.class, () -> lockWithFailingScripts(new NoSuchMethodError()));
        assertThrows(LockUnavailableException.class, () -> lockWithFailingScripts(new RedisException(new IOException())));
        assertFalse(REDISSON.getLock(lock).isLocked());
    }

    @Test
    void interruptedWorkReleasesItsLock() {
        FENCES.with(lock, () -> Thread.currentThread().interrupt());
        assertTrue(Thread.interrupted());
        assertFalse(REDISSON.getLock(lock).isLocked());
    }

    @Test
    void onlyANewCounterExpires() {
        FENCES.with(lock, Site::token);
        long token = FENCES.with(lock, Site::token);
        assertEquals(token / 1000 + Duration.ofDays(1).toMillis(), REDISSON.getBucket(counter).getExpireTime(), 60_000.0);
        long ahead = token + 1_000_000_000_000L;
        REDISSON.getAtomicLong(counter).set(ahead);
        assertEquals(ahead + 1, FENCES.with(lock, Site::token));
        assertEquals(-1, REDISSON.getBucket(counter).remainTimeToLive());
        assertEquals(ahead + 2, REDISSON.getFencedLock(lock).lockAndGetToken(1, TimeUnit.HOURS));
    }

    @Test
    void brokenCounterLeavesNoLock() {
        REDISSON.getBucket(counter, StringCodec.INSTANCE).set("text");
        assertMisuse("BADNUMBER", () -> FENCES.with(lock, () -> 1));
        assertFalse(REDISSON.getLock(lock).isLocked());
    }

    @Test
    void redissonAndHoldTakeTurns() throws Exception {
        assertTurns(new RedissonLocks(REDISSON, Duration.ZERO), "redis://127.0.0.1:" + port("redis") + "/?redisson=true", lock);
    }

    @Test
    void clusterHasTheCountersOfHold() throws Exception {
        Config config = new Config().setThreads(2).setNettyThreads(2);
        config.useClusterServers().addNodeAddress("redis://127.0.0.1:" + port("cluster"))
            .setMasterConnectionMinimumIdleSize(1).setSlaveConnectionMinimumIdleSize(1).setTimeout(60_000).setConnectTimeout(60_000);
        RedissonClient cluster = Redisson.create(config);
        try {
            for (String name : List.of(lock, "{a}" + lock)) {
                cluster.getKeys().flushall();
                assertTurns(new RedissonLocks(cluster, Duration.ZERO), "redis://127.0.0.1:" + port("cluster") + "/?redisson=true", name);
                assertEquals(2, cluster.getKeys().getKeysStream().filter(key -> key.matches(".*(fencing|token).*(?<!:runs)")).count());
            }
        } finally {
            cluster.shutdown();
        }
    }

    @Test
    void curatorAndHoldTakeTurns() throws Exception {
        String address = "127.0.0.1:" + port("zookeeper");
        try (CuratorFramework curator = CuratorFrameworkFactory.newClient(address, new RetryNTimes(9, 500))) {
            curator.start();
            CuratorLocks locks = new CuratorLocks(curator, Duration.ZERO);
            assertTurns(locks, "zookeeper://" + address, lock);
            new Fences(locks).with(lock, () -> {
                String node = "/" + lock + "/" + curator.getChildren().forPath("/" + lock).get(0);
                assertEquals(curator.checkExists().forPath(node).getCzxid(), token());
                curator.delete().forPath(node);
            });
        }
    }

    @Test
    void busyTaskIsSkipped() {
        SimpleLock task = schedule(Duration.ZERO).orElseThrow();
        assertMinutesLeft(60);
        assertTrue(elsewhere(() -> schedule(Duration.ZERO)).isEmpty());
        task.unlock();
        assertMisuse("no token", FENCES::headers);
        schedule(Duration.ZERO).orElseThrow().unlock();
    }

    @Test
    void lockAtLeastForKeepsOutTheSameThread() {
        schedule(Duration.ofMinutes(30)).orElseThrow().unlock();
        assertMinutesLeft(30);
        assertTrue(schedule(Duration.ZERO).isEmpty());
    }

    @Test
    void taskExtendsOnlyItsOwnLock() {
        SimpleLock task = schedule(Duration.ZERO).orElseThrow().extend(Duration.ofHours(2), HOUR).orElseThrow();
        assertMinutesLeft(120);
        expire(order);
        assertTrue(elsewhere(() -> REDISSON.getLock(lock).tryLock(0, 20, TimeUnit.MINUTES)));
        assertTrue(task.extend(HOUR, HOUR).isEmpty());
        task.unlock();
        assertMinutesLeft(20);
    }

    @Test
    void unlockOnAnotherThreadEndsTheCall() {
        SimpleLock task = schedule(Duration.ZERO).orElseThrow();
        elsewhere(Executors.callable(task::unlock));
        assertMisuse("no token", FENCES::headers);
    }

    private void lockWithFailingScripts(Throwable error) {
        ProxyFactory failing = new ProxyFactory(RedissonClient.class, (MethodInterceptor) invocation -> {
            if (invocation.getMethod().getName().equals("getScript")) {
                throw error;
            }
            return invocation.getMethod().invoke(REDISSON, invocation.getArguments());
        });
        new Fences(new RedissonLocks((RedissonClient) failing.getProxy(), HOUR)).with(lock, () -> 1);
    }

    private Optional<SimpleLock> schedule(Duration atLeast) {
        return provider.lock(new LockConfiguration(Instant.now(), lock, HOUR, atLeast));
    }

    private void assertMinutesLeft(int minutes) {
        assertEquals(minutes, REDISSON.getLock(lock).remainTimeToLive() / 60_000.0, 5);
    }

    private static void assertTurns(Locks locks, String url, String name) throws Exception {
        Fences fences = new Fences(locks);
        long before = fences.with(name, () -> {
            assertEquals(75, hold(url, name, "true").waitFor());
            return token();
        });
        Process job = hold(url, name, "echo $FENCING_TOKEN; cat");
        long between = Long.parseLong(job.inputReader().readLine());
        assertThrows(LockUnavailableException.class, () -> fences.with(name, () -> 1));
        job.getOutputStream().close();
        assertEquals(0, job.waitFor());
        assertTrue(before < between && between < fences.with(name, Site::token));
    }

    private static Process hold(String url, String name, String script) throws IOException {
        String program = System.getenv("FENCEGATE_BIN");
        return new ProcessBuilder(program, "hold", "--lock", url, "--name", name, "--ttl=40s", "--try", "--", "sh", "-c", script)
            .start();
    }
}

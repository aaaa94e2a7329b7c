package io.fencegate;

import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.redisson.api.RedissonClient;

/**
 * A provider for ShedLock that takes Redisson's locks. From {@code lock} to {@code unlock}, the thread is in a call as
 * with {@link Fences}, and {@code unlock} throws what that call would throw.
 */
public final class FencedLockProvider implements ExtensibleLockProvider {
    /** No thread has these numbers. With its own number, a thread could enter again while lockAtLeastFor keeps the lock. */
    private static final AtomicLong HOLDERS = new AtomicLong(Long.MIN_VALUE);

    private final RedissonClient redisson;
    private final SetUp setUp;
    /** Null outside test mode. */
    private volatile TestTasks testTasks;

    /** Like {@link #of}, but with the first set-up, as for {@link Fences#Fences(Locks)}. */
    public FencedLockProvider(RedissonClient redisson) {
        this(redisson, SetUp.first());
    }

    private FencedLockProvider(RedissonClient redisson, SetUp setUp) {
        this.redisson = Objects.requireNonNull(redisson, "redisson");
        this.setUp = setUp;
        this.testTasks = TestLocks.areChosen() ? new TestTasks(setUp) : null;
        RedissonHolder.requireSupportedVersion();
    }

    /** The advised set-up. A task's name is the name of its RLock, and of its resource. */
    public static FencedLockProvider of(RedissonClient redisson) {
        return new FencedLockProvider(redisson, SetUp.second());
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        String name = configuration.getName();
        if (testTasks != null) {
            return testTasks.lock(configuration);
        }
        RedissonHolder holder = new RedissonHolder(redisson, redisson.getLock(name), HOLDERS.incrementAndGet());
        return TaskLock.take(name, new Lease(holder, configuration), false, setUp);
    }

    void apply(Settings settings) {
        if (settings.isSecondSetUp()) {
            setUp.makeSecond();
        }
        if (settings.testMode()) {
            testTasks = new TestTasks(setUp);
        }
    }

    private static long msUntil(Instant time) {
        return Duration.between(ClockProvider.now(), time).toMillis();
    }

    private static final class Lease implements TaskLock.Lease {
        private final RedissonHolder holder;
        private volatile LockConfiguration times;

        Lease(RedissonHolder holder, LockConfiguration times) {
            this.holder = holder;
            this.times = times;
        }

        @Override
        public Optional<Locks.Held> tryAcquire() throws InterruptedException, ExecutionException, TimeoutException {
            // Redisson would take 0 for a lock without an end.
            long leaseMs = Math.max(1, msUntil(times.getLockAtMostUntil()));
            if (!holder.lock().tryLockAsync(0, leaseMs, TimeUnit.MILLISECONDS, holder.thread()).get()) {
                return Optional.empty();
            }
            return Optional.of(holder.draw(this::release));
        }

        @Override
        public boolean extend(LockConfiguration extended) {
            boolean isHeld = holder.expireAfter(extended.getLockAtMostFor().toMillis());
            if (isHeld) {
                times = extended;
            }
            return isHeld;
        }

        private void release() throws InterruptedException, ExecutionException {
            long restMs = msUntil(times.getLockAtLeastUntil());
            if (restMs > 0) {
                holder.expireAfter(restMs);
            } else {
                holder.lock().unlockAsync(holder.thread()).get();
            }
        }
    }
}

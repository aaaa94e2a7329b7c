package io.fencegate;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;

/** Takes {@code redisson.getLock(name)}, so it excludes code that takes this lock by itself. */
public final class RedissonLocks implements Locks {
    private static final long WATCHDOG = -1;

    private final RedissonClient redisson;
    private final Duration waitMax;
    private final long leaseMs;

    /** Redisson's watchdog renews each lock until the call ends. */
    public RedissonLocks(RedissonClient redisson, Duration waitMax) {
        this(redisson, waitMax, WATCHDOG);
    }

    /** Each lock expires after the lease. */
    public RedissonLocks(RedissonClient redisson, Duration waitMax, Duration lease) {
        this(redisson, waitMax, lease.toMillis());
        if (leaseMs < 1) {
            throw new IllegalArgumentException("The lease must be at least 1 ms. Leave it out to use Redisson's watchdog.");
        }
    }

    private RedissonLocks(RedissonClient redisson, Duration waitMax, long leaseMs) {
        RedissonHolder.requireSupportedVersion();
        this.redisson = Objects.requireNonNull(redisson, "redisson");
        this.waitMax = Objects.requireNonNull(waitMax, "waitMax");
        this.leaseMs = leaseMs;
    }

    @Override
    public Held acquire(String name) throws InterruptedException, TimeoutException {
        RLock lock = redisson.getLock(name);
        if (!lock.tryLock(waitMax.toMillis(), leaseMs, TimeUnit.MILLISECONDS)) {
            throw new TimeoutException("It was still busy after " + waitMax.toMillis() + " ms.");
        }
        return new RedissonHolder(redisson, lock, Thread.currentThread().threadId()).draw(lock::unlock);
    }
}

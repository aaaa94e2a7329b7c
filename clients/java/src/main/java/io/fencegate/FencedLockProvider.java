package io.fencegate;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.SortedSet;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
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

    /** A task's name is the name of its RLock, and of its resource. */
    public FencedLockProvider(RedissonClient redisson) {
        this.redisson = Objects.requireNonNull(redisson, "redisson");
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        String name = configuration.getName();
        SortedSet<String> names = Tokens.sorted(List.of(name));
        Call outer = Scope.call();
        if (outer != null && outer.tokens().has(name)) {
            // Also if that lock has expired, because a call must not get a second token.
            return Optional.empty();
        }
        Lease lease = new Lease(new RedissonHolder(redisson, redisson.getLock(name), HOLDERS.incrementAndGet()), configuration);
        try {
            return Optional.of(new TaskLock(lease, Scope.lock(names, lease)));
        } catch (LockUnavailableException error) {
            if (error.getCause() instanceof TimeoutException) {
                return Optional.empty();
            }
            throw error;
        }
    }

    private static long msUntil(Instant time) {
        return Duration.between(ClockProvider.now(), time).toMillis();
    }

    private static final class Lease implements Locks {
        private final RedissonHolder holder;
        private volatile LockConfiguration times;

        Lease(RedissonHolder holder, LockConfiguration times) {
            this.holder = holder;
            this.times = times;
        }

        @Override
        public Held acquire(String name) throws InterruptedException, ExecutionException, TimeoutException {
            // Redisson would take 0 for a lock without an end.
            long leaseMs = Math.max(1, msUntil(times.getLockAtMostUntil()));
            if (!holder.lock().tryLockAsync(0, leaseMs, TimeUnit.MILLISECONDS, holder.thread()).get()) {
                throw new TimeoutException("It is busy.");
            }
            return holder.draw(this::release);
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

    /** Stays valid after a failed {@code extend}, because only {@code unlock} takes the token from the thread. */
    private record TaskLock(Lease lease, Scope scope, AtomicBoolean unlocked) implements SimpleLock {
        TaskLock(Lease lease, Scope scope) {
            this(lease, scope, new AtomicBoolean());
        }

        @Override
        public void unlock() {
            if (!unlocked.getAndSet(true)) {
                scope.end(null);
            }
        }

        @Override
        public Optional<SimpleLock> extend(Duration atMost, Duration atLeast) {
            LockConfiguration times = new LockConfiguration(ClockProvider.now(), lease.times.getName(), atMost, atLeast);
            if (unlocked.get() || !lease.holder.expireAfter(atMost.toMillis())) {
                return Optional.empty();
            }
            lease.times = times;
            return Optional.of(this);
        }
    }
}

package io.fencegate;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.SortedSet;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/** The call of one task of ShedLock. It stays valid after a failed {@code extend}, because only {@code unlock} ends the call. */
final class TaskLock implements SimpleLock {
    private final String name;
    private final Lease lease;
    private final AtomicBoolean unlocked = new AtomicBoolean();
    private volatile Scope scope;
    /** In test mode, the scope has a lock of its own, and doesn't release the lease. */
    private volatile AutoCloseable afterScope = () -> { };

    private TaskLock(String name, Lease lease) {
        this.name = name;
        this.lease = lease;
    }

    /** Begins the call on this thread, unless the lock is busy. */
    static Optional<SimpleLock> take(String name, Lease lease, boolean isTest, SetUp setUp) {
        Tokens outer = Scope.tokens();
        if (outer != null && outer.has(name)) {
            // Also if that lock has expired, because a call must not get a second token.
            return Optional.empty();
        }
        TaskLock task = new TaskLock(name, lease);
        try {
            task.begin(isTest, setUp);
            return Optional.of(task);
        } catch (RuntimeException error) {
            Scope.release(task.afterScope);
            if (error instanceof LockUnavailableException && error.getCause() instanceof TimeoutException) {
                return Optional.empty();
            }
            throw error;
        }
    }

    private void begin(boolean isTest, SetUp setUp) {
        SortedSet<String> names = Tokens.sorted(List.of(name));
        Locks locks = same -> lease.tryAcquire().orElseThrow(() -> new TimeoutException("It is busy."));
        if (isTest) {
            afterScope = Claim.take(name, locks, null)::release;
        }
        scope = Scope.lock(names, isTest ? new TestLocks(Duration.ZERO) : locks, setUp);
    }

    @Override
    public void unlock() {
        if (!unlocked.getAndSet(true)) {
            try {
                scope.end(null);
            } finally {
                Scope.release(afterScope);
            }
        }
    }

    @Override
    public Optional<SimpleLock> extend(Duration atMost, Duration atLeast) {
        LockConfiguration times = new LockConfiguration(ClockProvider.now(), name, atMost, atLeast);
        return !unlocked.get() && lease.extend(times) ? Optional.of(this) : Optional.empty();
    }

    /** One task's claim at a lock service. */
    interface Lease {
        /** Doesn't wait. The release keeps the lock for the rest of {@code lockAtLeastFor}. */
        Optional<Locks.Held> tryAcquire() throws Exception;

        /** False if the lock is lost. Any thread may call this. */
        boolean extend(LockConfiguration times);
    }
}

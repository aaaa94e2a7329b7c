package io.fencegate;

import java.time.Instant;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/** Stands in for Redis in test mode. A task's lock never expires, and {@code lockAtLeastFor} counts. */
final class TestTasks implements ExtensibleLockProvider {
    private final Map<String, Instant> busyUntil = new ConcurrentHashMap<>();
    private final SetUp setUp;

    TestTasks(SetUp setUp) {
        this.setUp = setUp;
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        return TaskLock.take(configuration.getName(), new Lease(configuration), true, setUp);
    }

    private final class Lease implements TaskLock.Lease {
        private volatile LockConfiguration times;

        Lease(LockConfiguration times) {
            this.times = times;
        }

        @Override
        public Optional<Locks.Held> tryAcquire() {
            String name = times.getName();
            busyUntil.computeIfPresent(name, (same, end) -> end.isAfter(ClockProvider.now()) ? end : null);
            if (busyUntil.putIfAbsent(name, Instant.MAX) != null) {
                return Optional.empty();
            }
            return Optional.of(new Locks.Held(0, this::release));
        }

        @Override
        public boolean extend(LockConfiguration extended) {
            times = extended;
            return true;
        }

        private void release() {
            if (times.getLockAtLeastFor().isZero()) {
                busyUntil.remove(times.getName());
            } else {
                busyUntil.put(times.getName(), times.getLockAtLeastUntil());
            }
        }
    }
}

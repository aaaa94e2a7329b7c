package io.fencegate;

import java.util.concurrent.atomic.AtomicInteger;

/**
 * The set-up of a {@link Fences} or of a provider for ShedLock. The first refuses objects from before the lock, and lets much
 * pass in test mode. The second accepts any object, and its test mode makes the checks of production.
 */
final class SetUp {
    static final String PROPERTY = "fencegate.setup";

    private static final AtomicInteger FIRST_ONES = new AtomicInteger();
    private static volatile boolean hasSecond;

    private volatile boolean isFirst;

    private SetUp(boolean isFirst) {
        this.isFirst = isFirst;
    }

    static SetUp first() {
        FIRST_ONES.incrementAndGet();
        return new SetUp(true);
    }

    static SetUp second() {
        hasSecond = true;
        return new SetUp(false);
    }

    /**
     * Whether this process must note where each entity and row comes from, which slows work without a lock.
     * That is also so before any set-up exists, because an object can be older than that.
     */
    static boolean followsOrigins() {
        return !hasSecond || FIRST_ONES.get() > 0;
    }

    boolean isFirst() {
        return isFirst;
    }

    /** For a bean, which the application may have made with a constructor. */
    synchronized void makeSecond() {
        hasSecond = true;
        if (isFirst) {
            isFirst = false;
            FIRST_ONES.decrementAndGet();
        }
    }
}

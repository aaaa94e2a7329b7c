package io.fencegate;

import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The locks of test mode. All instances in the process share them. A call that takes them sends no token. */
record TestLocks(Duration waitMax) implements Locks {
    static final String PROPERTY = "fencegate.test-mode";

    private static final Set<String> HELD = new HashSet<>();
    private static long lastToken;

    /** Whether the system property turns test mode on. If so, this warns. */
    static boolean areChosen() {
        boolean isOn = Boolean.getBoolean(PROPERTY);
        if (isOn) {
            warn();
        }
        return isOn;
    }

    static void warn() {
        System.getLogger("io.fencegate").log(System.Logger.Level.WARNING, PROPERTY + " is on, so nothing is protected. "
            + "Locks hold only in this process, no token is sent, and the guard is off. Use it only in tests.");
    }

    @Override
    public Held acquire(String name) throws InterruptedException, TimeoutException {
        long start = System.nanoTime();
        synchronized (HELD) {
            while (!HELD.add(name)) {
                long leftNanos = TimeUnit.NANOSECONDS.convert(waitMax) - (System.nanoTime() - start);
                if (leftNanos <= 0) {
                    throw new TimeoutException("It was still busy after " + waitMax.toMillis() + " ms.");
                }
                TimeUnit.NANOSECONDS.timedWait(HELD, leftNanos);
            }
            return new Held(++lastToken, () -> release(name));
        }
    }

    private static void release(String name) {
        synchronized (HELD) {
            HELD.remove(name);
            HELD.notifyAll();
        }
    }
}

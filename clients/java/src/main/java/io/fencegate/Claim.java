package io.fencegate;

import java.nio.channels.UnresolvedAddressException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;

/** One lock as a scope sees it. */
final class Claim {
    private static final long TURN_SECONDS_MAX = 120;

    private final long token;
    /** The thread that has taken the real lock, or null after the release. */
    private final AtomicReference<Thread> holder;
    /** Inner calls on several threads share the token, so the gate can't keep them apart. This mutex does. */
    private final Lock turn = new ReentrantLock(true);
    private final AutoCloseable release;

    private Claim(long token, AtomicReference<Thread> holder, AutoCloseable release) {
        this.token = token;
        this.holder = holder;
        this.release = release;
    }

    /** Waits for the real lock. With the claim of an outer scope, it waits only for this thread's turn. */
    static Claim take(String name, Locks locks, Claim outer) {
        try {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            return outer == null ? of(locks.acquire(name)) : outer.awaitTurn();
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new LockUnavailableException(name, error);
        } catch (Exception error) {
            if (Refusals.causes(error).stream().anyMatch(Claim::isDefect)) {
                throw new IllegalStateException("The lock client has failed for " + name + ", and another try won't help. "
                    + "Check the name, the client's version and your Locks: " + error, error);
            }
            throw new LockUnavailableException(name, error);
        }
    }

    long token() {
        return token;
    }

    /** True if the token was only carried here, from another thread or from a call that has ended. */
    boolean isCarried() {
        return holder.get() != Thread.currentThread();
    }

    void release() {
        Scope.release(release);
    }

    /** A mistake in the program, or classes that don't fit together. Lock clients wrap these in their own exceptions. */
    private static boolean isDefect(Throwable error) {
        return switch (error) {
            case UnresolvedAddressException _ -> false;
            case LinkageError _, ReflectiveOperationException _, ClassCastException _, NullPointerException _,
                IndexOutOfBoundsException _, UnsupportedOperationException _, IllegalArgumentException _ -> true;
            case null, default -> false;
        };
    }

    private static Claim of(Locks.Held held) {
        AtomicReference<Thread> holder = new AtomicReference<>(Thread.currentThread());
        return new Claim(held.token(), holder, () -> {
            holder.set(null);
            held.release().close();
        });
    }

    /** The result has a new mutex, because its scope may wait for tasks that it has carried. */
    private Claim awaitTurn() throws InterruptedException, TimeoutException {
        if (!turn.tryLock(TURN_SECONDS_MAX, TimeUnit.SECONDS)) {
            throw new TimeoutException("Another thread of this call still had it after " + TURN_SECONDS_MAX + " s.");
        }
        return new Claim(token, holder, turn::unlock);
    }
}

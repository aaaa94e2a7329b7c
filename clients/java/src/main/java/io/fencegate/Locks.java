package io.fencegate;

/** A lock service. It need not be re-entrant, because {@link Fences} never asks for a lock that the call has. */
@FunctionalInterface
public interface Locks {
    /**
     * Waits for the lock for a limited time, and gets its token in a step that proves the lock.
     * Tokens must grow across all locks. After an exception, the lock must not stay held.
     */
    Held acquire(String name) throws Exception;

    /**
     * A lock that was taken.
     *
     * @param token an unsigned number
     * @param release runs once, on the thread that took the lock. Its exception is only logged
     */
    record Held(long token, AutoCloseable release) {
    }
}

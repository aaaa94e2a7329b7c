package io.fencegate;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;

/**
 * Runs work under a lock, and lets each transaction of that work carry the lock's token.
 *
 * <p>One instance serves all threads. The tokens belong to the thread that has called {@code with}.
 */
public final class Fences {
    private final Locks locks;

    /** Takes its locks from this service. */
    public Fences(Locks locks) {
        this.locks = Objects.requireNonNull(locks, "locks");
    }

    /** Runs the work under one lock. See {@link #with(Collection, Work)}. */
    public <T, E extends Exception> T with(String name, Work<T, E> work) throws E {
        return with(List.of(name), work);
    }

    /** Runs the action under one lock. See {@link #with(Collection, Work)}. */
    public <E extends Exception> void with(String name, Action<E> action) throws E {
        with(List.of(name), action);
    }

    /**
     * Takes the locks in a fixed order, runs the work once, and releases them.
     * A lock of an outer call keeps its token, also if it has expired.
     *
     * @throws FencedException if a transaction was refused, also if the work has caught that error
     * @throws CommitUnknownException if the answer to a commit was lost
     * @throws LockUnavailableException if a lock could not be taken. The work has not run
     * @throws IllegalStateException if a transaction or an unsaved change crosses the call's start or end
     */
    public <T, E extends Exception> T with(Collection<String> names, Work<T, E> work) throws E {
        Objects.requireNonNull(work, "work");
        return Scope.lock(Tokens.sorted(names), locks).run(work);
    }

    /** Runs the action under several locks. See {@link #with(Collection, Work)}. */
    public <E extends Exception> void with(Collection<String> names, Action<E> action) throws E {
        with(names, () -> {
            action.run();
            return null;
        });
    }

    /**
     * Binds a task to the tokens of the present call, or to no token outside a call.
     * The task keeps them on any thread, also after the call's end. It doesn't keep the lock.
     */
    public <T> Callable<T> carry(Callable<T> task) {
        Scope origin = Scope.innermost();
        return () -> Scope.join(origin).run(task::call);
    }

    /** See {@link #carry(Callable)}. */
    public Runnable carry(Runnable task) {
        Scope origin = Scope.innermost();
        return () -> Scope.join(origin).run(() -> {
            task.run();
            return null;
        });
    }

    /**
     * The header fields for a request to a gate for HTTP or S3.
     *
     * @throws IllegalStateException outside a call
     */
    public Map<String, String> headers() {
        Call call = Scope.call();
        if (call == null) {
            throw new IllegalStateException("This thread has no token. Call headers() inside fences.with or fences.carry.");
        }
        return call.tokens().headers();
    }

    /** Work with a result. */
    @FunctionalInterface
    public interface Work<T, E extends Exception> {
        /** Runs under the lock. */
        T run() throws E;
    }

    /** Work without a result. */
    @FunctionalInterface
    public interface Action<E extends Exception> {
        /** Runs under the lock. */
        void run() throws E;
    }
}

package io.fencegate;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SortedSet;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;

/** The time that one thread spends in a call. No transaction and no unsaved change may cross its start or its end. */
final class Scope {
    /** Not inheritable, because a pool's thread lives longer than the call that has started it. */
    private static final ThreadLocal<Scope> INNERMOST = new ThreadLocal<>();
    private static final long TURN_SECONDS_MAX = 120;

    private final Scope outer = innermost();
    private final Call call;
    private final boolean changesTokens;
    private final Collection<Locks.Held> held;
    /** A mutex for each of the call's names. Inner calls on several threads share a token, so the gate can't keep them apart. */
    private final Map<String, Lock> turns;
    private volatile boolean ended;

    private Scope(Call call, Collection<Locks.Held> held, Map<String, Lock> turns) {
        this.call = call;
        this.held = held;
        this.turns = turns;
        this.changesTokens = call != call();
        if (changesTokens && call != null && Frameworks.HIBERNATE) {
            OrmSession.ofThread().forEach(OrmSession::detachAll);
        }
        INNERMOST.set(this);
    }

    /** The call that this thread is in, or null. */
    static Call call() {
        Scope scope = innermost();
        return scope == null ? null : scope.call;
    }

    /** Enters the call of another scope. With null, the thread has no tokens. */
    static Scope join(Scope origin) {
        Call call = origin == null ? null : origin.call;
        if (call != call()) {
            requireNothingPending();
        }
        return new Scope(call, List.of(), origin == null ? Map.of() : origin.turns);
    }

    /** Takes the locks that the thread's call doesn't have, and this thread's turn for the others. */
    static Scope lock(SortedSet<String> names, Locks locks) {
        Scope outer = innermost();
        Map<String, Lock> turns = new HashMap<>(outer == null ? Map.of() : outer.turns);
        if (!turns.keySet().containsAll(names)) {
            requireNothingPending();
        }
        Deque<Locks.Held> held = new ArrayDeque<>();
        Map<String, Long> added = new HashMap<>();
        try {
            for (String name : names) {
                // A new mutex, because this scope may wait for tasks that it has carried.
                Lock turn = turns.put(name, new ReentrantLock(true));
                held.push(acquire(turn == null ? locks : same -> awaitTurn(turn), name));
                if (turn == null) {
                    added.put(name, held.element().token());
                }
            }
            return new Scope(added.isEmpty() ? call() : new Call(call(), added), held, turns);
        } catch (RuntimeException | Error error) {
            held.forEach(lock -> release(lock.release()));
            throw error;
        }
    }

    <T, E extends Exception> T run(Fences.Work<T, E> work) throws E {
        T result;
        try {
            result = work.run();
        } catch (Throwable thrown) {
            end(thrown);
            throw thrown;
        }
        end(null);
        return result;
    }

    /** Releases the locks. Throws if the caller must see something else than {@code thrown}, which may be null. */
    void end(Throwable thrown) {
        List<RuntimeException> leftovers = new ArrayList<>();
        try {
            // A user of ShedLock may unlock on another thread, or in any order.
            if (changesTokens && innermost() == this) {
                dropPending(leftovers);
            }
        } finally {
            ended = true;
            INNERMOST.set(innermost());
            held.forEach(lock -> release(lock.release()));
        }
        RuntimeException failure = failure(thrown);
        if (failure != null) {
            throw failure;
        }
        if (thrown != null) {
            leftovers.forEach(thrown::addSuppressed);
        } else if (!leftovers.isEmpty()) {
            throw leftovers.get(0);
        }
    }

    /** Never throws, because an expired lock must not hide whether the work was committed. */
    static void release(AutoCloseable lock) {
        // An interrupted thread couldn't talk to the lock service.
        boolean interrupted = Thread.interrupted();
        try {
            lock.close();
        } catch (Exception error) {
            interrupted |= error instanceof InterruptedException;
            System.getLogger("io.fencegate").log(System.Logger.Level.WARNING, "A lock was not released. It may have expired: " + error);
        }
        if (interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private RuntimeException failure(Throwable thrown) {
        if (call == null || thrown instanceof Error || thrown instanceof CommitUnknownException) {
            return null;
        }
        RuntimeException failure = call.failure();
        if (failure == null) {
            // The refusal may have hit a login, an unwrapped connection, or a thread without the token.
            return thrown == null ? null : Refusals.inSql(thrown);
        }
        if (thrown != null && !Refusals.causes(thrown).contains(failure)) {
            failure.addSuppressed(thrown);
        }
        return failure;
    }

    static Scope innermost() {
        Scope scope = INNERMOST.get();
        while (scope != null && scope.ended) {
            scope = scope.outer;
        }
        return scope;
    }

    private static Locks.Held acquire(Locks locks, String name) {
        try {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            return locks.acquire(name);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new LockUnavailableException(name, error);
        } catch (Exception error) {
            throw new LockUnavailableException(name, error);
        }
    }

    private static Locks.Held awaitTurn(Lock turn) throws InterruptedException, TimeoutException {
        if (!turn.tryLock(TURN_SECONDS_MAX, TimeUnit.SECONDS)) {
            throw new TimeoutException("Another thread of this call still had it after " + TURN_SECONDS_MAX + " s.");
        }
        return new Locks.Held(0, turn::unlock);
    }

    private static void requireNothingPending() {
        if (Frameworks.isInSpringTransaction() || !Transaction.openOnThread().isEmpty()) {
            throw new IllegalStateException("The locks can't change inside an open transaction, because it would commit after the unlock. "
                + "Put fences.with around the transaction, with all its locks.");
        }
        if (Frameworks.HIBERNATE) {
            OrmSession.ofThread().forEach(OrmSession::requireSaved);
        }
    }

    private static void dropPending(List<RuntimeException> leftovers) {
        List<Transaction> open = Transaction.openOnThread();
        open.forEach(Transaction::abandon);
        if (!open.isEmpty() || Frameworks.isInSpringTransaction()) {
            leftovers.add(new IllegalStateException(Transaction.LEFT_OPEN));
        }
        if (Frameworks.HIBERNATE) {
            for (OrmSession session : OrmSession.ofThread()) {
                try {
                    session.dropUnsaved();
                } catch (RuntimeException error) {
                    leftovers.add(error);
                }
            }
        }
    }
}

package io.fencegate;

import java.util.ArrayDeque;
import java.util.Collection;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SortedSet;
import java.util.stream.Stream;

/** The time that one thread spends in a call. No transaction and no unsaved change may cross its start or its end. */
final class Scope {
    /** Not inheritable, because a pool's thread lives longer than the call that has started it. */
    private static final ThreadLocal<Scope> INNERMOST = new ThreadLocal<>();

    private final Scope outer = innermost();
    private final Call call;
    private final Map<String, Claim> claims;
    /** The claims that end with this scope, the last one first. */
    private final Collection<Claim> taken;
    /** The call's commits that a retry of this scope wouldn't repeat. */
    private final long earlierCommits;
    /** A test's own transaction is open around this scope. The stores and the ORM then see no call. */
    private final boolean isInTestTransaction;
    private final boolean changesTokens;
    private final Pending pending;
    /** {@link Fences#transaction} runs its work. A test's transaction hides that. */
    private boolean hasTransaction;
    private volatile boolean ended;

    private Scope(
        Call call, Map<String, Claim> claims, Collection<Claim> taken, long earlierCommits, boolean isInTestTransaction, Pending pending) {
        this.pending = pending;
        this.call = call;
        this.claims = claims;
        this.taken = taken;
        this.earlierCommits = earlierCommits;
        this.isInTestTransaction = isInTestTransaction;
        this.changesTokens = callAtStores(this) != call();
        if (changesTokens && call != null && call.checksOrigin() && Frameworks.HIBERNATE) {
            OrmSession.ofThread().forEach(OrmSession::detachAll);
        }
        INNERMOST.set(this);
    }

    /** The call that this thread's work at the stores belongs to, or null. */
    static Call call() {
        return callAtStores(innermost());
    }

    /** Like {@link #call}, but the second set-up has a call also in a test's transaction. For checks that this doesn't disturb. */
    static Call checkedCall() {
        Scope scope = innermost();
        return scope != null && scope.call != null && !scope.call.checksOrigin() ? scope.call : callAtStores(scope);
    }

    /** This thread's tokens, or null. */
    static Tokens tokens() {
        Scope scope = innermost();
        return scope == null || scope.call == null ? null : scope.call.tokens();
    }

    /** Runs the library's own statements as if the thread were in no call. They need a connection of their own. */
    static <T, E extends Exception> T outside(Fences.Work<T, E> work) throws E {
        Scope hidden = INNERMOST.get();
        INNERMOST.set(null);
        try {
            return work.run();
        } finally {
            INNERMOST.set(hidden);
        }
    }

    /** Enters the call of another scope. With null, the thread has no tokens. */
    static Scope join(Scope origin) {
        Call joined = callAtStores(origin);
        Pending pending = joined == call() ? Pending.NONE : Pending.requireNone((joined == null ? call() : joined).checksOrigin());
        return origin == null
            ? new Scope(null, Map.of(), List.of(), 0, false, pending)
            : new Scope(origin.call, origin.claims, List.of(), origin.earlierCommits, origin.isInTestTransaction, pending);
    }

    /** Takes the locks that the thread's call doesn't have, and this thread's turn for the others. */
    static Scope lock(SortedSet<String> names, Locks locks, SetUp setUp) {
        return open(names, locks, setUp, claims());
    }

    /** Takes the locks that this thread doesn't hold itself. The new call leaves carried tokens behind, because they may be stale. */
    static Scope lockForTransaction(SortedSet<String> names, Locks locks, SetUp setUp) {
        Map<String, Claim> own = new HashMap<>(claims());
        own.values().removeIf(Claim::isCarried);
        Scope scope = open(names, locks, setUp, own.keySet().containsAll(names) ? claims() : own);
        scope.hasTransaction = true;
        return scope;
    }

    private static Scope open(SortedSet<String> names, Locks locks, SetUp setUp, Map<String, Claim> kept) {
        Scope outer = innermost();
        Call caller = outer == null ? null : outer.call;
        boolean isTest = locks instanceof TestLocks;
        boolean isNewCall = !kept.keySet().containsAll(names);
        boolean isInTestTransaction = isTest && (isNewCall ? beginsInTestTransaction(outer, setUp) : outer.isInTestTransaction);
        Pending pending = isNewCall && !isInTestTransaction ? Pending.requireNone(setUp.isFirst()) : Pending.NONE;
        Map<String, Claim> claims = new HashMap<>(kept);
        Deque<Claim> taken = new ArrayDeque<>();
        try {
            for (String name : names) {
                taken.push(Claim.take(name, locks, kept.get(name)));
                claims.put(name, taken.element());
            }
            Call call = isNewCall ? new Call(caller, kept.size() == claims().size(), tokensOf(claims), isTest, setUp) : caller;
            return new Scope(call, claims, taken, call.commits(), isInTestTransaction, pending);
        } catch (RuntimeException | Error error) {
            taken.forEach(Claim::release);
            throw error;
        }
    }

    /** The first set-up takes any transaction around the outermost call for that of the test. */
    private static boolean beginsInTestTransaction(Scope outer, SetUp setUp) {
        if (setUp.isFirst()) {
            return outer == null || outer.call == null ? Pending.hasTransaction() : outer.isInTestTransaction;
        }
        if (!Frameworks.SPRING_TX || !TestTransactions.isOpen() || TestTransactions.isJoinedByApplication()) {
            return false;
        }
        return Stream.iterate(outer, Objects::nonNull, scope -> scope.outer).noneMatch(scope -> scope.hasTransaction && !scope.ended);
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
        List<RuntimeException> leftovers = List.of();
        try {
            // A user of ShedLock may unlock on another thread, or in any order.
            if (changesTokens && innermost() == this) {
                leftovers = dropPending(thrown);
            }
        } finally {
            ended = true;
            INNERMOST.set(innermost());
            taken.forEach(Claim::release);
        }
        RuntimeException failure = failure(thrown);
        if (failure != null) {
            throw failure;
        }
        if (thrown != null) {
            leftovers.forEach(thrown::addSuppressed);
        } else if (!leftovers.isEmpty()) {
            throw leftovers.getFirst();
        }
    }

    /** Never throws, because an expired lock must not hide whether the work was committed. */
    static void release(AutoCloseable lock) {
        // An interrupted thread couldn't talk to the lock service.
        boolean interrupted = Thread.interrupted();
        try {
            lock.close();
        } catch (Exception | LinkageError error) {
            interrupted |= error instanceof InterruptedException;
            System.getLogger("io.fencegate").log(System.Logger.Level.WARNING, "A lock was not released. It may have expired: " + error);
        }
        if (interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private List<RuntimeException> dropPending(Throwable thrown) {
        Call owner = call == null ? callAtStores(outer) : call;
        boolean mayBeRepeated = call != null && (call.failure() != null || Refusals.invitingRetry(thrown) != null);
        return pending.drop(owner == null || owner.checksOrigin(), mayBeRepeated);
    }

    private RuntimeException failure(Throwable thrown) {
        if (call == null || thrown instanceof Error || thrown instanceof CommitUnknownException) {
            return null;
        }
        RuntimeException failure = call.failure();
        if (failure == null) {
            // The refusal may have hit a login, an unwrapped connection, or a thread without the token.
            failure = Refusals.inSql(thrown);
        } else if (thrown instanceof AlreadyCommittedException && Refusals.invitingRetry(failure) != null) {
            return null;
        } else if (thrown != null && !Refusals.causes(thrown).contains(failure)) {
            failure.addSuppressed(thrown);
        }
        Throwable leaving = failure == null ? thrown : failure;
        return wouldRepeatCommit(leaving) ? new AlreadyCommittedException(leaving) : failure;
    }

    private boolean wouldRepeatCommit(Throwable leaving) {
        RuntimeException invitation = Refusals.invitingRetry(leaving);
        if (invitation == null) {
            return false;
        }
        boolean endsCall = changesTokens && !taken.isEmpty();
        if (endsCall && !call.hasCommittedSince(earlierCommits)) {
            // The caller may try again, so no carried task may commit from now on.
            call.fail(invitation);
        }
        return call.hasCommittedSince(earlierCommits);
    }

    static Scope innermost() {
        Scope scope = INNERMOST.get();
        while (scope != null && scope.ended) {
            scope = scope.outer;
        }
        return scope;
    }

    private static Call callAtStores(Scope scope) {
        return scope == null || scope.isInTestTransaction ? null : scope.call;
    }

    private static Map<String, Claim> claims() {
        Scope scope = innermost();
        return scope == null ? Map.of() : scope.claims;
    }

    private static Map<String, Long> tokensOf(Map<String, Claim> claims) {
        Map<String, Long> tokens = new HashMap<>();
        claims.forEach((name, claim) -> tokens.put(name, claim.token()));
        return tokens;
    }
}

package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SortedSet;
import java.util.concurrent.Callable;
import javax.sql.DataSource;

/**
 * Runs work under a lock, and lets each transaction of that work carry the lock's token.
 *
 * <p>One instance serves all threads. The tokens belong to the thread that has made the call.
 */
public final class Fences {
    static final Duration WAIT_MAX = Duration.ofSeconds(30);

    private final SetUp setUp;
    private volatile Locks locks;
    /** Null without Spring. */
    private volatile SpringTransactions transactions;
    private final boolean hasChosenTransactions;

    /** Like {@link #of}, but with the first set-up, which refuses entities and rows from before the lock. */
    public Fences(Locks locks) {
        this(Objects.requireNonNull(locks, "locks"), SetUp.first());
    }

    private Fences(Locks locks, SetUp setUp) {
        this.setUp = setUp;
        this.locks = TestLocks.areChosen() ? new TestLocks(WAIT_MAX) : locks;
        this.hasChosenTransactions = false;
    }

    private Fences(Locks locks, SetUp setUp, SpringTransactions transactions) {
        this.setUp = setUp;
        this.locks = locks;
        this.transactions = transactions;
        this.hasChosenTransactions = true;
    }

    /**
     * The advised set-up, which {@code fencegate.setup=2} gives to Spring Boot's beans.
     * It takes its locks from this service, unless the system property {@code fencegate.test-mode} is true.
     */
    public static Fences of(Locks locks) {
        return new Fences(Objects.requireNonNull(locks, "locks"), SetUp.second());
    }

    /** Returns an instance with the same locks, which begins its transactions in this way. Spring Boot's beans have a default. */
    public Fences using(SpringTransactions chosen) {
        return new Fences(locks, setUp, Objects.requireNonNull(chosen, "chosen"));
    }

    /** Runs the work as one transaction under one lock. See {@link #transaction(Collection, Work)}. */
    public <T, E extends Exception> T transaction(String name, Work<T, E> work) throws E {
        return transaction(List.of(name), work);
    }

    /** Runs the action as one transaction under one lock. See {@link #transaction(Collection, Work)}. */
    public <E extends Exception> void transaction(String name, Action<E> action) throws E {
        transaction(List.of(name), action);
    }

    /**
     * Takes the locks, begins a transaction of Spring with their tokens, runs the work once, commits, runs the hooks, and unlocks.
     * Each exception of the work rolls back, also a checked one.
     *
     * <p>An inner call for the same names joins the transaction. Another thread waits for the real locks, also inside {@code carry}.
     * The exceptions are those of {@link #with(Collection, Work)}.
     */
    public <T, E extends Exception> T transaction(Collection<String> names, Work<T, E> work) throws E {
        Objects.requireNonNull(work, "work");
        if (transactions == null || !transactions.hasManager()) {
            throw new IllegalStateException(SpringTransactions.NO_MANAGER);
        }
        return underOwnLocks(names, () -> transactions.inTransaction(work));
    }

    /** Runs the action as one transaction under several locks. See {@link #transaction(Collection, Work)}. */
    public <E extends Exception> void transaction(Collection<String> names, Action<E> action) throws E {
        transaction(names, () -> {
            action.run();
            return null;
        });
    }

    /** Runs one transaction of plain JDBC under one lock. See {@link #transaction(Collection, DataSource, JdbcWork)}. */
    public <T> T transaction(String name, DataSource pool, JdbcWork<T> work) throws SQLException {
        return transaction(List.of(name), pool, work);
    }

    /**
     * Like {@link #transaction(Collection, Work)}, but with one connection of the pool and without Spring.
     * That connection is fenced, whether or not the pool is. An inner call gets the same connection, with a savepoint.
     */
    public <T> T transaction(Collection<String> names, DataSource pool, JdbcWork<T> work) throws SQLException {
        Objects.requireNonNull(pool, "pool");
        Objects.requireNonNull(work, "work");
        return underOwnLocks(names, () -> JdbcTransactions.run(pool, locks instanceof TestLocks, work));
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
     * @throws AlreadyCommittedException in place of an error that invites a retry, if the call has committed a write
     * @throws CommitUnknownException if the answer to a commit was lost
     * @throws LockUnavailableException if a lock could not be taken. The work has not run
     * @throws IllegalStateException if a transaction or an unsaved change crosses the call's start or end
     */
    public <T, E extends Exception> T with(Collection<String> names, Work<T, E> work) throws E {
        Objects.requireNonNull(work, "work");
        SortedSet<String> sorted = Tokens.sorted(names);
        Work<T, E> locked = () -> Scope.lock(sorted, locks, setUp).run(work);
        Tokens present = Scope.tokens();
        return present != null && sorted.stream().allMatch(present::has) ? locked.run() : apartFromEnded(locked);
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
     * Use it only for parts of this call's work, and wait for them. The gate can't keep threads with one token apart.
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
        Tokens tokens = Scope.tokens();
        if (tokens == null) {
            throw new IllegalStateException("This thread has no token. Call headers() inside fences.with or fences.carry.");
        }
        return tokens.headers();
    }

    SetUp setUp() {
        return setUp;
    }

    void replaceLocks(Locks other) {
        locks = other;
    }

    void useByDefault(SpringTransactions usual) {
        if (!hasChosenTransactions) {
            transactions = usual;
        }
    }

    private <T, E extends Exception> T underOwnLocks(Collection<String> names, Work<T, E> work) throws E {
        SortedSet<String> sorted = Tokens.sorted(names);
        return apartFromEnded(() -> Scope.lockForTransaction(sorted, locks, setUp).run(work));
    }

    private <T, E extends Exception> T apartFromEnded(Work<T, E> work) throws E {
        return transactions == null ? work.run() : transactions.apartFromEnded(work);
    }

    /** Work in one transaction of plain JDBC. */
    @FunctionalInterface
    public interface JdbcWork<T> {
        /** Runs under the lock. It leaves the commit and the closing of the connection to the library. */
        T run(Connection connection) throws SQLException;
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

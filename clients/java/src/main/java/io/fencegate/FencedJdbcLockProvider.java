package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;

/**
 * Fences ShedLock's {@code JdbcTemplateLockProvider} or {@code JdbcLockProvider}. That provider still takes its own row,
 * so instances with and without this class exclude each other. The same transaction draws the token.
 *
 * <p>From {@code lock} to {@code unlock}, the thread is in a call as with {@link Fences}, and the task's name is its resource.
 * {@code unlock} throws what that call would throw.
 */
public final class FencedJdbcLockProvider implements ExtensibleLockProvider {
    private static final long POLL_MS = 100;

    private final DataSource pool;
    private final LockRowSource source;
    private final ExtensibleLockProvider provider;
    private final SetUp setUp;
    private volatile boolean isTest = TestLocks.areChosen();

    /** Like {@link #of}, but with the first set-up, as for {@link Fences#Fences(Locks)}. */
    public FencedJdbcLockProvider(DataSource pool, Function<DataSource, ? extends ExtensibleLockProvider> provider) {
        this(pool, provider, SetUp.first());
    }

    private FencedJdbcLockProvider(DataSource pool, Function<DataSource, ? extends ExtensibleLockProvider> provider, SetUp setUp) {
        this.pool = unshared(Objects.requireNonNull(pool, "pool"));
        this.source = new LockRowSource(this.pool);
        this.provider = Objects.requireNonNull(provider.apply(source.proxy(DataSource.class)), "provider");
        this.setUp = setUp;
    }

    /**
     * The advised set-up. It makes ShedLock's provider, and sends no statement yet.
     *
     * @param pool leads to ShedLock's table. The first lock creates the table {@code fencegate_tokens} there, if it is missing
     * @param provider makes the provider from the DataSource that it gets, as {@code JdbcTemplateLockProvider::new} does
     */
    public static FencedJdbcLockProvider of(DataSource pool, Function<DataSource, ? extends ExtensibleLockProvider> provider) {
        return new FencedJdbcLockProvider(pool, provider, SetUp.second());
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        return TaskLock.take(configuration.getName(), new RowLease(configuration), isTest, setUp);
    }

    /**
     * Locks for {@link Fences} in the same table. Waiters ask ten times a second, and have no queue.
     *
     * @param waitMax how long a call waits for each lock
     * @param lease when a lock expires. Nothing renews it
     */
    public Locks locks(Duration waitMax, Duration lease) {
        if (waitMax.isNegative() || lease.toMillis() <= 0) {
            throw new IllegalArgumentException("waitMax must not be negative, and the lease must be at least 1 ms.");
        }
        return name -> await(name, waitMax, lease);
    }

    /** In test mode, the provider still takes its row, as the application's tests expect. No token is drawn, so any database will do. */
    void apply(Settings settings) {
        if (settings.isSecondSetUp()) {
            setUp.makeSecond();
        }
        if (settings.testMode()) {
            isTest = true;
        }
    }

    private Locks.Held await(String name, Duration waitMax, Duration lease) throws SQLException, InterruptedException, TimeoutException {
        long began = System.nanoTime();
        while (true) {
            Optional<Locks.Held> held = new RowLease(new LockConfiguration(ClockProvider.now(), name, lease, Duration.ZERO)).tryAcquire();
            if (held.isPresent()) {
                return held.get();
            }
            if (Duration.ofNanos(System.nanoTime() - began).compareTo(waitMax) >= 0) {
                throw new TimeoutException("It was still busy after " + waitMax.toMillis() + " ms.");
            }
            Thread.sleep(POLL_MS);
        }
    }

    /** Spring's proxy would give out the connection of the task's own transaction, and an extension would commit that. */
    private static DataSource unshared(DataSource pool) {
        return Frameworks.SPRING_JDBC && pool instanceof TransactionAwareDataSourceProxy proxy ? proxy.getTargetDataSource() : pool;
    }

    private final class RowLease implements TaskLock.Lease {
        private final LockConfiguration configuration;
        /** Null after a failed extension, because ShedLock then refuses each further use of its lock. */
        private volatile SimpleLock row;
        private volatile long token;

        RowLease(LockConfiguration configuration) {
            this.configuration = configuration;
        }

        @Override
        public Optional<Locks.Held> tryAcquire() throws SQLException {
            long floor = isTest ? 0 : Scope.outside(this::highestToken);
            row = source.run(() -> provider.lock(configuration), connection -> isTest || draw(connection, floor)).orElse(null);
            if (row == null) {
                return Optional.empty();
            }
            if (token == 0 && !isTest) {
                Scope.release(this::release);
                throw new IllegalArgumentException("The lock was taken without a token. In FencedJdbcLockProvider's function, "
                    + "make a JdbcTemplateLockProvider or a JdbcLockProvider from the DataSource that the function gets.");
            }
            return Optional.of(new Locks.Held(token, this::release));
        }

        @Override
        public boolean extend(LockConfiguration times) {
            if (row != null) {
                row = source.run(() -> row.extend(times.getLockAtMostFor(), times.getLockAtLeastFor()), this::isLast).orElse(null);
            }
            return row != null;
        }

        private void release() {
            if (row != null) {
                source.run(() -> {
                    row.unlock();
                    return null;
                }, this::isLast);
            }
        }

        private long highestToken() throws SQLException {
            try (Connection connection = pool.getConnection()) {
                return TokenTable.highest(connection);
            }
        }

        private boolean draw(Connection connection, long floor) {
            try {
                token = TokenTable.draw(connection, configuration.getName(), floor);
                return true;
            } catch (SQLException error) {
                // ShedLock can take an SQLException for "the row exists", and would then never insert it again.
                throw new IllegalStateException("The table fencegate_tokens has given no token: " + error.getMessage(), error);
            }
        }

        /** ShedLock knows a holder at most by its host. So a late task could free its successor's row, and a third task would start. */
        private boolean isLast(Connection connection) throws SQLException {
            return isTest || TokenTable.last(connection, configuration.getName()) <= token;
        }
    }
}

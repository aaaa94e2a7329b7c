package io.fencegate.tests;

import io.fencegate.FencedDataSource;
import io.fencegate.FencedJdbcLockProvider;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.function.UnaryOperator;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;

/** ShedLock's table in one database. The locks and the tasks share one fenced pool, which leads through the gate. */
final class ShedLockTable {
    static final Duration HOUR = Duration.ofHours(1);
    private static final Map<Database, ShedLockTable> MADE = new HashMap<>();

    final DataSource pool;
    final JdbcTemplate sql;
    private final Database db;

    private ShedLockTable(Database db) {
        this.db = db;
        pool = new FencedDataSource(db.pool("_gate"));
        sql = new JdbcTemplate(pool);
        create(sql, "shedlock", "name", "lock_until", "locked_at", "locked_by");
        create(sql, "jobs", "job", "ends", "began", "owner");
        sql.execute("CREATE TABLE IF NOT EXISTS reports (id integer PRIMARY KEY, total integer)");
    }

    static ShedLockTable in(Database db) {
        return MADE.computeIfAbsent(db, ShedLockTable::new);
    }

    static void create(JdbcTemplate sql, Object... names) {
        sql.execute("CREATE TABLE IF NOT EXISTS %s (%s varchar(64) PRIMARY KEY, %s timestamp(3) NULL, %s timestamp(3) NULL, %s text)"
            .formatted(names));
    }

    static JdbcTemplateLockProvider provider(DataSource source, UnaryOperator<Configuration.Builder> settings) {
        return new JdbcTemplateLockProvider(settings.apply(Configuration.builder().withJdbcTemplate(new JdbcTemplate(source))).build());
    }

    static JdbcTemplateLockProvider withDbTime(DataSource source) {
        return provider(source, Configuration.Builder::usingDbTime);
    }

    static LockConfiguration times(String name) {
        return new LockConfiguration(Instant.now(), name, HOUR, Duration.ZERO);
    }

    static void run(LockProvider provider, String name, Runnable task) {
        new DefaultLockingTaskExecutor(times -> Optional.of(await(provider, name))).executeWithLock(task, times(name));
    }

    /** The column rounds the time of an unlock, so the row may stay busy for a moment. */
    static SimpleLock await(LockProvider provider, String name) {
        for (int tries = 0; tries < 100; tries++) {
            Optional<SimpleLock> lock = provider.lock(times(name));
            if (lock.isPresent()) {
                return lock.get();
            }
        }
        throw new AssertionError(name + " stays busy");
    }

    static boolean isBusy(LockProvider provider, String name) {
        return Site.elsewhere(() -> provider.lock(times(name))).isEmpty();
    }

    JdbcTemplateLockProvider plain() {
        return withDbTime(pool);
    }

    FencedJdbcLockProvider fenced() {
        return new FencedJdbcLockProvider(pool, ShedLockTable::withDbTime);
    }

    void expire(String name) {
        db.direct.update("UPDATE shedlock SET lock_until = '2001-01-01' WHERE name = ?", name);
    }

    long leaseMinutes(String name) {
        return db.direct.queryForObject("SELECT locked_at, lock_until FROM shedlock WHERE name = ?",
            (row, number) -> (row.getTimestamp(2).getTime() - row.getTimestamp(1).getTime()) / 60_000, name);
    }
}

package io.fencegate.tests;

import static io.fencegate.tests.ShedLockTable.HOUR;
import static io.fencegate.tests.ShedLockTable.await;
import static io.fencegate.tests.ShedLockTable.isBusy;
import static io.fencegate.tests.ShedLockTable.provider;
import static io.fencegate.tests.ShedLockTable.run;
import static io.fencegate.tests.ShedLockTable.times;
import static io.fencegate.tests.Site.PATIENCE;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static java.util.concurrent.Executors.callable;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.AlreadyCommittedException;
import io.fencegate.FencedDataSource;
import io.fencegate.FencedException;
import io.fencegate.FencedException.Reason;
import io.fencegate.FencedJdbcLockProvider;
import io.fencegate.Fences;
import io.fencegate.LockUnavailableException;
import java.sql.Connection;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.TimeZone;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.jdbc.JdbcLockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider.ColumnNames;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.support.TransactionTemplate;

/** Tasks under ShedLock's JDBC providers, with and without the fence. */
class ShedLockIT {
    private final int report = newOrder();
    private final String task = "report-" + report;

    @EachDatabase
    void lateTaskIsRefused(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        assertEquals(Reason.STALE_TOKEN, assertThrows(FencedException.class, () -> outliveTheLock(table, table.fenced())).reason());
        assertEquals(10, total(table));
    }

    @EachDatabase
    void lateTaskLosesAnUpdateUnderThePlainProvider(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        outliveTheLock(table, table.plain());
        assertEquals(1, total(table));
    }

    @EachDatabase
    void successorsFirstReadShutsOutATaskThatHasCommitted(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        assertThrows(AlreadyCommittedException.class, () -> run(table.fenced(), task, () -> {
            table.sql.update("INSERT INTO reports VALUES (?, 5)", report);
            table.expire(task);
            elsewhere(callable(() -> run(table.fenced(), task, () -> total(table))));
            save(table, 6);
        }));
        assertEquals(5, total(table));
    }

    @EachDatabase
    @SuppressWarnings("removal") // Of withTimeZone, in ShedLock 7.
    void oldAndNewInstancesExcludeEachOther(Database db) {
        DataSource pool = ShedLockTable.in(db).pool;
        var columns = new ColumnNames("job", "ends", "began", "owner");
        assertTurns(pool, JdbcTemplateLockProvider::new);
        assertTurns(pool, JdbcLockProvider::new);
        assertTurns(pool, ShedLockTable::withDbTime);
        assertTurns(pool, source -> provider(source, own -> own.withTableName("jobs").withColumnNames(columns).withLockedByValue("a")));
        assertTurns(pool, source -> provider(source, own -> own.withTimeZone(TimeZone.getTimeZone("Asia/Tokyo"))));
        assertTurns(pool, source -> provider(source, own -> own.withIsolationLevel(Connection.TRANSACTION_SERIALIZABLE)));
    }

    @EachDatabase
    void oneConnectionIsEnoughAlsoWithoutAutocommit(Database db) {
        ShedLockTable.in(db);
        try (HikariDataSource manual = db.pool("_gate")) {
            manual.setAutoCommit(false);
            manual.setMaximumPoolSize(1);
            DataSource pool = new FencedDataSource(manual);
            assertTurns(pool, JdbcTemplateLockProvider::new);
            assertTurns(pool, JdbcLockProvider::new);
            assertTurns(pool, source -> provider(source, own -> own.withTransactionManager(new DataSourceTransactionManager(pool))));
        }
    }

    @EachDatabase
    void refusedTaskUnlocks(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        int order = db.order();
        var refusal = assertThrows(FencedException.class, () -> run(table.fenced(), task, () -> Database.pay(table.sql, order, 1)));
        assertEquals(Reason.WRONG_LOCK, refusal.reason());
        await(table.plain(), task).unlock();
    }

    @EachDatabase
    void lateTaskLeavesItsSuccessorsRowAlone(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        for (boolean triesToExtend : List.of(false, true)) {
            SimpleLock late = await(table.fenced(), task);
            table.expire(task);
            SimpleLock successor = elsewhere(() -> await(table.fenced(), task));
            if (triesToExtend) {
                assertTrue(late.extend(Duration.ofHours(5), Duration.ZERO).isEmpty());
            }
            late.unlock();
            assertMisuse("no token", Site::token);
            assertEquals(60, table.leaseMinutes(task));
            successor.unlock();
        }
    }

    @EachDatabase
    void lockAtLeastForKeepsTheRow(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        table.fenced().lock(new LockConfiguration(Instant.now(), task, HOUR, Duration.ofMinutes(30))).orElseThrow().unlock();
        assertEquals(30, table.leaseMinutes(task));
        assertTrue(table.fenced().lock(times(task)).isEmpty());
    }

    @EachDatabase
    void extensionKeepsTheTokenAndCommitsNothingOfTheTask(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        table.sql.update("INSERT INTO reports VALUES (?, 0)", report);
        var provider = new FencedJdbcLockProvider(new TransactionAwareDataSourceProxy(table.pool), ShedLockTable::withDbTime);
        run(provider, task, () -> new TransactionTemplate(new DataSourceTransactionManager(table.pool)).executeWithoutResult(status -> {
            long token = Site.token();
            save(table, 1);
            LockExtender.extendActiveLock(Duration.ofHours(5), Duration.ZERO);
            assertEquals(5, table.leaseMinutes(task) / 60);
            assertEquals(token, Site.token());
            assertEquals(1, total(table));
            status.setRollbackOnly();
        }));
        assertEquals(0, total(table));
        await(table.plain(), task).unlock();
    }

    @EachDatabase
    void keepAliveExtendsOnItsOwnThread(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        List<Runnable> renewals = new ArrayList<>();
        var timer = new ScheduledThreadPoolExecutor(1) {
            @Override
            public ScheduledFuture<?> scheduleAtFixedRate(Runnable renewal, long delay, long period, TimeUnit unit) {
                renewals.add(renewal);
                return super.scheduleAtFixedRate(renewal, delay, period, unit);
            }

            /** Newer versions schedule each renewal by itself. */
            @Override
            public ScheduledFuture<?> schedule(Runnable renewal, long delay, TimeUnit unit) {
                renewals.add(renewal);
                return super.schedule(renewal, delay, unit);
            }
        };
        try {
            run(new KeepAliveLockProvider(table.fenced(), timer), task, () -> {
                for (int round = 0; round < 2; round++) {
                    db.direct.update("UPDATE shedlock SET lock_until = locked_at + INTERVAL '30' MINUTE WHERE name = ?", task);
                    elsewhere(callable(renewals.get(renewals.size() - 1)));
                    assertEquals(1, table.leaseMinutes(task) / 60);
                }
            });
        } finally {
            timer.shutdownNow();
        }
        await(table.plain(), task).unlock();
    }

    @Test
    void renewedJobOutlivesItsFirstLease() {
        ShedLockTable table = ShedLockTable.in(Database.POSTGRES);
        table.sql.update("INSERT INTO reports VALUES (?, 0)", report);
        var timer = new ScheduledThreadPoolExecutor(0);
        timer.setRemoveOnCancelPolicy(true);
        LockProvider provider = new KeepAliveLockProvider(FencedJdbcLockProvider.of(table.pool, ShedLockTable::withDbTime), timer);
        try {
            assertMisuse("PT30S", () -> provider.lock(new LockConfiguration(Instant.now(), task, Duration.ofSeconds(29), Duration.ZERO)));
            run(provider, task, () -> {
                for (int billed = 1; billed <= 3; billed++) {
                    table.sql.update("UPDATE shedlock SET lock_until = locked_at + INTERVAL '1' MINUTE WHERE name = ?", task);
                    elsewhere(callable(timer.getQueue().stream().filter(step -> !((Future<?>) step).isDone()).findFirst().orElseThrow()));
                    assertTrue(table.leaseMinutes(task) >= 59 && isBusy(provider, task));
                    save(table, billed);
                }
            });
            timer.getQueue().clear();
            run(provider, task, () -> { });
            assertTrue(timer.getQueue().isEmpty(), "its thread would keep the JVM alive");
        } finally {
            timer.shutdownNow();
        }
        assertEquals(3, total(table));
    }

    @Test
    void oneTaskCanStayUnfencedAndOtherThreadsNeedCarry() {
        ShedLockTable table = ShedLockTable.in(Database.POSTGRES);
        FencedJdbcLockProvider fenced = FencedJdbcLockProvider.of(table.pool, ShedLockTable::withDbTime);
        LockProvider plain = table.plain();
        LockProvider provider = lock -> (lock.getName().equals("vacuum") ? plain : fenced).lock(lock);
        run(provider, "vacuum", () -> table.sql.execute("VACUUM reports"));
        table.sql.update("INSERT INTO reports VALUES (?, 0)", report);
        Fences fences = Fences.of(fenced.locks(PATIENCE, HOUR));
        assertThrows(FencedException.class, () -> run(provider, task, () -> {
            table.expire(task);
            elsewhere(callable(() -> run(provider, task, () -> save(table, 10))));
            elsewhere(callable(() -> save(table, 11)));
            Runnable carried = fences.carry(() -> save(table, 12));
            elsewhere(() -> assertThrows(FencedException.class, carried::run));
        }));
        assertEquals(11, total(table));
    }

    @EachDatabase
    void taskLocksGuardedRowsInTheSameTable(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        FencedJdbcLockProvider provider = table.fenced();
        int order = db.order();
        run(provider, task, () -> {
            new Fences(provider.locks(PATIENCE, HOUR)).with(name(order), () -> Database.pay(table.sql, order, 1));
            run(provider, name(order), () -> Database.pay(table.sql, order, 2));
            elsewhere(() -> await(table.plain(), name(order)));
            assertTrue(provider.lock(times(name(order))).isEmpty());
            Fences impatient = new Fences(provider.locks(Duration.ZERO, HOUR));
            assertThrows(LockUnavailableException.class, () -> impatient.with(name(order), () -> 1));
        });
        assertEquals(3, db.paid(order));
    }

    @Test
    void providerOnAnotherDataSourceIsAnError() {
        ShedLockTable table = ShedLockTable.in(Database.POSTGRES);
        var provider = new FencedJdbcLockProvider(table.pool, source -> table.plain());
        assertMisuse("the DataSource that the function gets", () -> provider.lock(times(task)));
        await(table.plain(), task).unlock();
    }

    private static void assertTurns(DataSource pool, Function<DataSource, ExtensibleLockProvider> make) {
        String name = "turns-" + newOrder();
        LockProvider old = make.apply(pool);
        LockProvider fenced = new FencedJdbcLockProvider(pool, make);
        run(fenced, name, () -> assertTrue(isBusy(old, name) && isBusy(new FencedJdbcLockProvider(pool, make), name)));
        run(old, name, () -> assertTrue(isBusy(fenced, name)));
        run(fenced, name, () -> assertTrue(isBusy(old, name)));
    }

    private void outliveTheLock(ShedLockTable table, LockProvider provider) {
        table.sql.update("INSERT INTO reports VALUES (?, 0)", report);
        run(provider, task, () -> {
            int before = total(table);
            table.expire(task);
            elsewhere(callable(() -> run(provider, task, () -> save(table, total(table) + 10))));
            save(table, before + 1);
        });
    }

    private int total(ShedLockTable table) {
        return table.sql.queryForObject("SELECT total FROM reports WHERE id = ?", Integer.class, report);
    }

    private void save(ShedLockTable table, int total) {
        table.sql.update("UPDATE reports SET total = ? WHERE id = ?", total, report);
    }
}

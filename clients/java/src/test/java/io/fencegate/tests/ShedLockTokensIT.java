package io.fencegate.tests;

import static io.fencegate.tests.ShedLockTable.HOUR;
import static io.fencegate.tests.ShedLockTable.await;
import static io.fencegate.tests.ShedLockTable.times;
import static io.fencegate.tests.Site.PATIENCE;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedJdbcLockProvider;
import io.fencegate.Fences;
import java.time.Clock;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.jdbc.JdbcLockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The tokens that come with the rows of ShedLock's table. */
class ShedLockTokensIT {
    private static final long DAY_MICROS = 86_400_000_000L;

    private final String task = "tokens-" + newOrder();

    @EachDatabase
    void tokensGrowIfTheClockStepsBackOrRowsAreDeleted(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        long first = token(table.fenced(), task);
        long ahead = first + DAY_MICROS;
        db.direct.update("UPDATE fencegate_tokens SET token = ? WHERE name = ?", ahead, task);
        try {
            assertEquals(ahead + 1, token(table.fenced(), task));
            db.direct.update("DELETE FROM shedlock WHERE name = ?", task);
            assertEquals(ahead + 2, token(table.fenced(), task));
            assertEquals(ahead + 3, token(table.fenced(), task + "-other"));
            assertEquals(ahead + 4, token(table.fenced(), task));
        } finally {
            db.direct.update("DELETE FROM fencegate_tokens");
        }
        assertTrue(first < token(table.fenced(), task));
    }

    @ParameterizedTest
    @ValueSource(strings = {"postgres", "mysql"})
    void tokensFitThoseOfHoldWhateverTheClientsClockSays(String server) throws Exception {
        ShedLockTable table = ShedLockTable.in(server.equals("postgres") ? Database.POSTGRES : Database.MARIADB);
        long before = tokenOfHold(server);
        ClockProvider.setClock(Clock.offset(Clock.systemUTC(), Duration.ofDays(1)));
        try {
            long own = token(new FencedJdbcLockProvider(table.pool, JdbcTemplateLockProvider::new), task);
            assertTrue(before < own && own < tokenOfHold(server));
        } finally {
            ClockProvider.setClock(Clock.systemUTC());
        }
    }

    @EachDatabase
    void instancesThatStartTogetherCreateTheTableAndTakeTurns(Database db) throws Exception {
        ShedLockTable table = ShedLockTable.in(db);
        db.direct.execute("DROP TABLE IF EXISTS fencegate_tokens");
        List<Long> tokens = new CopyOnWriteArrayList<>();
        Callable<Boolean> instance = () -> new Fences(table.fenced().locks(PATIENCE, HOUR)).with(task, () -> tokens.add(Site.token()));
        ExecutorService threads = Executors.newFixedThreadPool(4);
        try {
            for (Future<Boolean> result : threads.invokeAll(Collections.nCopies(12, instance))) {
                assertTrue(result.get());
            }
        } finally {
            threads.shutdown();
        }
        assertEquals(tokens.stream().distinct().sorted().toList(), tokens);
    }

    @EachDatabase
    void workerThatPausesBeforeItsCommitBlocksNoOtherLock(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        long first = token(table.fenced(), task);
        new TransactionTemplate(new DataSourceTransactionManager(table.pool)).executeWithoutResult(status -> {
            table.sql.update("UPDATE fencegate_tokens SET token = token + 1 WHERE name = ?", task);
            assertTrue(first < elsewhere(() -> token(table.fenced(), task + "-other")));
        });
    }

    @EachDatabase
    void rowIsNotTakenIfItsTokenFails(Database db) {
        ShedLockTable table = ShedLockTable.in(db);
        token(table.fenced(), task);
        for (LockProvider provider : List.of(table.fenced(), new FencedJdbcLockProvider(table.pool, JdbcLockProvider::new))) {
            String name = "broken-" + newOrder();
            db.direct.execute("ALTER TABLE fencegate_tokens ADD CONSTRAINT broken CHECK (name <> '" + name + "')");
            assertMisuse("has given no token", () -> provider.lock(times(name)));
            assertEquals(List.of(), db.direct.queryForList("SELECT name FROM shedlock WHERE name = ?", name));
            db.direct.execute("ALTER TABLE fencegate_tokens DROP CONSTRAINT broken");
            await(provider, name).unlock();
        }
    }

    @Test
    void errorNamesTheTableThatCannotBeCreated() {
        try (HikariDataSource pool = Database.POSTGRES.pool("")) {
            pool.setSchema("missing");
            var provider = new FencedJdbcLockProvider(pool, JdbcTemplateLockProvider::new);
            assertMisuse("in a migration: CREATE TABLE fencegate_tokens", () -> provider.lock(times(task)));
        }
    }

    private static long token(LockProvider provider, String name) {
        SimpleLock lock = await(provider, name);
        try {
            return Site.token();
        } finally {
            lock.unlock();
        }
    }

    private long tokenOfHold(String server) throws Exception {
        String url = server + "://app:secret@127.0.0.1:" + port(server) + "/shop";
        Process job = new ProcessBuilder(System.getenv("FENCEGATE_BIN"), "hold", "--lock", url, "--name", task, "--ttl=40s",
            "--no-via", "--", "printenv", "FENCING_TOKEN").start();
        assertEquals(0, job.waitFor());
        return Long.parseLong(job.inputReader().readLine());
    }
}

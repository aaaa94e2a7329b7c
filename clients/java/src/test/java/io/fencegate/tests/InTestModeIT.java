package io.fencegate.tests;

import static io.fencegate.tests.Site.name;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedDataSource;
import io.fencegate.Fences;
import io.fencegate.LockUnavailableException;
import io.fencegate.Locks;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.transaction.support.TransactionTemplate;

/** Test mode without Spring Boot, directly at the servers with their guards. */
class InTestModeIT {
    private static final Locks NO_SERVER = name -> {
        throw new IOException("No lock server runs.");
    };

    private final Fences fences = inTestMode(() -> new Fences(NO_SERVER));

    @EachDatabase
    void callsAndFixturesNeedNoGate(Database db) throws Exception {
        int order = db.order();
        try (HikariDataSource pool = db.pool("")) {
            JdbcTemplate sql = new JdbcTemplate(inTestMode(() -> new FencedDataSource(pool)));
            new TransactionTemplate(new DataSourceTransactionManager(sql.getDataSource())).executeWithoutResult(test -> {
                Database.pay(sql, order, 1000);
                fences.with(name(order), () -> fences.with("other", () -> Database.pay(sql, order, 1000)));
                test.setRollbackOnly();
            });
            TransactionTemplate reading = new TransactionTemplate(new DataSourceTransactionManager(sql.getDataSource()));
            reading.setReadOnly(true);
            reading.executeWithoutResult(status ->
                assertEquals(0, sql.queryForObject("SELECT paid FROM orders WHERE id = ?", Integer.class, order)));
            Database.pay(sql, order, 1);
            fences.with(name(order), () -> Database.pay(sql, order, 10));
            fences.transaction(name(order), pool, connection ->
                Database.pay(new JdbcTemplate(new SingleConnectionDataSource(connection, true)), order, 100));
        }
        assertEquals(111, db.paid(order));
    }

    @Test
    void locksStillKeepThreadsApart() throws Exception {
        List<String> steps = new ArrayList<>();
        Fences another = inTestMode(() -> new Fences(NO_SERVER));
        Thread second = new Thread(() -> another.with("a", () -> steps.add("second")));
        fences.with("a", () -> {
            second.start();
            while (second.isAlive() && second.getState() != Thread.State.TIMED_WAITING) {
                Thread.yield();
            }
            steps.add("first");
        });
        second.join();
        assertEquals(List.of("first", "second"), steps);
    }

    @Test
    void modeIsNeverChosenByItselfAndWarns() {
        List<String> warnings = new ArrayList<>();
        Logger log = Logger.getLogger("io.fencegate");
        log.setLevel(Level.WARNING);
        log.setFilter(warning -> !warnings.add(warning.getMessage()));
        try {
            assertThrows(LockUnavailableException.class, () -> new Fences(NO_SERVER).with("a", () -> 1));
            assertEquals(List.of(), warnings);
            inTestMode(() -> new Fences(NO_SERVER));
            assertTrue(warnings.get(0).contains("nothing is protected"));
        } finally {
            log.setFilter(null);
            log.setLevel(null);
        }
    }

    private static <T> T inTestMode(Supplier<T> constructor) {
        System.setProperty("fencegate.test-mode", "true");
        try {
            return constructor.get();
        } finally {
            System.clearProperty("fencegate.test-mode");
        }
    }
}

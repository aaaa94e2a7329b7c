package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.assertRefused;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedDataSource;
import io.fencegate.FencedException.Reason;
import java.sql.Connection;
import java.sql.Statement;
import java.util.List;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.Test;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.PessimisticLockingFailureException;
import org.springframework.dao.QueryTimeoutException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionSystemException;
import org.springframework.transaction.support.TransactionTemplate;

/** Spring's transactions, with each driver. */
class TransactionsIT {
    @EachDatabase
    void refusedCommitWritesNothing(Database db) {
        int order = db.order();
        assertRefused(Reason.STALE_TOKEN, order, () -> db.inTransaction(() -> {
            FENCES.with(name(order), () -> db.pay(order, 1));
            takeOver(order, () -> db.pay(order, 10));
        }));
        FENCES.with(name(order), () -> db.pay(order, 100));
        assertEquals(110, db.paid(order));
    }

    @EachDatabase
    void requiresNewHasTheTokenToo(Database db) {
        int order = db.order();
        TransactionTemplate inner = db.transaction();
        inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        FENCES.with(name(order), () -> db.transaction().executeWithoutResult(outer -> {
            db.sql.queryForList("SELECT count(*) FROM notes");
            inner.execute(status -> db.pay(order, 1));
            db.pay(order, 10);
            outer.setRollbackOnly();
        }));
        assertEquals(1, db.paid(order));
    }

    @EachDatabase
    void tokenSurvivesASavepointAtEachIsolationLevel(Database db) {
        int order = db.order();
        TransactionTemplate nested = db.transaction();
        nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        for (String level : List.of("READ_COMMITTED", "REPEATABLE_READ", "SERIALIZABLE")) {
            TransactionTemplate outer = db.transaction();
            outer.setIsolationLevelName("ISOLATION_" + level);
            FENCES.with(name(order), () -> outer.execute(status -> {
                nested.executeWithoutResult(savepoint -> {
                    db.pay(order, 10);
                    savepoint.setRollbackOnly();
                });
                db.pay(order, 1);
                assertMisuse("DuplicateKey", () -> nested.execute(savepoint -> db.sql.update("INSERT INTO orders VALUES (?, 0)", order)));
                return db.pay(order, 1);
            }));
        }
        assertEquals(6, db.paid(order));
    }

    @EachDatabase
    void readOnlyTransactionShutsOutTheOldHolder(Database db) {
        int order = db.order();
        var manager = new DataSourceTransactionManager(db.source);
        // Connector/J refuses the statement that Spring sends for this.
        manager.setEnforceReadOnly(!db.driver.equals("mysql"));
        TransactionTemplate reading = new TransactionTemplate(manager);
        reading.setReadOnly(true);
        reading.setTimeout(120);
        assertRefused(Reason.STALE_TOKEN, order, () -> {
            takeOver(order, () -> reading.execute(status -> db.sql.queryForList("SELECT paid FROM orders WHERE id = ?", order)));
            db.pay(order, 1);
        });
    }

    @EachDatabase
    void timeoutStopsTheStatementAndIsNoRefusal(Database db) {
        int order = db.order();
        JdbcTemplate hasty = new JdbcTemplate(db.source);
        hasty.setQueryTimeout(1);
        FENCES.with(name(order), () -> db.inTransaction(() -> {
            db.pay(order, 1);
            var error = elsewhere(FENCES.carry(() -> assertThrows(DataAccessException.class, () -> Database.pay(hasty, order, 10))));
            // For a statement that the server has prepared, Connector/J only says that it was interrupted.
            assertTrue(error instanceof QueryTimeoutException || error.getMessage().contains("[70100]"), error.getMessage());
        }));
        assertEquals(1, db.paid(order));
    }

    @Test
    void workAfterADeadlockHasTheToken() throws Exception {
        Database db = Database.MARIADB;
        int first = db.order();
        int second = db.order();
        CyclicBarrier bothHaveARow = new CyclicBarrier(2);
        FENCES.with(List.of(name(first), name(second)), () -> {
            var other = new FutureTask<>(FENCES.carry(() -> payBoth(second, first, bothHaveARow)));
            new Thread(other).start();
            payBoth(first, second, bothHaveARow);
            other.get();
        });
        assertEquals(12, db.paid(first) + db.paid(second));
    }

    @Test
    void transactionWithoutAConnectionIsOpenToo() {
        var lazy = new DataSourceTransactionManager(new LazyConnectionDataSourceProxy(Database.POSTGRES.source));
        assertMisuse("open transaction", () -> new TransactionTemplate(lazy).execute(status -> FENCES.with(name(newOrder()), () -> 1)));
    }

    @Test
    void constraintThatFailsAtTheCommitIsAnOrdinaryError() {
        Database db = Database.POSTGRES;
        assertThrows(TransactionSystemException.class, () -> FENCES.with(name(newOrder()), () -> db.inTransaction(() -> {
            db.sql.execute("CREATE TABLE late (id integer UNIQUE INITIALLY DEFERRED)");
            db.sql.execute("INSERT INTO late VALUES (1), (1)");
        })));
    }

    @Test
    void transactionCostsOneStatementAlsoWithTwoWrappers() {
        int order = Database.POSTGRES.order();
        AtomicInteger statements = new AtomicInteger();
        try (HikariDataSource pool = Database.POSTGRES.pool("_deny")) {
            DataSource source = new FencedDataSource(new FencedDataSource((DataSource) counting(pool, statements)));
            JdbcTemplate sql = new JdbcTemplate(source);
            var transaction = new TransactionTemplate(new DataSourceTransactionManager(source));
            FENCES.with(name(order), () -> transaction.execute(status -> Database.pay(sql, order, 1) + Database.pay(sql, order, 1)));
        }
        assertEquals(3, statements.get());
    }

    private static Integer payBoth(int first, int second, CyclicBarrier between) {
        Database db = Database.MARIADB;
        return db.transaction().execute(status -> {
            db.pay(first, 1);
            assertDoesNotThrow(() -> between.await(Site.PATIENCE.toSeconds(), TimeUnit.SECONDS));
            try {
                return db.pay(second, 1);
            } catch (PessimisticLockingFailureException deadlock) {
                return db.pay(second, 10);
            }
        });
    }

    private static Object counting(Object target, AtomicInteger statements) {
        ProxyFactory factory = new ProxyFactory(target);
        factory.addAdvice((MethodInterceptor) invocation -> {
            Object result = invocation.proceed();
            if (result instanceof Statement) {
                statements.incrementAndGet();
            }
            return result instanceof Connection ? counting(result, statements) : result;
        });
        return factory.getProxy();
    }
}

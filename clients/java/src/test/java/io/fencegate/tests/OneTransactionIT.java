package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedDataSource;
import io.fencegate.FencedException;
import io.fencegate.Fences;
import io.fencegate.SpringTransactions;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** The call that is one transaction, with Spring and with plain JDBC. */
class OneTransactionIT {
    @EachDatabase
    void innerCallsJoinAndACheckedExceptionRollsAllBack(Database db) {
        Fences fences = FENCES.using(new SpringTransactions(new DataSourceTransactionManager(db.source)));
        int order = db.order();
        int other = db.order();
        assertThrows(IOException.class, () -> fences.transaction(List.of(name(order), name(other)), () -> {
            fences.transaction(name(order), () -> db.pay(order, 1));
            fences.transaction(name(other), db.source, connection -> pay(connection, other, 1));
            throw new IOException();
        }));
        assertEquals(List.of(0, 0), List.of(db.paid(order), db.paid(other)));
    }

    @Service.Each
    void workThatReadsFromACacheHasShutOutTheOldHolder(Service service) {
        assumeTrue(service.form() == Form.TRANSACTION);
        int order = service.db().order();
        Site.assertRefused(FencedException.Reason.STALE_TOKEN, order, () -> {
            Site.expire(order);
            Site.elsewhere(() -> service.fences().transaction(name(order), () -> "from a cache"));
            service.db().pay(order, 1);
        });
    }

    @EachDatabase
    void plainJdbcPresentsFirstAndCanStillSetItsIsolation(Database db) throws Exception {
        int order = db.order();
        Site.assertRefused(FencedException.Reason.STALE_TOKEN, order, () -> {
            Site.expire(order);
            Site.elsewhere(() -> FENCES.transaction(name(order), db.source, connection -> "from a cache"));
            db.pay(order, 1);
        });
        try (HikariDataSource pool = db.pool("_gate")) {
            FENCES.transaction(name(order), pool, connection -> {
                connection.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
                return pay(connection, order, 1);
            });
            FENCES.transaction(name(order), pool, connection -> {
                connection.createStatement().execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
                return pay(connection, order, 1);
            });
        }
        assertEquals(2, db.paid(order));
    }

    @Test
    void workCanStillChooseItsDatabase() {
        AtomicReference<String> chosen = new AtomicReference<>();
        var routing = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return chosen.get();
            }
        };
        routing.setTargetDataSources(Map.of("shard", Database.MARIADB.source));
        routing.setDefaultTargetDataSource(Database.POSTGRES.through(Site.port("postgres_gate")).getDataSource());
        routing.afterPropertiesSet();
        var lazy = new LazyConnectionDataSourceProxy(routing);
        int order = Database.MARIADB.order();
        FENCES.using(new SpringTransactions(new DataSourceTransactionManager(lazy))).transaction(name(order), () -> {
            chosen.set("shard");
            Database.pay(new JdbcTemplate(lazy), order, 1);
        });
        assertEquals(1, Database.MARIADB.paid(order));
    }

    @Test
    void definitionSetsTheIsolation() {
        Database db = Database.POSTGRES;
        TransactionTemplate strict = db.transaction();
        strict.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
        Fences fences = FENCES.using(new SpringTransactions(strict.getTransactionManager(), strict));
        String level = fences.transaction(name(newOrder()), () -> db.sql.queryForObject("SHOW transaction_isolation", String.class));
        assertEquals("serializable", level);
    }

    @Test
    void missingManagerIsNamed() {
        assertMisuse("fences.using", () -> FENCES.transaction(name(newOrder()), () -> 1));
    }

    @EachDatabase
    void plainPoolIsFenced(Database db) throws Exception {
        int order = db.order();
        try (HikariDataSource pool = db.pool("_deny")) {
            assertThrows(FencedException.class, () -> FENCES.transaction(name(order), pool, connection -> {
                pay(connection, order, 1);
                takeOver(order, () -> db.pay(order, 10));
                return null;
            }));
            FENCES.transaction(name(order), pool, connection -> {
                assertThrows(SQLException.class, () -> FENCES.transaction(name(order), pool, same -> {
                    pay(same, order, 1000);
                    return same.createStatement().execute("SELECT * FROM nothing");
                }));
                assertMisuse("open transaction", () -> FENCES.transaction(name(newOrder()), pool, other -> 1));
                return FENCES.transaction(name(order), pool, same -> pay(same, order, 100));
            });
            assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
        }
        assertEquals(110, db.paid(order));
    }

    @EachDatabase
    void transactionThatBeganByItselfIsEndedOnlyAfterPlainReads(Database db) throws Exception {
        int order = db.order();
        String read = "SELECT paid FROM orders WHERE id = " + order;
        try (HikariDataSource pool = db.pool("_gate")) {
            pool.setAutoCommit(false);
            try (Connection connection = new FencedDataSource(pool).getConnection()) {
                JdbcTemplate sql = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
                for (String statement : List.of(read + " FOR UPDATE", "INSERT INTO notes (note) VALUES ('a')")) {
                    sql.execute(statement);
                    assertMisuse("open transaction", () -> FENCES.with(name(order), () -> 1));
                    connection.rollback();
                }
                sql.execute(read);
                takeOver(order, () -> db.pay(order, 10));
                assertEquals(10, FENCES.with(name(order), () -> sql.queryForObject(read, Integer.class)));
                assertMisuse("still open", () -> FENCES.with(name(order), () -> pay(connection, order, 1)));
            }
        }
        assertEquals(10, db.paid(order));
    }

    private static int pay(Connection connection, int order, int amount) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return statement.executeUpdate("UPDATE orders SET paid = paid + " + amount + " WHERE id = " + order);
        }
    }
}

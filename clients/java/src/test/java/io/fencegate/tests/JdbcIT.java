package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.assertRefused;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.fencegate.AlreadyCommittedException;
import io.fencegate.CommitUnknownException;
import io.fencegate.FencedException.Reason;
import io.fencegate.SpringTransactions;
import java.io.StringReader;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.postgresql.PGConnection;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.SimpleJdbcInsert;

/** Plain JDBC and autocommit, with each driver. */
class JdbcIT {
    @EachDatabase
    void innerCallAfterExpiryIsRefused(Database db) {
        int order = db.order();
        Site.assertAlreadyCommitted(order, () -> {
            db.pay(order, 1);
            takeOver(order, () -> db.pay(order, 10));
            FENCES.with(name(order), () -> db.pay(order, 100));
        });
        assertEquals(11, db.paid(order));
    }

    @Test
    void transactionThatLosesItsWriteToACaughtErrorFails() {
        Database db = Database.POSTGRES;
        int order = db.order();
        String duplicate = "INSERT INTO orders VALUES (" + order + ", 0)";
        var fences = FENCES.using(new SpringTransactions(db.transaction().getTransactionManager()));
        fences.transaction(name(order), () -> assertThrows(DataAccessException.class, () -> db.sql.update(duplicate)));
        assertMisuse("has caught an error", () -> fences.transaction(name(order), () -> {
            db.pay(order, 1);
            assertThrows(DataAccessException.class, () -> db.sql.update(duplicate));
        }));
        assertMisuse("has caught an error", () -> fences.transaction(name(order), db.source, connection -> {
            connection.createStatement().execute(payment(order));
            return assertThrows(SQLException.class, () -> connection.createStatement().execute(duplicate));
        }));
        assertEquals(0, db.paid(order));
    }

    @EachDatabase
    void swallowedRefusalEndsTheCall(Database db) {
        int order = db.order();
        int other = db.order();
        assertRefused(Reason.WRONG_LOCK, order, () -> {
            assertThrows(DataAccessException.class, () -> db.sql.batchUpdate(payment(order), payment(other)));
            assertMisuse("has failed", () -> db.pay(order, 1));
        });
        assertEquals(0, db.paid(order));
    }

    @EachDatabase
    void threadWithoutTokenIsStoppedByTheGuard(Database db) {
        int order = db.order();
        JdbcTemplate passing = db.through(port(db.server + "_gate"));
        assertRefused(Reason.MISSING_TOKEN, order, () ->
            CompletableFuture.runAsync(() -> Database.pay(passing, order, 1), task -> new Thread(task).start()).get());
    }

    @EachDatabase
    void carriedWorkPassesUntilTheNextHolderReads(Database db) throws Exception {
        int order = db.order();
        Callable<Integer> late = FENCES.with(name(order), () -> FENCES.carry(() -> db.pay(order, 1)));
        elsewhere(late);
        takeOver(order, () -> db.sql.queryForList("SELECT paid FROM orders WHERE id = ?", order));
        assertThrows(AlreadyCommittedException.class, late::call);
        assertEquals(1, db.paid(order));
    }

    @EachDatabase
    void innerCallAddsItsLocksForItsOwnTime(Database db) {
        int order = db.order();
        int other = db.order();
        assertRefused(Reason.WRONG_LOCK, order, () -> {
            FENCES.with(List.of(name(other), "o'd\\d \"é😀,=%2C?"), () -> db.sql.batchUpdate(payment(order), payment(other)));
            db.pay(other, 10);
        });
        assertEquals(List.of(1, 1), List.of(db.paid(order), db.paid(other)));
    }

    @EachDatabase
    void callFailsWithoutAnEnforcingGate(Database db) {
        int order = db.order();
        for (String listener : List.of("", "_observe")) {
            assertRefused(Reason.NO_GATE, order, () -> Database.pay(db.through(port(db.server + listener)), order, 1));
        }
    }

    @EachDatabase
    void lostAnswerMakesTheCommitUnknown(Database db) throws Exception {
        try (Relay before = new Relay(0, port(db.server + "_gate"));
             Relay behind = new Relay(port(db.server + "_relay"), port(db.server))) {
            Map.of(before, before.address(), behind, port(db.server + "_lossy")).forEach((relay, address) -> {
                int order = db.order();
                assertThrows(CommitUnknownException.class, () -> FENCES.with(name(order), () -> {
                    try (Connection connection = db.through(address).getDataSource().getConnection()) {
                        relay.loseNextCommit();
                        connection.createStatement().execute(payment(order));
                    }
                }));
                assertEquals(1, db.paid(order));
            });
        }
    }

    @EachDatabase
    void statementFromBeforeTheCallHasThePresentToken(Database db) throws Exception {
        int order = db.order();
        try (Connection connection = db.source.getConnection(); var statement = connection.prepareStatement(payment(order))) {
            for (int turn = 0; turn < 7; turn++) {
                FENCES.with(name(order), () -> statement.executeUpdate());
            }
            assertTrue(connection.getAutoCommit());
            assertMisuse("missing-token", statement::executeUpdate);
        }
        assertEquals(7, db.paid(order));
    }

    @EachDatabase
    void keysAndRowsStayReadableInAutocommit(Database db) {
        FENCES.with(name(newOrder()), () -> {
            var insert = new SimpleJdbcInsert(db.source).withTableName("notes").usingGeneratedKeyColumns("id");
            Number first = insert.executeAndReturnKey(Map.of("note", "a"));
            db.sql.batchUpdate("INSERT INTO notes (note) VALUES (?)", List.of(new Object[] {"b"}, new Object[] {null}));
            JdbcTemplate cursor = new JdbcTemplate(db.source);
            cursor.setFetchSize(1);
            var notes = cursor.queryForList("SELECT note FROM notes WHERE id >= ? ORDER BY id", String.class, first);
            assertEquals(Arrays.asList("a", "b", null), notes);
        });
    }

    @EachDatabase
    void noObjectLeadsPastTheToken(Database db) throws Exception {
        int order = db.order();
        FENCES.with(name(order), () -> {
            try (Connection connection = db.source.unwrap(DataSource.class).getConnection()) {
                Statement statement = connection.createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_UPDATABLE);
                assertSame(connection, connection.unwrap(Connection.class));
                assertSame(connection, connection.getMetaData().getConnection());
                assertMisuse("inside a transaction", () -> connection.unwrap(PGConnection.class));
                assertMisuse("use setAutoCommit", () -> statement.execute("/* a */ begin"));
                connection.setAutoCommit(false);
                ResultSet row = statement.executeQuery("SELECT id, paid FROM orders WHERE id = " + order);
                assertSame(connection, row.getStatement().getConnection());
                row.next();
                row.updateInt("paid", 5);
                connection.setAutoCommit(true);
                row.updateRow();
            }
        });
        assertEquals(5, db.paid(order));
    }

    @Test
    void copyInATransactionHasTheToken() throws Exception {
        FENCES.with(name(newOrder()), () -> {
            try (Connection connection = Database.POSTGRES.source.getConnection()) {
                connection.setAutoCommit(false);
                var copy = connection.unwrap(PGConnection.class).getCopyAPI();
                assertEquals(1, copy.copyIn("COPY notes (note) FROM STDIN", new StringReader("a\n")));
                connection.commit();
            }
        });
    }

    @EachDatabase
    void newLockInAnOpenTransactionIsAnError(Database db) throws Exception {
        Executable call = () -> FENCES.with(name(newOrder()), () -> 1);
        try (Connection connection = db.source.getConnection()) {
            connection.createStatement().execute("BEGIN");
            assertMisuse("open transaction", call);
            connection.createStatement().execute("ROLLBACK");
            connection.setAutoCommit(false);
            assertMisuse("open transaction", call);
            connection.commit();
            assertDoesNotThrow(call);
        }
    }

    @EachDatabase
    void transactionCannotOutliveItsCall(Database db) throws Exception {
        int order = db.order();
        FENCES.with(name(order), () -> {
            try (Connection connection = db.source.getConnection(); var statement = connection.prepareStatement(payment(order))) {
                assertMisuse("still open", () -> FENCES.with(name(newOrder()), () -> {
                    connection.setAutoCommit(false);
                    statement.execute();
                }));
                assertMisuse("still open", statement::execute);
                assertMisuse("still open", connection::commit);
                statement.execute();
                elsewhere(() -> assertThrows(SQLException.class, statement::execute));
                elsewhere(() -> assertThrows(SQLException.class, connection::commit));
                connection.commit();
            }
        });
        assertEquals(1, db.paid(order));
    }

    @EachDatabase
    void tokenEndsWithATransactionThatTouchesNoTable(Database db) throws Exception {
        int order = db.order();
        try (Connection connection = db.source.getConnection(); Statement statement = connection.createStatement()) {
            for (int turn = 0; turn < 2; turn++) {
                FENCES.with(name(order), () -> {
                    connection.setAutoCommit(false);
                    statement.execute("SELECT 2");
                    connection.commit();
                });
            }
            assertMisuse("missing-token", () -> statement.execute(payment(order)));
        }
    }

    @EachDatabase
    void workAfterAnImplicitCommitHasTheToken(Database db) {
        int order = db.order();
        FENCES.with(name(order), () -> db.inTransaction(() -> {
            db.pay(order, 1);
            db.sql.execute("DROP TABLE IF EXISTS nothing");
            db.pay(order, 1);
        }));
        assertEquals(2, db.paid(order));
    }

    private static String payment(int order) {
        return "UPDATE orders SET paid = paid + 1 WHERE id = " + order;
    }
}

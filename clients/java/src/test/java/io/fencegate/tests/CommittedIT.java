package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertAlreadyCommitted;
import static io.fencegate.tests.Site.assertRefused;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.fencegate.AlreadyCommittedException;
import io.fencegate.FencedException;
import io.fencegate.FencedException.Reason;
import io.fencegate.Fences;
import io.fencegate.LockUnavailableException;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** An error invites a retry only if its call has committed no write. */
class CommittedIT {
    private static final Fences BUSY = new Fences(name -> {
        throw new TimeoutException();
    });

    private final Database postgres = Database.POSTGRES;

    @ParameterizedTest
    @ValueSource(strings = {
        "SELECT count(*), coalesce(max(id), 0) FROM orders WHERE id IN (1, 2) AND (paid > 0);",
        "/* update */ (SELECT 'insert; f(1)', 'it''s' AS \"delete\") -- into",
        "WITH RECURSIVE one (n) AS (VALUES (1)) SELECT cast(n AS varchar(9)) FROM one",
        "SELECT id FROM orders WHERE id < 0 FOR NO KEY UPDATE",
        "SHOW search_path"})
    void plainReadKeepsTheRefusal(String read) {
        int order = postgres.order();
        assertRefused(Reason.STALE_TOKEN, order, () -> {
            postgres.sql.execute(read);
            loseLease(postgres, order);
        });
    }

    @ParameterizedTest
    @ValueSource(strings = {
        "SELECT txid_current()",
        "SELECT \"txid_current\" /* a */ ()",
        "SELECT pg_catalog.abs(1)",
        "SELECT E'\\'', txid_current() -- '",
        "SELECT $$'$$, txid_current() -- '",
        "WITH gone AS (DELETE FROM tags WHERE id < 0 RETURNING id) SELECT * FROM gone",
        "SELECT 1; DROP TABLE IF EXISTS nothing",
        "DO 'BEGIN END'"})
    void anyOtherStatementMayHaveWritten(String statement) {
        int order = postgres.order();
        assertAlreadyCommitted(order, () -> {
            postgres.sql.execute(statement);
            loseLease(postgres, order);
        });
    }

    @EachDatabase
    void writeThatWasRolledBackDoesNotCount(Database db) {
        int order = db.order();
        assertRefused(Reason.STALE_TOKEN, order, () -> {
            db.transaction().executeWithoutResult(status -> {
                db.sql.update("INSERT INTO notes (note) VALUES ('a; commit')");
                db.sql.execute("SAVEPOINT one");
                status.setRollbackOnly();
            });
            loseLease(db, order);
        });
    }

    @EachDatabase
    void implicitCommitCounts(Database db) {
        int order = db.order();
        RuntimeException error = assertThrows(RuntimeException.class, () -> FENCES.with(name(order), () -> db.inTransaction(() -> {
            db.pay(order, 1);
            db.sql.execute("DROP TABLE IF EXISTS nothing");
            loseLease(db, order);
        })));
        boolean commits = !db.server.equals("postgres");
        assertEquals(commits ? AlreadyCommittedException.class : FencedException.class, error.getClass());
        assertEquals(commits ? 11 : 10, db.paid(order));
    }

    @Test
    void commitsOfInnerCallsAndCarriedTasksCount() {
        int order = postgres.order();
        int other = postgres.order();
        List<Callable<?>> writes = List.of(
            () -> postgres.pay(order, 1),
            () -> FENCES.with(name(other), () -> postgres.pay(other, 1)),
            () -> elsewhere(FENCES.carry(() -> postgres.pay(order, 1))),
            () -> elsewhere(FENCES.carry(() -> FENCES.transaction(name(other), postgres.source, same -> postgres.pay(other, 1)))));
        for (Callable<?> write : writes) {
            assertAlreadyCommitted(order, () -> {
                write.call();
                BUSY.with("busy", () -> 1);
            });
        }
    }

    @Test
    void innerCallWithoutAWriteThrowsItsOwnErrorToTheWork() {
        int order = postgres.order();
        int other = postgres.order();
        assertAlreadyCommitted(order, () -> {
            postgres.pay(order, 1);
            assertRefused(Reason.STALE_TOKEN, other, () -> loseLease(postgres, other));
            var busy = assertThrows(LockUnavailableException.class, () -> BUSY.with("busy", () -> 1));
            postgres.pay(order, 1);
            throw new IOException(busy);
        });
        assertEquals(2, postgres.paid(order));
    }

    @Test
    void carriedTaskCannotCommitAfterItsCallHasInvitedARetry() {
        int order = postgres.order();
        AtomicReference<Callable<Integer>> late = new AtomicReference<>();
        assertThrows(LockUnavailableException.class, () -> FENCES.with(name(order), () -> {
            late.set(FENCES.carry(() -> postgres.pay(order, 1)));
            BUSY.with("busy", () -> 1);
        }));
        assertThrows(LockUnavailableException.class, late.get()::call);
        assertEquals(0, postgres.paid(order));
    }

    private static void loseLease(Database db, int order) {
        takeOver(order, () -> db.pay(order, 10));
        db.pay(order, 100);
    }
}

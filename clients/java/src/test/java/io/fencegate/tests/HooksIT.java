package io.fencegate.tests;

import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.fencegate.AlreadyCommittedException;
import io.fencegate.FencedException;
import java.sql.Connection;
import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.function.Executable;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;

/** Work between and after transactions, compared with the plain lock. */
class HooksIT {
    private static final List<Consumer<Runnable>> HOOKS = List.of(
        Service::afterCommit, Service::afterCompletion, hook -> Shop.on(Database.POSTGRES).publishEvent(new Shop.Paid(hook)));

    @Service.Each
    void readAfterCommitAndLostLeaseInvitesNoRetry(Service service) {
        for (Consumer<Runnable> hook : HOOKS) {
            int order = service.db().order();
            Executable payment = () -> service.locked(order, () -> {
                service.pay(order, 1);
                hook.accept(() -> {
                    takeOver(order, () -> service.db().pay(order, 10));
                    service.read(order);
                });
            });
            if (service.form().isFenced()) {
                assertThrows(AlreadyCommittedException.class, payment);
            } else {
                assertDoesNotThrow(payment);
            }
            assertEquals(11, service.db().paid(order));
        }
    }

    @Service.Each
    void lostLeaseBeforeTheCommitCanBeRetried(Service service) {
        int order = service.db().order();
        try {
            service.locked(order, () -> {
                int paid = service.read(order);
                takeOver(order, () -> service.db().pay(order, 10));
                service.write(order, paid + 1);
            });
        } catch (FencedException refusal) {
            service.locked(order, () -> service.pay(order, 1));
        }
        assertEquals(service.form().isFenced() ? 11 : 1, service.db().paid(order));
    }

    @Service.Each
    void hookOfAnUnlockedTransactionCanTakeALock(Service service) {
        int order = service.db().order();
        service.inNewTransaction(() -> HOOKS.forEach(hook -> hook.accept(() -> {
            service.read(order);
            service.locked(order, () -> service.pay(order, 1));
        })));
        assertEquals(3, service.db().paid(order));
    }

    @Service.Each
    void hookOfALockedTransactionCanTakeTheSameLockAndAnother(Service service) {
        int order = service.db().order();
        int other = service.db().order();
        service.locked(order, () -> HOOKS.forEach(hook -> hook.accept(() -> {
            service.read(order);
            service.locked(other, () -> service.pay(other, 1));
            service.locked(order, () -> service.pay(order, 1));
            service.inNewTransaction(() -> service.pay(order, 10));
        })));
        assertEquals(List.of(33, 3), List.of(service.db().paid(order), service.db().paid(other)));
    }

    @Service.Each
    void hookAfterARollbackCanTakeALock(Service service) {
        int order = service.db().order();
        assertThrows(ArithmeticException.class, () -> service.inNewTransaction(() -> {
            Service.afterCompletion(() -> service.locked(order, () -> service.pay(order, 1)));
            throw new ArithmeticException();
        }));
        assertEquals(1, service.db().paid(order));
    }

    @Service.Each
    void lockInsideAnOpenTransactionIsRefusedAlsoInAHook(Service service) {
        int order = service.db().order();
        Runnable wrongWayRound = () -> service.inNewTransaction(() -> service.locked(order, () -> service.pay(order, 1)));
        for (Runnable work : List.of(wrongWayRound, () -> service.inNewTransaction(() -> Service.afterCommit(wrongWayRound)))) {
            if (service.form().isFenced()) {
                assertMisuse("open transaction", work::run);
            } else {
                work.run();
            }
        }
        assertEquals(service.form().isFenced() ? 0 : 2, service.db().paid(order));
    }

    @Service.Each
    void readsBeforeTheLockAndAfterTheCommitNeedNoCommit(Service service) throws Exception {
        int order = service.db().order();
        try (Connection connection = service.sql().getDataSource().getConnection()) {
            JdbcTemplate kept = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
            Runnable read = () -> kept.queryForList("WITH one AS (SELECT paid FROM orders) SELECT count(*) FROM one");
            read.run();
            service.holding(order, () -> {
                service.locked(order, () -> service.pay(order, 1));
                read.run();
            });
            read.run();
        }
        assertEquals(1, service.db().paid(order));
    }

    @Service.Each
    void startedQueryCannotGoOnUnderANewLock(Service service) {
        int order = service.db().order();
        String query = "SELECT paid FROM orders WHERE id = " + order;
        try (Stream<Integer> rows = service.sql().queryForStream(query, (row, number) -> row.getInt(1))) {
            takeOver(order, () -> service.db().pay(order, 10));
            Runnable payment = () -> service.locked(order, () -> rows.forEach(paid -> service.write(order, paid + 1)));
            if (service.checksOrigin()) {
                assertMisuse("began before the lock", payment::run);
            } else {
                payment.run();
            }
        }
        assertEquals(service.checksOrigin() ? 10 : 1, service.db().paid(order));
    }

    @Service.Each
    void loopOverAQueryCanLockEachRow(Service service) {
        List<Integer> orders = List.of(service.db().order(), service.db().order());
        String query = "SELECT id FROM orders WHERE id IN (?, ?)";
        try (Stream<Integer> rows = service.sql().queryForStream(query, (row, number) -> row.getInt(1), orders.toArray())) {
            rows.forEach(order -> service.locked(order, () -> service.pay(order, 1)));
        }
        assertEquals(List.of(1, 1), orders.stream().map(service.db()::paid).toList());
    }
}

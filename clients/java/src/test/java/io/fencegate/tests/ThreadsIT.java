package io.fencegate.tests;

import static io.fencegate.tests.Site.REDISSON;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.takeOver;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.core.task.SimpleAsyncTaskExecutor;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.AsyncAnnotationAdvisor;

/** Tasks on other threads, compared with the plain lock. */
class ThreadsIT {
    private final Database db = Database.POSTGRES;
    private final int order = db.order();

    /** The other forms run with {@code carry} as the decorator. Under {@code with}, that would share the token on purpose. */
    @ParameterizedTest
    @EnumSource
    void asyncMethodWaitsForTheRealLock(Form form) {
        Service service = Service.withJpa(form, db);
        SimpleAsyncTaskExecutor executor = new SimpleAsyncTaskExecutor();
        if (form != Form.WITH) {
            executor.setTaskDecorator(service.fences()::carry);
        }
        ProxyFactory factory = new ProxyFactory(new Background());
        factory.addAdvisor(new AsyncAnnotationAdvisor(executor, null));
        Background background = (Background) factory.getProxy();
        AtomicReference<CompletableFuture<?>> bonus = new AtomicReference<>();
        service.locked(order, () -> {
            int paid = service.read(order);
            bonus.set(background.run(() -> service.locked(order, () -> service.pay(order, 10))));
            var waiters = REDISSON.getTopic("redisson_lock__channel:{" + name(order) + "}");
            while (!bonus.get().isDone() && waiters.countSubscribers() == 0) {
                Thread.yield();
            }
            service.write(order, paid + 1);
        });
        bonus.get().join();
        assertEquals(11, db.paid(order));
    }

    @ParameterizedTest
    @EnumSource(names = {"PLAIN_LOCK", "TRANSACTION"})
    void tokenOfAFinishedCallStaysOutOfLaterTransactions(Form form) {
        Service service = Service.withJpa(form, db);
        int other = db.order();
        AtomicReference<Runnable> late = new AtomicReference<>();
        service.locked(order, () -> late.set(service.fences().carry(() -> {
            service.locked(other, () -> service.pay(other, 1));
            service.locked(order, () -> service.pay(order, 1));
        })));
        takeOver(order, () -> db.pay(order, 10));
        late.get().run();
        elsewhere(Executors.callable(late.get()));
        assertEquals(List.of(12, 2), List.of(db.paid(order), db.paid(other)));
    }

    @ParameterizedTest
    @EnumSource
    void threadThatWasStartedInACallKeepsNoToken(Form form) throws Exception {
        Service service = Service.withJpa(form, db);
        ExecutorService pool = Executors.newSingleThreadExecutor();
        service.locked(order, () -> CompletableFuture.runAsync(service.fences().carry((Runnable) () -> service.read(order)), pool).join());
        takeOver(order, () -> db.pay(order, 10));
        assertEquals(10, pool.submit(() -> service.read(order)).get());
        pool.shutdown();
    }

    @Test
    @EnabledIfEnvironmentVariable(named = "FENCEGATE_LONG", matches = "1")
    void livingTasksKeepTheirLease() {
        RedissonClient redisson = Redisson.create(Site.redissonConfig().setLockWatchdogTimeout(3000));
        List<CompletableFuture<?>> tasks = new ArrayList<>();
        List<Integer> orders = new ArrayList<>();
        for (Form form : Form.values()) {
            Service service = Service.withJpa(form, db).lockingAt(redisson);
            int shared = db.order();
            orders.add(shared);
            Runnable payment = () -> service.locked(shared, () -> {
                int paid = service.read(shared);
                assertDoesNotThrow(() -> Thread.sleep(5000));
                service.write(shared, paid + 1);
            });
            tasks.add(CompletableFuture.runAsync(payment, new SimpleAsyncTaskExecutor()));
            tasks.add(CompletableFuture.runAsync(payment, new SimpleAsyncTaskExecutor()));
        }
        tasks.forEach(CompletableFuture::join);
        redisson.shutdown();
        assertEquals(List.of(2, 2, 2), orders.stream().map(db::paid).toList());
    }

    static class Background {
        @Async
        public CompletableFuture<?> run(Runnable work) {
            work.run();
            return CompletableFuture.completedFuture(null);
        }
    }
}

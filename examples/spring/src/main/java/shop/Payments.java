package shop;

import io.fencegate.Fences;
import java.util.List;
import java.util.concurrent.Callable;
import org.springframework.core.task.AsyncTaskExecutor;
import org.springframework.stereotype.Service;
import shop.Ledger.Receipt;

/** Takes the locks. A transaction begins and ends inside its lock, so this class is not transactional. */
@Service
class Payments {
    private final Fences locks;
    private final Ledger ledger;
    private final Orders orders;
    private final AsyncTaskExecutor executor;

    Payments(Fences locks, Ledger ledger, Orders orders, AsyncTaskExecutor executor) {
        this.locks = locks;
        this.ledger = ledger;
        this.orders = orders;
        this.executor = executor;
    }

    Receipt pay(long id, long amount) {
        return locks.transaction("order/" + id, () -> ledger.add(id, amount));
    }

    /** Pays or refunds the difference to the total. {@link #pay} takes the same lock again. */
    Receipt settle(long id, long total) {
        return locks.transaction("order/" + id, () -> pay(id, total - orders.require(id).getPaid()));
    }

    /** Another thread writes, while this thread holds the lock. */
    Receipt charge(long id, long amount) {
        Callable<Receipt> task = () -> ledger.add(id, amount);
        return locks.with("order/" + id, () -> {
            var receipt = executor.submitCompletable(locks.carry(task)).join();
            new Announcer(orders, id).announce();
            return receipt;
        });
    }

    Receipt transfer(long source, long id, long amount) {
        return locks.transaction(List.of("order/" + source, "order/" + id), () -> ledger.move(source, id, amount));
    }
}

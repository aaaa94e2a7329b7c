package shop;

import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The transactions. Each reads an order and writes it back, so the caller must hold the order's lock. */
@Service
@Transactional
class Ledger {
    record Receipt(long amount, long paid) {}

    private final Orders orders;

    Ledger(Orders orders) {
        this.orders = orders;
    }

    public Receipt add(long id, long amount) {
        var order = orders.require(id);
        order.add(amount);
        return new Receipt(amount, order.getPaid());
    }

    public Receipt move(long source, long id, long amount) {
        TransactionSynchronizationManager.registerSynchronization(new Announcer(orders, id));
        add(source, -amount);
        return add(id, amount);
    }
}

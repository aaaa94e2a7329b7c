package shop;

import org.slf4j.LoggerFactory;
import org.springframework.transaction.support.TransactionSynchronization;

/** Reads the committed order, as a message to the customer would. */
record Announcer(Orders orders, long id) implements TransactionSynchronization {
    void announce() {
        LoggerFactory.getLogger(Announcer.class).debug("Order {} has {}", id, orders.paid(id));
    }

    @Override
    public void afterCommit() {
        announce();
    }
}

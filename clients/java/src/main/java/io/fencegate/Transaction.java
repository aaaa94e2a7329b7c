package io.fencegate;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;

/** The transaction of one connection to a store. Each thread knows those that it has begun. */
abstract class Transaction {
    static final String LEFT_OPEN = "A transaction was still open at the end of the call, so it is discarded. "
        + "Earlier commits of the call stay. Commit each transaction inside the call.";
    static final String OTHER_CALL =
        "This transaction was begun with other locks. Begin and end it inside one call, on its thread or in a task that it has carried.";

    /** Weak, so that a connection that nobody has closed can still be collected. */
    private static final ThreadLocal<Map<Transaction, Boolean>> OF_THREAD =
        ThreadLocal.withInitial(() -> Collections.synchronizedMap(new WeakHashMap<>()));

    private volatile Map<Transaction, Boolean> listedIn;
    private volatile Call call;

    static List<Transaction> openOnThread() {
        List<Transaction> open = new ArrayList<>(OF_THREAD.get().keySet());
        open.removeIf(Transaction::isDisconnected);
        return open;
    }

    /** Rolls back, and makes sure that a later commit fails unless the transaction was incidental. */
    abstract void abandon();

    abstract boolean isDisconnected();

    /** Whether it began by itself, and has neither written nor locked. Nobody misses such a transaction. */
    boolean isIncidental() {
        return false;
    }

    /** Whether it has only read, and a cursor would end with it. */
    boolean isStreaming() {
        return false;
    }

    final boolean isOpen() {
        return listedIn != null;
    }

    final boolean belongsToOtherCall() {
        return isOpen() && call != Scope.call();
    }

    final boolean isOfThisThread() {
        return listedIn == OF_THREAD.get();
    }

    final void markOpen() {
        if (listedIn == null) {
            call = Scope.call();
            listedIn = OF_THREAD.get();
            listedIn.put(this, true);
        }
    }

    final void markEnded() {
        Map<Transaction, Boolean> list = listedIn;
        if (list != null) {
            list.remove(this);
        }
        listedIn = null;
        call = null;
    }
}

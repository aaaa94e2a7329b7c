package io.fencegate;

import java.util.ArrayList;
import java.util.List;

/**
 * This thread's open transactions and unsaved changes. They must not cross a change of its tokens.
 *
 * @param setAside the transactions that stay open beside a scope: suspended ones, and those of a reader's cursor.
 *     They refuse each statement of that scope
 */
record Pending(List<Transaction> setAside) {
    static final Pending NONE = new Pending(List.of());

    /** A transaction that began by itself doesn't count while it has only read. */
    static boolean hasTransaction() {
        return hasTransaction(Transaction.openOnThread());
    }

    /** Runs before the thread's tokens change. */
    static Pending requireNone(boolean checksOrigin) {
        List<Transaction> open = Transaction.openOnThread();
        boolean maySuspend = !open.isEmpty() && Frameworks.SPRING_TX && SpringState.mayHaveSuspended();
        List<Transaction> setAside = open.stream().filter(each -> each.isStreaming() || maySuspend && !each.isIncidental()).toList();
        open.removeAll(setAside);
        if (hasTransaction(open) || JdbcTransactions.isOpen()) {
            throw new IllegalStateException("The locks can't change inside an open transaction, because it would commit after the unlock. "
                + "Let fences.transaction begin the transaction, with all its locks.");
        }
        if (checksOrigin && Frameworks.HIBERNATE) {
            OrmSession.ofThread().forEach(OrmSession::requireSaved);
        }
        open.forEach(Transaction::abandon);
        return new Pending(setAside);
    }

    /** Runs at the end of the scope. Returns an error for each piece of work that is dropped. */
    List<RuntimeException> drop(boolean checksOrigin, boolean mayBeRepeated) {
        List<RuntimeException> errors = new ArrayList<>();
        List<Transaction> open = Transaction.openOnThread();
        open.removeIf(each -> setAside.contains(each) && each.belongsToOtherCall());
        if (hasTransaction(open)) {
            errors.add(new IllegalStateException(Transaction.LEFT_OPEN));
        }
        open.forEach(Transaction::abandon);
        if (Frameworks.HIBERNATE) {
            for (OrmSession session : OrmSession.ofThread()) {
                try {
                    session.dropUnsaved(checksOrigin, mayBeRepeated);
                } catch (RuntimeException error) {
                    errors.add(error);
                }
            }
        }
        return errors;
    }

    private static boolean hasTransaction(List<Transaction> open) {
        return Frameworks.isInSpringTransaction() || !open.stream().allMatch(Transaction::isIncidental);
    }
}

package io.fencegate;

import java.util.ArrayList;
import java.util.List;

/** This thread's open transactions and unsaved changes. They must not cross a change of its tokens. */
final class Pending {
    private Pending() {
    }

    /** A transaction that began by itself doesn't count while it has only read. */
    static boolean hasTransaction() {
        return Frameworks.isInSpringTransaction() || !Transaction.openOnThread().stream().allMatch(Transaction::isIncidental);
    }

    static void requireNone() {
        if (hasTransaction()) {
            throw new IllegalStateException("The locks can't change inside an open transaction, because it would commit after the unlock. "
                + "Let fences.transaction begin the transaction, with all its locks.");
        }
        if (Frameworks.HIBERNATE) {
            OrmSession.ofThread().forEach(OrmSession::requireSaved);
        }
        Transaction.openOnThread().forEach(Transaction::abandon);
    }

    /** Returns an error for each piece of work that is dropped. */
    static List<RuntimeException> drop() {
        List<RuntimeException> errors = new ArrayList<>();
        if (hasTransaction()) {
            errors.add(new IllegalStateException(Transaction.LEFT_OPEN));
        }
        Transaction.openOnThread().forEach(Transaction::abandon);
        if (Frameworks.HIBERNATE) {
            for (OrmSession session : OrmSession.ofThread()) {
                try {
                    session.dropUnsaved();
                } catch (RuntimeException error) {
                    errors.add(error);
                }
            }
        }
        return errors;
    }
}

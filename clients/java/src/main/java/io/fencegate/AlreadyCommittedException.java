package io.fencegate;

/**
 * The call has committed a transaction that may have written, and a later step was refused or got no lock.
 * Running the work again could write twice.
 *
 * <p>The later error is among {@link #getSuppressed()}. It is not the cause, because libraries for retries search the causes.
 */
public final class AlreadyCommittedException extends RuntimeException {
    private static final long serialVersionUID = 1;

    AlreadyCommittedException(Throwable later) {
        super("This call may have committed a write, and a later step has failed. Don't repeat the call. "
            + "Read in a new call to see what is left to do.", null);
        addSuppressed(later);
    }
}

package io.fencegate;

/**
 * A transaction was refused, and nothing of it is written. With {@code STALE_TOKEN} and {@code UNAVAILABLE}, the whole call has
 * committed no write. With other reasons, its earlier transactions stay committed.
 */
public final class FencedException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Reason reason;

    FencedException(Reason reason, String message, Throwable cause) {
        super(message, cause);
        this.reason = reason;
    }

    /** Why the transaction was refused. */
    public Reason reason() {
        return reason;
    }

    /** The reasons that need different cures. The message has the gate's own words. */
    public enum Reason {
        /** A newer holder has come. A new call can succeed. */
        STALE_TOKEN,
        /** The gate can't decide at the moment, or can't reach the store. A new call can succeed. */
        UNAVAILABLE,
        /** A write had no token. */
        MISSING_TOKEN,
        /** The data belongs to a lock that the call doesn't have. */
        WRONG_LOCK,
        /** The token's statement has reached the store itself, so no enforcing gate is in front of it. */
        NO_GATE,
        /** The gate's rules don't allow the request. */
        NOT_ALLOWED,
        /** Any other refusal. */
        OTHER
    }
}

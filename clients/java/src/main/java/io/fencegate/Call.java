package io.fencegate;

import java.util.Map;

/** What all threads of one call share: its tokens, and its failure. An inner call without a new lock is the same call. */
final class Call {
    private final Call outer;
    private final Tokens tokens;
    private volatile RuntimeException failure;

    Call(Call outer, Map<String, Long> added) {
        this.outer = outer;
        this.tokens = new Tokens(outer == null ? null : outer.tokens, added);
        this.failure = outer == null ? null : outer.failure;
    }

    Tokens tokens() {
        return tokens;
    }

    boolean isWithin(Call other) {
        return this == other || outer != null && outer.isWithin(other);
    }

    /**
     * What the call will throw, or null. A failed call sends no more work. Otherwise its caller would see a refusal,
     * and repeat work that was committed after it.
     */
    RuntimeException failure() {
        return failure;
    }

    /** The first failure counts. But a commit that may be written is more important than a refusal. */
    synchronized void fail(RuntimeException error) {
        if (failure == null || failure instanceof FencedException && error instanceof CommitUnknownException) {
            failure = error;
        }
    }
}

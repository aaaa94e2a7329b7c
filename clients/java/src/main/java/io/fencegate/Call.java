package io.fencegate;

import java.util.Map;

/** What all threads of one call share: its tokens, its commits and its failure. An inner call without a new lock is the same call. */
final class Call {
    /** The call whose work has started this one, or null. It counts these commits as its own. */
    private final Call caller;
    /** The caller, if this call has all its tokens too. */
    private final Call outer;
    private final Tokens tokens;
    private final boolean isTest;
    private final boolean checksOrigin;
    private volatile RuntimeException failure;
    private long commits;
    private int commitsInFlight;

    Call(Call caller, boolean hasTokensOfCaller, Map<String, Long> tokens, boolean isTest, SetUp setUp) {
        this.caller = caller;
        this.outer = hasTokensOfCaller ? caller : null;
        this.tokens = new Tokens(tokens);
        this.isTest = isTest;
        this.checksOrigin = setUp.isFirst();
    }

    Tokens tokens() {
        return tokens;
    }

    /** In test mode, no token goes to a store. */
    boolean isTest() {
        return isTest;
    }

    /** True in the first set-up. */
    boolean checksOrigin() {
        return checksOrigin;
    }

    boolean isWithin(Call other) {
        return this == other || outer != null && outer.isWithin(other);
    }

    /**
     * Why the call has failed, or null. A failed call sends no more work. Otherwise its caller would see a refusal,
     * and repeat work that was committed after it.
     */
    RuntimeException failure() {
        return failure == null && outer != null ? outer.failure() : failure;
    }

    /** The first failure counts. But a commit that may be written is more important than a refusal. */
    synchronized void fail(RuntimeException error) {
        if (failure == null || error instanceof CommitUnknownException && !(failure instanceof CommitUnknownException)) {
            failure = error;
        }
    }

    /**
     * Announces a commit that may write. Check {@link #failure} after this, and then send the commit.
     * A thread that ends the call uses the opposite order, so one of the two sees the other.
     */
    synchronized void beginCommit() {
        commitsInFlight++;
        if (caller != null) {
            caller.beginCommit();
        }
    }

    /** Follows each {@link #beginCommit}. The argument is false only if the store has certainly not committed. */
    synchronized void endCommit(boolean mayBeWritten) {
        commitsInFlight--;
        if (mayBeWritten) {
            commits++;
        }
        if (caller != null) {
            caller.endCommit(mayBeWritten);
        }
    }

    synchronized long commits() {
        return commits;
    }

    synchronized boolean hasCommittedSince(long earlierCommits) {
        return commits > earlierCommits || commitsInFlight > 0;
    }
}

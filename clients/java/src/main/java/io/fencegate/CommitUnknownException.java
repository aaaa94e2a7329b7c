package io.fencegate;

/** The answer to a commit was lost, so the transaction may be written. Read in a new call before you write again. */
public final class CommitUnknownException extends RuntimeException {
    private static final long serialVersionUID = 1;

    CommitUnknownException(Throwable cause) {
        super("The answer to a commit was lost, so it may be written. Read in a new call before you write again.", cause);
    }
}

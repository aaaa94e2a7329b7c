package io.fencegate;

/** The lock stayed busy, its service failed, or the thread was interrupted. The work has not run. */
public final class LockUnavailableException extends RuntimeException {
    private static final long serialVersionUID = 1;

    LockUnavailableException(String name, Exception cause) {
        super("The lock " + name + " could not be taken, so the work has not run. Try again later. " + cause, cause);
    }
}

package io.fencegate.tests;

/** The ways to run one transaction under a lock. The plain lock is the control, and takes no step of the library. */
enum Form {
    PLAIN_LOCK, WITH, TRANSACTION;

    boolean isFenced() {
        return this != PLAIN_LOCK;
    }
}

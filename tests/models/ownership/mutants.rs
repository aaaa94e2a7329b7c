//! Faults of the shell. `shell.rs`, `term.rs` and `store.rs` check for them at the place that each fault
//! changes.

/// One fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    // ---- staying the owner
    /// The lease counts from the response to a renewal, and not from its request.
    ValidFromTheResponse,
    /// There is no margin for clocks with different speeds.
    NoMargin,
    /// The clock stops while the process is paused.
    ClockStopsWithTheProcess,
    /// The ownership is checked on arrival, but not at the commit point.
    CommitsWithoutOwnership,
    /// The ownership isn't checked for reads.
    ReadsWithoutOwnership,
    /// Connections aren't reset when the ownership expires, but only when the store says that the term is
    /// over.
    ResetsOnlyWhenToldByStore,
    /// Writes whose connections were reset after an expiry don't count as in doubt.
    ExpiryLeavesNoDoubt,
    /// After an expiry, an owner renews its lease, but never serves again.
    NeverRegains,
    /// The process may be paused between the check at the commit point and the system call.
    PausedAfterTheCheck,

    // ---- taking over
    /// No instance takes over.
    NeverTakesOver,
    /// An instance takes over although there is an owner.
    TakesOverFromAnOwner,
    /// An instance takes over although the marker has changed since it was read.
    TakesOverAnotherMarker,
    /// A take-over without a response counts as successful.
    TimedOutTakeOverIsWon,
    /// The marks are read before the owner's key is written.
    MarksReadBefore,
    /// A new owner doesn't read the marks, but uses old ones.
    MarksNotRead,
    /// A new owner's raises don't wait for the writes of the owner before.
    NoHold,
    /// A vanished owner's key counts as proof that the old owner has stopped.
    TrustsTheEndOfALease,
    /// An owner that stops says so for the owner before it too.
    OverlapIsNotInherited,
    /// The wait counts from the request to take over, and not from its response.
    HoldCountsFromTheRequest,
    /// The wait is only the `settle_after` of the new owner.
    HoldOfThisConfigOnly,
    /// If the old owner's `settle_after` was larger, it isn't stored with the new marker.
    HoldIsNotInherited,
    /// The store is told that the wait is over while it still runs.
    HoldIsOverTooEarly,
    /// A new owner leaves the marker clean.
    MarkerStaysClean,

    // ---- raises
    /// A raise doesn't compare the owner's key.
    RaisesWithoutOwnerCompare,
    /// A raise doesn't compare the mark's revision.
    RaisesWithoutRevisionCompare,
    /// A raise without a response counts as done.
    TimedOutIsDone,
    /// A raise without a response counts as not done, and is forgotten.
    TimedOutIsForgotten,
    /// A refused raise counts as done.
    RefusedIsDone,
    /// A refused raise is tried again with the same wrong revision.
    RevisionNotUpdated,

    // ---- stopping
    /// The marker is set to clean with writes in flight.
    CleanInFlight,
    /// The marker is set to clean with writes in doubt.
    CleanInDoubt,
    /// The marker is set to clean during the wait after a crash.
    CleanWithinHold,
    /// The owner's key is deleted before the drain.
    KeyDeletedBeforeDrain,
    /// An instance that stops with unsettled writes sets the marker to clean.
    UncleanEndWritesClean,
    /// The last transaction also deletes the owner's key of another instance.
    EndsAnothersTerm,
}

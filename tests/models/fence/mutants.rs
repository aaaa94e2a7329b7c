//! Faults of the shell. `shell.rs` and `restart.rs` check for them at the place that each fault changes.

/// One fault. Most of them break a rule of contributing/design.md.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// Refuses every request.
    RefusesEverything,
    /// S2: continues without the ledger having written the mark.
    ForwardsBeforeDurable,
    /// S2: treats an unknown result of the ledger as durable.
    TakesFailureForStored,
    /// S2: stores the token as soon as it is seen, before the drain.
    StoresBeforeDrain,
    /// S3: still forwards writes with the old mark while a raise waits.
    AdmitsLowerWhileRaiseWaits,
    /// S4: a flight counts only until its last byte has left.
    SettlesAtCommit,
    /// S5: sends the last byte without the check at the commit point.
    SkipsCommitPoint,
    /// S5: the socket has accepted the last byte, but the shell treats it as not sent.
    CompleteWriteCountsAsShort,
    /// S6: a write with a lost response counts as settled at once.
    DoubtEndsAtOnce,
    /// S6: the time in doubt is one tick too short.
    DoubtEndsEarly,
    /// S7: raises the mark, and turns the request away afterwards.
    OverloadRaises,
    /// S8: forgets a committed write when its client leaves.
    ForgetsWhenClientLeaves,
    /// S10: after a crash, raises don't wait.
    NoHold,
    /// S10: after a crash, raises wait only for the `settle_after` of the new configuration.
    HoldOfThisConfigOnly,
    /// S10: after a crash during the wait, only the `settle_after` of the last run counts.
    HoldIsNotInherited,
    /// S10: a stop counts as clean with writes in flight.
    CleanInFlight,
    /// S10: a stop counts as clean with writes in doubt.
    CleanInDoubt,
    /// S10: a stop counts as clean during the wait after a crash.
    CleanWithinHold,
    /// F2: ignores the marks in the ledger at the start.
    ForgetsMarks,
    /// S11: forwards a read before the drain has ended.
    ReadsDontDrain,
    /// S12: compares and raises the fences one by one.
    ComparesOneAtATime,
    /// Ignores `max_step`.
    IgnoresMaxStep,
    /// S12: checks only the first fence at the commit point.
    CommitsFirstFenceOnly,
    /// S12: when the second fence cuts a write, the first fence still counts it.
    LeaksFirstFence,
    /// S15: a raise doesn't wait for writes without a token.
    TokenlessNotDrained,
    /// S15: doesn't cut writes without a token.
    TokenlessNotCut,
    /// A reset doesn't wait for older writes in flight.
    ResetDoesNotDrain,
    /// When the last flight settles, the waiting raise doesn't continue.
    LastFlightDoesNotAdvance,
    /// Waiting requests are never woken.
    NoWakeups,
    /// The fence's timers are never set.
    NoTimers,
}

//! Deliberate mistakes. The other files check for them at the place that each one changes.

/// One mistake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    // ---- the planned operations
    /// The test for other users always holds.
    NoTestOfOthers,
    /// The test of the mark's revision always holds.
    NoTestOfTheMark,
    /// A proposed token isn't compared with the mark.
    NoTestOfAProposedToken,
    /// The test of the pending change's revision always holds.
    NoTestOfThePendingChange,
    /// The test of the floors always holds.
    NoTestOfTheFloors,
    /// No pending change is written.
    NoPendingChange,
    /// A gate that waits never deletes the usage record of a settled gate.
    NoClear,
    /// A reset writes no entry in the audit trail.
    NoAudit,

    // ---- the store
    /// Transactions don't compare the turn key.
    NoTurnKey,
    /// A transaction that only reads doesn't look at the turn key.
    ReadsWithoutTheTurnKey,
    /// The usage records of a gate go with its lease.
    UseHasALease,
    /// A mark is forgotten although a gate uses it.
    ForgetsInUse,
    /// A mark is forgotten that its floor doesn't cover.
    ForgetsWithoutFloor,
    /// A mark is forgotten that has changed since its floor rose.
    ForgetsALaterMark,

    // ---- the shell
    /// A membership sees the view of a transaction whose turn was over.
    SeesAfterARefusal,
    /// A membership isn't told that the store has failed.
    NoFail,
    /// A membership that rests is dropped, although it remembers a reset.
    DropsARestingMembership,
    /// A membership isn't told which mark its reset was ordered for, as in 0.10.0.
    ResetsAnyMark,
    /// The keeper doesn't hear of pending changes.
    IgnoresNews,
    /// A gate leaves when it hears of a pending change, and drains afterwards.
    LeavesBeforeTheDrain,
    /// A gate that leaves doesn't read the pending change.
    LeavesWithoutReading,
    /// The plans don't know that a run without usage records may still write.
    IgnoresTheHold,
    /// The reset of a retired gate stays in the store.
    KeepsTheResetOfARetiredGate,
    /// Only a request makes a gate finish the pending change of a gate that has crashed.
    AbandonedChangesStay,
    /// Only a change of the mark clears the usage record of a settled gate.
    NoClearingUp,
    /// The reset of a settled gate stays until a request comes.
    ClearingUpLeavesResets,
    /// A lift that has seen no users doesn't test for them.
    LiftTrustsItsView,

    // ---- the keeper
    /// A fast path opens after a change, although the gate has left.
    OpensWithoutAUse,
    /// A gate leaves an idle resource during a doubt.
    LeavesInDoubt,
    /// A gate joins whatever the request's token is, as in 0.7.0.
    JoinsForAnyRequest,
    /// A join that has left no usage record refuses nobody.
    RefusesOnlyWithAUsageRecord,
    /// The fence doesn't follow the pending change that its join has written.
    DropsItsOwnPendingChange,
    /// A request isn't compared with the floor.
    IgnoresTheFloor,
    /// A cached mark refuses for a minute.
    KeepsACachedMark,
    /// A gate keeps its usage record for a resource whose mark it can't compare.
    StaysAfterAConflict,
    /// A request isn't limited by its `max_step`.
    IgnoresMaxStep,
    /// A request raises before the lock service has confirmed its token.
    SkipsConfirmation,
    /// Nobody is woken when a join ends.
    NoWakeUpAfterAJoin,
    /// Nobody is woken when a raise or a reset ends.
    NoWakeUpAfterAChange,
    /// No timer is set.
    NoTimer,
    /// A single gate's join reaches the ledger before its earlier leave.
    JoinOvertakesALeave,

    // ---- retired gates
    /// A retired gate counts as settled at once.
    NoWaitAfterRetiring,
    /// The wait is `settle_after`, without `owner_ttl`.
    WaitsOnlyForWrites,
    /// A retired gate sends after its validity has ended.
    SendsWithoutValidity,
    /// Time settles a gate although its session is alive.
    TimeOverridesProof,
    /// The response to a kill counts as proof.
    TrustsAKill,
    /// A retired gate can record a session.
    RecordsWhileRetired,
    /// The sessions are probed before the gate is retired.
    ProofBeforeRetiring,

    // ---- lost sessions; version 0.6.0 made all four
    /// A retired gate records a clean stop when its doubts are over, although a session was never seen to end.
    ReportsSettledWithAnOrphan,
    /// A gate tries only once to tell the others of a lost session.
    PublishesOnce,
    /// A gate writes a mark although it has not heard of a lost session yet.
    NoTestOfLostSessions,
    /// A raise doesn't wait for the new holder's probe, but only for a session that was seen alive before.
    OnlyAProbeResultHolds,
}

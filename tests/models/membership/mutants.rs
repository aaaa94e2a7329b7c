//! Deliberate mistakes. The other files check for them at the place that each one changes.

/// One mistake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    // ---- the acts
    /// The test for other users always holds.
    NoTestOfOthers,
    /// The test of the mark's revision always holds.
    NoTestOfTheMark,
    /// An offer isn't compared with the mark.
    NoTestOfAProposedToken,
    /// The test of the want's revision always holds.
    NoTestOfThePendingChange,
    /// The test of the floors always holds.
    NoTestOfTheFloors,
    /// No want is written.
    NoPendingChange,
    /// A gate that waits never deletes the use of a settled gate.
    NoClear,
    /// A reset writes no entry in the audit trail.
    NoAudit,

    // ---- the store
    /// Transactions don't compare the turn key.
    NoTurnKey,
    /// A transaction that only reads doesn't look at the turn key.
    ReadsWithoutTheTurnKey,
    /// The uses of a gate go with its lease.
    UseHasALease,
    /// A mark is forgotten although a gate uses it.
    ForgetsInUse,
    /// A mark is forgotten that its floor doesn't cover.
    ForgetsWithoutFloor,
    /// A mark is forgotten that has changed since its floor rose.
    ForgetsALaterMark,

    // ---- the shell
    /// A seat sees the view of a transaction whose turn was over.
    SeesAfterARefusal,
    /// A seat isn't told that the store has failed.
    NoFail,
    /// A seat that rests is dropped, although it remembers a reset.
    DropsARestingMembership,
    /// A seat isn't told which mark its reset was ordered for, as in 0.10.0.
    ResetsAnyMark,
    /// The keeper doesn't hear of wants.
    IgnoresNews,
    /// A gate leaves when it hears of a want, and drains afterwards.
    LeavesBeforeTheDrain,
    /// A gate that leaves doesn't read the want.
    LeavesWithoutReading,
    /// The plans don't know that a run without recorded uses may still write.
    IgnoresTheHold,
    /// The reset of a retired gate stays in the store.
    KeepsTheResetOfARetiredGate,
    /// Only a request makes a gate finish the want of a gate that has crashed.
    AbandonedChangesStay,
    /// Only a change of the mark clears the use of a settled gate.
    NoClearingUp,
    /// The reset of a settled gate stays until a request comes.
    ClearingUpLeavesResets,
    /// A lift that has seen no users doesn't test for them.
    LiftTrustsItsView,

    // ---- the keeper
    /// A door opens after a change, although the gate has left.
    OpensWithoutAUse,
    /// A gate leaves an idle resource during a doubt.
    LeavesInDoubt,
    /// A gate joins whatever the request's token is, as in 0.7.0.
    JoinsForAnyRequest,
    /// A join that has left no use refuses nobody.
    RefusesOnlyWithAUsageRecord,
    /// The fence doesn't follow the want that its join has written.
    DropsItsOwnPendingChange,
    /// A request isn't compared with the floor.
    IgnoresTheFloor,
    /// A cached mark refuses for a minute.
    KeepsACachedMark,
    /// A gate keeps its use of a resource whose mark it can't compare.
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
    /// The sessions are looked at before the gate is retired.
    ProofBeforeRetiring,

    // ---- lost sessions; version 0.6.0 made all four
    /// A retired gate records a clean stop when its doubts are over, although a session was never seen to end.
    ReportsSettledWithAnOrphan,
    /// A gate tries only once to tell the others of a lost session.
    PublishesOnce,
    /// A gate writes a mark although it has not heard of a lost session yet.
    NoTestOfLostSessions,
    /// A raise doesn't wait for the new holder's look, but only for a session that was seen alive before.
    OnlyAProbeResultHolds,
}

//! What goes into the machine: its events, and the facts that it may ask for.

use super::effect::JoinRequest;
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::membership::{JoinResult, PendingChange};

/// Something has happened to one resource.
#[derive(Debug)]
pub(crate) enum ResourceEvent<O> {
    /// A pending change may be able to go on: a timer has run out, the last flight has settled, or a wait has ended.
    Advance,
    /// The answer to a committed write is lost. The write is in doubt until then.
    ResponseLost { until: Moment },
    /// There is proof that such a write has settled.
    DoubtProven { until: Moment },
    /// The gate needs the ledger's mark, and has no token to present. It joins if the fence is away.
    FetchMark { format: TokenFormat },
    /// The answer to [`super::ResourceEffect::Join`].
    Joined {
        request: JoinRequest<O>,
        response: LedgerResponse<JoinReply>,
        /// Whether the request's offer may still start a raise. It may not if the gate has stopped serving, or if a
        /// lock service has to confirm the token by now.
        may_raise: bool,
    },
    /// Another gate wants to change the mark.
    ChangePending(PendingChange),
    /// An operator sets the mark. No reset may be pending, and one of several gates must have joined.
    Reset { token: Token, format: TokenFormat },
    /// The watch raises the mark above a holder that is gone. The token must compare as a raise, and one of several
    /// gates must have joined.
    ShutOut {
        token: Token,
        format: TokenFormat,
        origin: O,
    },
    /// The answer to [`super::ResourceEffect::Persist`].
    Durable(LedgerResponse<ChangeReply>),
}

/// What the ledger says about a join or a change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LedgerResponse<T> {
    /// The command may or may not have taken effect.
    Failed,
    /// The ledger of a single gate has done what it was asked.
    Done,
    /// A shared ledger says what it has now, because other gates change it too.
    Shared(T),
}

/// A shared ledger's answer to a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeReply {
    pub(crate) join_result: JoinResult,
    /// The change was this gate's reset, and the mark was no longer the one that it was ordered for.
    pub(crate) has_dropped_reset: bool,
}

/// A shared ledger's answer to a join.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinReply {
    pub(crate) join_result: JoinResult,
    /// The standing is no older than this.
    pub(crate) asked_at: Moment,
    pub(crate) proposal: ProposalOutcome,
    /// The watch knows that the resource's lock has no holder.
    pub(crate) is_unheld: bool,
}

/// What a join has done with its offer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ProposalOutcome {
    /// Nothing, or the join had no offer.
    Unused,
    /// The token has become the mark.
    Raised { before: Option<Token> },
    /// The token has become the want.
    Pending,
}

impl ProposalOutcome {
    /// From what the join's transaction has written. `before` is the mark that it has found.
    pub(crate) fn of(has_raised: bool, is_pending: bool, before: Option<Token>) -> ProposalOutcome {
        match (has_raised, is_pending) {
            (_, true) => ProposalOutcome::Pending,
            (true, false) => ProposalOutcome::Raised { before },
            (false, false) => ProposalOutcome::Unused,
        }
    }
}

/// What the rest of the gate knows about one resource. The machine asks only where it needs an answer, because some
/// answers cost a lock. An answer depends on no other time than `now`.
pub(crate) trait ResourceContext {
    /// Whether other gates are active too. Then the mark of a fence that is away is only a memory.
    fn is_shared(&self) -> bool;

    /// The floor that counts while the resource has no mark.
    fn floor(&self, format: TokenFormat) -> Option<Token>;

    /// The moment before which no change may go to the ledger, because writes that this fence doesn't count can still
    /// land. `token` is that of a pending raise.
    fn not_before(&self, token: Option<Token>, now: Moment) -> Moment;

    /// Whether a raise to this token has to wait for a rename. `None` stands for any token.
    fn waits_for_rename(&self, token: Option<Token>) -> bool;

    /// Whether writes with a lower token are known to be unsettled under an old name of the resource.
    fn waits_for_old_writes(&self, token: Token) -> bool;

    /// Whether a lost session of this gate can still write to the resource.
    fn has_lost_session(&self, now: Moment) -> bool;

    /// Whether the gate should leave right after the requests of a new holder.
    fn prefers_eager_release(&self, format: TokenFormat) -> bool;
}

//! The input of a resource's state machine: the events that drive it, and the facts that it may query.
//!
//! Most events are responses of the *ledger*, which durably stores each resource's *mark* (its highest token). A gate
//! *joins* a resource by writing a usage record there. A join may carry a *proposed token*, which *raises* the mark to
//! that token in the same step. The type parameter `O` is the *origin* of a token: what the machine's caller remembers
//! about the request that brought it.

use super::effect::JoinRequest;
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::membership::{JoinResult, PendingChange};

/// Something has happened to one resource.
#[derive(Debug)]
pub(crate) enum ResourceEvent<O> {
    /// A raise or a reset may be able to go on: a timer has run out, the last older write has ended, or a wait is over.
    Advance,
    /// The response to a write is lost. The write is *in doubt*: it may still take effect until `until`.
    ResponseLost { until: Moment },
    /// The store has confirmed that the write which was in doubt until `until` can no longer take effect.
    DoubtProven { until: Moment },
    /// The gate needs the ledger's mark, and has no token to present. It joins the resource if it has not yet.
    FetchMark { format: TokenFormat },
    /// The response to [`super::ResourceEffect::Join`].
    Joined {
        request: JoinRequest<O>,
        response: LedgerResponse<JoinReply>,
        /// Whether the request's proposed token may still start a raise. It may not if the gate has stopped serving, or
        /// if a lock service has to confirm the token by now.
        may_raise: bool,
    },
    /// Another gate has stored a pending change: a raise or a reset that waits for this gate to leave the resource.
    ChangePending(PendingChange),
    /// An operator sets the mark. No other reset may be pending. With several active gates, this gate must have joined.
    Reset { token: Token, format: TokenFormat },
    /// The lock service has reported that a holder is gone, so raise the mark above its token. `token` must compare as
    /// a raise. With several active gates, this gate must have joined.
    ShutOut {
        token: Token,
        format: TokenFormat,
        origin: O,
    },
    /// The response to [`super::ResourceEffect::Persist`].
    Durable(LedgerResponse<ChangeReply>),
}

/// What the ledger says about a join or a change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LedgerResponse<T> {
    /// The command may or may not have taken effect.
    Failed,
    /// The ledger of a single gate has done what it was asked.
    Done,
    /// A shared ledger returns its present state, because other gates change it too.
    Shared(T),
}

/// A shared ledger's response to a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeReply {
    pub(crate) join_result: JoinResult,
    /// The change was this gate's reset, and the mark was no longer the one that it was ordered for.
    pub(crate) has_dropped_reset: bool,
}

/// A shared ledger's response to a join.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinReply {
    pub(crate) join_result: JoinResult,
    /// When the ledger was asked. The join result is no older than this.
    pub(crate) asked_at: Moment,
    pub(crate) proposal: ProposalOutcome,
    /// The lock service has reported that the resource's lock has no holder.
    pub(crate) is_unheld: bool,
}

/// What a join has done with its proposed token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum ProposalOutcome {
    /// Nothing, or the join had no proposed token.
    Unused,
    /// The token has become the mark.
    Raised { before: Option<Token> },
    /// The token has become the pending change, because the raise has to wait.
    Pending,
}

impl ProposalOutcome {
    /// Derives the outcome from what the join's transaction has written. `before` is the mark that it has found.
    pub(crate) fn of(has_raised: bool, is_pending: bool, before: Option<Token>) -> ProposalOutcome {
        match (has_raised, is_pending) {
            (_, true) => ProposalOutcome::Pending,
            (true, false) => ProposalOutcome::Raised { before },
            (false, false) => ProposalOutcome::Unused,
        }
    }
}

/// What the rest of the gate knows about one resource. The machine calls a method only when it needs the result,
/// because some methods take a lock. A result must depend on no other time than `now`.
pub(crate) trait ResourceContext {
    /// Whether other gates are active too. Then the mark of an unjoined fence may be outdated.
    fn is_shared(&self) -> bool;

    /// The floor: the lowest valid token while the resource has no mark, because its mark may have been forgotten.
    fn floor(&self, format: TokenFormat) -> Option<Token>;

    /// The moment before which no change may go to the ledger, because writes that this fence doesn't count can still
    /// land. `token` is the token of the pending raise, if there is one.
    fn not_before(&self, token: Option<Token>, now: Moment) -> Moment;

    /// Whether a raise to this token has to wait because a reload has renamed the resource. `None` stands for any token.
    fn waits_for_rename(&self, token: Option<Token>) -> bool;

    /// Whether writes with a lower token are known to be unsettled under an old name of the resource.
    fn waits_for_old_writes(&self, token: Token) -> bool;

    /// Whether a session of this gate has lost a response, and can still write to the resource.
    fn has_lost_session(&self, now: Moment) -> bool;

    /// Whether the gate should leave right after the requests of a new holder.
    fn prefers_eager_release(&self, format: TokenFormat) -> bool;
}

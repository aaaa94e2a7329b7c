//! The output of a resource's state machine: commands for the ledger, wake-ups, timers, and notifications. The *ledger*
//! durably stores the resource's *mark*, its highest token. A *raise* changes the mark to a higher token.
//!
//! The machine is pure, so its caller, the *shell*, carries out these effects. A gate *joins* a resource by writing a
//! usage record to the ledger, and *leaves* by deleting it. The type parameter `O` is the *origin* of a token: what the
//! shell remembers about the request that brought it.

use std::time::Duration;

use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::Claim;
use crate::decide::membership::{JoinPurpose, MarkLevel, RequestedChange};

/// Something that the shell has to do. The commands of one transition go to the ledger in their order.
#[derive(Debug)]
pub(crate) enum ResourceEffect<O> {
    /// Ask the ledger to write a usage record. Answer with [`super::ResourceEvent::Joined`].
    Join(JoinRequest<O>),
    /// Ask the ledger to delete the usage record that a join has just written. Do so before the next event.
    Leave,
    /// Tell the other gates of a higher token that can't go to the ledger yet.
    Announce(MarkLevel),
    /// All older writes have ended, so ask the ledger to finish the change. `None` means that the change is another
    /// gate's. Answer with [`super::ResourceEvent::Durable`].
    Persist(Option<RequestedChange>),
    /// Wake and unregister all requests and sessions. A request that still waits registers again.
    WakeAll,
    /// Wake the requests that wait for their admission. They stay registered, so the machine keeps the outcome of the
    /// join for them.
    WakeWaiting,
    /// Send [`super::ResourceEvent::Advance`] at this moment.
    SetTimer(Moment),
    /// The operator's reset to this token is durable.
    ResetDone(Token),
    /// The operator's reset to this token will never happen, because another gate has changed the mark.
    ResetDropped(Token),
    /// The gate has joined, so plan when it leaves. With `is_eager_release`, it leaves once the holder's requests end.
    PlanRelease {
        is_eager_release: bool,
    },
    Notify(ResourceNotification<O>),
}

/// An event for the rest of the gate: the log, the metrics, the texts of refusals, and the *watch*, which follows the
/// locks in the lock services. The machine needs no response.
#[derive(Debug)]
pub(crate) enum ResourceNotification<O> {
    /// A token was refused at this fence.
    Refused,
    /// A request at this gate has brought a higher token. The watch has to follow the resource's lock from now on.
    RaiseBegun(O),
    /// A raise that began at this gate is durable.
    RaiseDone(FinishedRaise<O>),
    /// A join has raised the mark, so no drain was needed.
    RaisedByJoin {
        level: MarkLevel,
        before: Option<Token>,
        origin: O,
    },
    /// The highest token has arrived at another gate.
    RaisedElsewhere,
    /// A holder has presented the highest token, which had no known holder so far. `mark` is `None` if a pending raise
    /// will name the holder.
    Occupied { mark: Option<Token>, origin: O },
    /// A join has found that its token already is the mark, so the holder has come back. The gate should then wait
    /// longer before it leaves resources.
    HolderReturned,
    /// The fast path has opened after a change that took this long.
    Drained(Duration),
}

/// The details of [`ResourceNotification::RaiseDone`].
#[derive(Debug)]
pub(crate) struct FinishedRaise<O> {
    pub(crate) token: Token,
    pub(crate) before: Option<Token>,
    /// The highest token seen. It is higher than `token` if another raise follows.
    pub(crate) highest: Option<Token>,
    pub(crate) drained: Duration,
    pub(crate) origin: O,
}

/// One request to join a resource. The shell keeps it until the ledger answers.
#[derive(Clone, Hash, Debug)]
pub(crate) struct JoinRequest<O> {
    pub(crate) purpose: JoinPurpose,
    /// Whether the token is an operator's. Such a token can be compared with a mark of any format.
    pub(super) is_operator: bool,
    /// The origin of the proposed token, if `purpose` has one. The join may raise the mark to that token.
    pub(super) proposed_by: Option<O>,
}

impl<O> JoinRequest<O> {
    pub(crate) fn has_proposal(&self) -> bool {
        self.proposed_by.is_some()
    }

    pub(crate) fn proposed_by(&self) -> Option<&O> {
        self.proposed_by.as_ref()
    }

    /// The format of this mark, if the request's token can't be compared with it.
    pub(crate) fn conflict_with(&self, mark: Option<MarkLevel>) -> Option<TokenFormat> {
        let is_compared = matches!(self.purpose.claim, Claim::Token(_)) && !self.is_operator;
        let format = mark?.format;
        (is_compared && !format.same_kind(self.purpose.format)).then_some(format)
    }
}

//! The state machine of one resource at one gate. It connects the resource's *fence* (its state in memory) to the
//! *ledger*, which durably stores the resource's *mark* (its highest token). It decides when the gate *joins* the
//! resource (records in the ledger that it uses it), and when a *raise* to a higher token or an operator's reset goes to
//! the ledger. It also handles the ledger's responses and the changes of other gates.
//!
//! An event and one `now` go in, and a list of [`ResourceEffect`]s comes out. The machine has no lock, clock or waker.
//! Two callers, the *shells*, run it: `marks/keeper/` in the gate, and `tests/models/membership/keeper.rs` in the model.
//!
//! | file | has |
//! | --- | --- |
//! | `event.rs`, `effect.rs` | what goes in, and what comes out |
//! | `arrival.rs` | a request arrives at all its fences at once |
//! | `join.rs` | the gate joins the resource |
//! | `change.rs` | a raise or a reset goes to the ledger, and the response comes back |
//! | `cached_mark.rs` | refusals without a join |

#![deny(clippy::disallowed_methods, clippy::disallowed_macros)]

mod arrival;
mod cached_mark;
mod change;
mod effect;
mod event;
mod join;

pub(crate) use self::arrival::{ArrivalOutcome, ArrivalPart, ArrivingRequest, arrive};
pub(crate) use self::cached_mark::CachedMark;
pub(crate) use self::effect::{FinishedRaise, JoinRequest, ResourceEffect, ResourceNotification};
pub(crate) use self::event::{
    ChangeReply, JoinReply, LedgerResponse, ProposalOutcome, ResourceContext, ResourceEvent,
};
use crate::base::{Moment, Token, TokenFormat};
use crate::decide::fence::{FastPath, FenceCore};

/// The part of a resource's state that is not in its lock-free fast path, [`FastPath`].
///
/// `O` is the *origin* of a token: what the shell wants to remember of the request that brought it. The machine only
/// passes it on.
#[derive(Clone, Hash, Debug)]
pub(crate) struct ResourceMachine<O> {
    core: FenceCore,
    /// The token format. It comes from the first event that names one, or from an operator's reset.
    format: Option<TokenFormat>,
    join: JoinState,
    /// The mark that the last join has read, if that join wrote no usage record.
    cached_mark: Option<CachedMark>,
    /// The gate has joined a resource that has no mark. Without this flag, the table would drop the markless fence.
    is_joined_without_mark: bool,
    /// The origin of the highest token. `None` if it came to another gate.
    raised_by: Option<O>,
    /// The origin of the token that is on its way to the ledger. `None` if it came to another gate.
    persisting_origin: Option<O>,
    /// The pending reset, if an operator has ordered it at this gate.
    own_reset: Option<OwnReset>,
    /// When the pending change began.
    draining_since: Option<Moment>,
}

#[derive(Clone, Copy, Hash, Debug)]
struct OwnReset {
    /// The mark that the reset was ordered for.
    from: Option<Token>,
}

/// The latest attempt to join the resource.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum JoinState {
    Idle,
    Pending,
    Failed,
}

impl<O> ResourceMachine<O> {
    /// The machine of a fence at which nothing is under way.
    pub(crate) fn new(fast_path: &FastPath) -> Self {
        ResourceMachine {
            core: FenceCore::at_rest(fast_path),
            format: None,
            join: JoinState::Idle,
            cached_mark: None,
            is_joined_without_mark: false,
            raised_by: None,
            persisting_origin: None,
            own_reset: None,
            draining_since: None,
        }
    }

    /// The tokens, the pending change, and the writes with a lost response. Only a [`ResourceTransition`] changes them.
    pub(crate) fn core(&self) -> &FenceCore {
        &self.core
    }

    /// How the resource's tokens are written. They count as integers until an event names their format.
    pub(crate) fn format(&self) -> TokenFormat {
        self.format.unwrap_or(TokenFormat::Integer)
    }

    /// The origin of the highest token, if it came to this gate.
    pub(crate) fn raised_by(&self) -> Option<&O> {
        self.raised_by.as_ref()
    }

    pub(crate) fn is_joining(&self) -> bool {
        self.join == JoinState::Pending
    }

    pub(crate) fn has_join_failed(&self) -> bool {
        self.join == JoinState::Failed
    }

    /// Whether no change, join or write with a lost response is pending. Only then may the gate leave the resource.
    pub(crate) fn is_idle(&self) -> bool {
        self.core.is_at_rest() && !self.is_joining()
    }

    /// Whether [`ResourceMachine::new`] can replace this machine, once no request waits here.
    pub(crate) fn can_be_dropped(&self) -> bool {
        self.is_idle() && !self.is_joined_without_mark && self.cached_mark.is_none()
    }
}

/// One step of one machine. The shell holds the fence's lock for as long as this value lives.
pub(crate) struct ResourceTransition<'a, O, C> {
    machine: &'a mut ResourceMachine<O>,
    fast_path: &'a FastPath,
    context: C,
    effects: Vec<ResourceEffect<O>>,
}

impl<'a, O: Clone, C: ResourceContext> ResourceTransition<'a, O, C> {
    pub(crate) fn new(machine: &'a mut ResourceMachine<O>, fast_path: &'a FastPath, context: C) -> Self {
        ResourceTransition {
            machine,
            fast_path,
            context,
            effects: Vec::new(),
        }
    }

    /// Handles one event. A request goes to [`arrive`] instead, because it can need several resources.
    pub(crate) fn handle(mut self, event: ResourceEvent<O>, now: Moment) -> Vec<ResourceEffect<O>> {
        match event {
            ResourceEvent::Advance => self.advance(now),
            ResourceEvent::ResponseLost { until } => self.add_doubt(until, now),
            ResourceEvent::DoubtProven { until } => self.remove_doubt(until, now),
            ResourceEvent::FetchMark { format } => self.fetch_mark(format),
            ResourceEvent::Joined {
                request,
                response,
                may_raise,
            } => self.joined(request, response, may_raise, now),
            ResourceEvent::ChangePending(pending_change) => self.on_pending_change(pending_change, now),
            ResourceEvent::Reset { token, format } => self.reset(token, format, now),
            ResourceEvent::ShutOut {
                token,
                format,
                origin,
            } => self.shut_out(token, format, origin, now),
            ResourceEvent::Durable(response) => self.durable(response, now),
        }
        self.effects
    }

    fn is_unjoined(&self) -> bool {
        self.machine.core.is_unjoined(self.fast_path)
    }

    fn notify(&mut self, notification: ResourceNotification<O>) {
        self.effects.push(ResourceEffect::Notify(notification));
    }
}

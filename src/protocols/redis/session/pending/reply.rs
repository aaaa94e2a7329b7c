//! One pending reply: where it comes from, and what it changes.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use crate::decide::rules::redis::Change;
use crate::gate::upstream::QueuedRequest;
use crate::marks::keeper::{Cut, Flight, Lost, Recorded};
use crate::protocols::redis::command::SubscriptionKind;
use crate::protocols::redis::credentials::LoggedIn;
use crate::protocols::redis::session::resource::{Resource, Resources};
use crate::protocols::redis::{Gate, User};
use crate::wire::resp::addresses::{Awaited, Listing};

/// One reply that the client still has to get, or that the gate waits for.
#[derive(Debug)]
pub struct PendingReply<'a> {
    pub kind: ReplyKind,
    /// The flight of the command, and its place in the server's outbox.
    pub request: QueuedRequest<'a>,
    /// When the server's socket had taken the last byte of the request.
    pub sent: Option<Instant>,
    /// The command stands in a transaction: the reply must say that it is queued.
    pub in_transaction: bool,
    /// So many further commands share this entry: see `runs.rs`.
    pub followers: u32,
    /// The client wants no reply.
    pub muted: bool,
    /// The command writes without a fence, and `fencegate traffic` wants its time.
    pub is_timed: bool,
    /// The resources for which the command was compared, in the order of its flight's fences. A write that is held
    /// behind a `MULTI` has them before it has a flight.
    pub resources: Resources,
}

/// From whom a reply comes, and what it changes.
#[derive(Debug)]
pub enum ReplyKind {
    /// From the server, for the client. It settles its flight and changes nothing else.
    Plain,
    /// The same, to a command that lists servers.
    Listing(Listing),
    /// From the gate.
    Own(Vec<u8>),
    /// From the server, to a command of the gate. The client never sees it.
    Ignored,
    /// The same, to `CLIENT ID`.
    ClientId,
    /// The same, to a `PING` that finds out whether the client is authenticated.
    AuthProbe,
    /// The same, to the command that shows whether an unblocked one has ended: see `relay/blocking.rs`.
    UnblockProbe,
    /// The same, to the gate's `AUTH` after a `RESET`.
    Login,
    /// The same, to a question whose whole answer the gate keeps.
    Question,
    Multi,
    /// To a `MULTI` that the server is expected to accept: see `relay/transaction.rs`.
    AssumedMulti,
    Exec,
    Discard,
    Reset,
    Quit,
    /// After it the server reports all commands.
    Monitor,
    /// After it the server sends its writes, and no replies.
    Sync,
    /// To a command that gives the connection a name or a user.
    Naming(Box<Naming>),
    /// `left` confirmations of this kind, or an error.
    Subscriptions {
        kind: SubscriptionKind,
        left: u64,
    },
    /// An unknown number of confirmations, and then the reply to a `PING` that the gate has sent behind the
    /// command.
    ShardSubscriptions {
        confirmed: bool,
        failed: bool,
    },
    /// To a command that may wait for other clients. `unblocking`: since when the gate tries to end it.
    Blocking {
        unblocking: Option<Instant>,
    },
}

/// What a name or a user changes, once the server has accepted it.
#[derive(Debug)]
pub struct Naming {
    pub changes: Vec<Change>,
    /// It was `HELLO`, which also sets the protocol's version.
    pub hello: bool,
    /// The login, if the gate keeps it for proof.
    pub login: Option<Arc<User>>,
    /// The login, if the listener has `clients`.
    pub checked: Option<LoggedIn>,
}

impl ReplyKind {
    /// Whether the reply comes from the server.
    pub fn is_the_servers(&self) -> bool {
        !matches!(self, ReplyKind::Own(_))
    }

    pub fn is_blocking(&self) -> bool {
        matches!(self, Self::Blocking { .. })
    }

    /// Whether the reply consists of confirmations of subscriptions.
    pub fn is_subscription(&self) -> bool {
        matches!(self, Self::Subscriptions { .. } | Self::ShardSubscriptions { .. })
    }

    /// Where the reply may have the addresses of servers.
    pub(crate) fn awaited(&self) -> Awaited {
        match self {
            Self::Listing(listing) => Awaited::Listing(*listing),
            Self::Multi | Self::AssumedMulti => Awaited::Multi,
            Self::Exec => Awaited::Exec,
            _ => Awaited::Other,
        }
    }

    /// Whether the next command has to wait for this reply, because the reply decides what the command means.
    pub fn is_barrier(&self) -> bool {
        !matches!(
            self,
            Self::Plain
                | Self::Listing(_)
                | Self::Own(_)
                | Self::Ignored
                | Self::ClientId
                | Self::AssumedMulti
                | Self::Exec
        )
    }
}

impl<'a> PendingReply<'a> {
    #[inline(always)]
    pub(super) fn new(kind: ReplyKind, flight: Flight<'a>, place: Range<u64>) -> Self {
        PendingReply {
            kind,
            request: QueuedRequest {
                flight,
                begins: place.start,
                ends: place.end,
            },
            sent: None,
            in_transaction: false,
            followers: 0,
            muted: false,
            is_timed: false,
            resources: Resources::new(),
        }
    }

    /// Whether the client gets the server's reply.
    pub fn is_for_client(&self, is_error: bool) -> bool {
        let hidden = match self.kind {
            ReplyKind::Ignored
            | ReplyKind::ClientId
            | ReplyKind::AuthProbe
            | ReplyKind::UnblockProbe
            | ReplyKind::Login
            | ReplyKind::Question => true,
            ReplyKind::ShardSubscriptions { confirmed, failed } => confirmed || failed || !is_error,
            // The gate tells the client why its command was ended.
            ReplyKind::Blocking { unblocking } => unblocking.is_some() && is_error,
            _ => false,
        };
        !hidden && !self.muted
    }

    pub fn is_fenced_write(&self) -> bool {
        self.request.flight.is_fenced_write()
    }

    /// A write that was sent is in doubt from now on. With a `session`, proof can end the doubt.
    pub(crate) fn lose(self, gate: &Gate, reason: &'static str, session: Option<&mut Recorded>) {
        let resources = &self.resources;
        let lost = Lost {
            reason,
            listener: &gate.listener.name,
            rule: resources.first().map(|first| gate.rule_name(first.rule())),
            resource: &|index| {
                let ask = resources.get(index)?.ask();
                Some((ask.name, ask.format))
            },
        };
        let flight = self.request.flight.settles_after(gate.settle_after());
        match session.filter(|_| gate.is_still(|settings| settings.keys.upstream.proof)) {
            Some(session) => flight.lose_in(session, &lost),
            None => flight.lose_known(&lost),
        }
    }

    /// Whether the same command may be admitted again after this cut.
    pub fn may_pass_after(&self, cut: Cut) -> bool {
        match cut {
            Cut::Fenced { index } => self.resources.get(index).is_some_and(Resource::needs_no_token),
            // A token would raise the mark that an operator has just lowered.
            Cut::Reset => !self.resources.iter().any(Resource::has_token),
            Cut::Stale { .. } | Cut::NotOwner => false,
        }
    }

    /// Whether its request is a fenced write that may not be sent any more.
    pub fn is_stale(&self) -> bool {
        self.is_fenced_write() && !self.request.flight.is_current()
    }
}

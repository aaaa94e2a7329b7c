//! One entry in a Redis session's queue of pending replies. It says where the reply comes from (the server or the gate),
//! whether the client gets it, and what it changes in the connection's state. It also holds the command's flight (its
//! permit to be sent). A new lock holder waits for that flight until the reply has arrived.

use std::ops::{BitOrAssign, Range};
use std::sync::Arc;
use std::time::Instant;

use crate::decide::rules::redis::{ConnectionTokens, TokenChange};
use crate::decide::rules::verdict::RequestClaims;
use crate::marks::keeper::FlightCut;
use crate::protocols::redis::RedisUser;
use crate::protocols::redis::command::SubscriptionKind;
use crate::protocols::redis::credentials::CheckedRedisLogin;
use crate::protocols::redis::session::machine::blocked::BlockingCommand;
use crate::protocols::redis::session::machine::flight::MachineFlight;
use crate::protocols::redis::session::machine::resource::{CommandResource, CommandResources};
use crate::wire::resp::ReplySummary;
use crate::wire::resp::addresses::{AddressListing, AwaitedReply};

/// One reply that the client still has to get, or that the gate waits for.
#[derive(Debug)]
pub(crate) struct PendingReply<F> {
    pub(crate) kind: ReplyKind,
    pub(crate) flight: F,
    /// The request's offsets in the stream to the server. Its end may be [`STILL_COMING`].
    pub(crate) range: Range<u64>,
    /// When the server's socket had taken the last byte of the request.
    pub(crate) sent: Option<Instant>,
    /// The command stands in a transaction: the reply must say that it is queued.
    pub(crate) in_transaction: bool,
    /// The number of further commands that share this entry: see `runs.rs`.
    pub(crate) followers: u32,
    /// The client wants no reply.
    pub(crate) muted: bool,
    /// The command writes without a fence, and its duration is measured for `fencegate traffic`.
    pub(crate) is_timed: bool,
    pub(crate) exposure: ReloadExposure,
    /// The resources for which the command's tokens were compared, in the order of its flight's fences. A write that is
    /// held back behind a `MULTI` gets its resources first, and its flight later.
    pub(crate) resources: CommandResources,
}

/// The end of a request of which only a part has come from the client.
pub(crate) const STILL_COMING: u64 = u64::MAX;

/// The reply to a command in a transaction.
pub(crate) const QUEUED: &[u8] = b"+QUEUED\r\n";

/// What makes a write vulnerable to a reload: new rules could stop it, although the present ones let it pass.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReloadExposure {
    /// The gate compares no token for one of its keys.
    pub(crate) lacks_token: bool,
    /// Its token names a lock.
    pub(crate) names_lock: bool,
}

/// From whom a reply comes, and what it changes.
#[derive(Debug)]
pub(crate) enum ReplyKind {
    /// From the server, for the client. It settles its flight and changes nothing else.
    Plain,
    /// The server's reply to a command that lists servers. Their addresses are rewritten for the client.
    Listing(AddressListing),
    /// From the gate.
    Own(Vec<u8>),
    /// From the server, to a command of the gate. The client never sees it.
    Ignored,
    /// The reply to the gate's own `CLIENT ID`.
    ClientId,
    /// The reply to the gate's own `PING`, which finds out whether the client is authenticated.
    AuthProbe,
    /// The reply to the gate's probe that shows whether an unblocked command has ended: see `blocking.rs`.
    UnblockProbe,
    /// The reply to the gate's own `AUTH` after a `RESET`.
    Login,
    /// The reply to a query of the gate. The gate keeps the whole reply.
    OwnQuery,
    Multi,
    /// The reply to a `MULTI` that the server is expected to accept: see `transaction.rs`.
    AssumedMulti,
    Exec,
    Discard,
    Reset,
    Quit,
    /// After it the server reports all commands.
    Monitor,
    /// After it the server sends its writes, and no replies.
    Sync,
    /// The reply to a command that gives the connection a name or a user.
    Naming(Box<IdentityChange>),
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
    /// The reply to a command that may wait for other clients.
    Blocking(Box<BlockingCommand>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IdentityCommand {
    SetName,
    Auth,
    /// It also sets the protocol's version.
    Hello,
}

/// What a name or a user changes, once the server has accepted it.
#[derive(Debug)]
pub(crate) struct IdentityChange {
    pub(crate) changes: Vec<TokenChange>,
    pub(crate) by: IdentityCommand,
    /// The login, if the gate keeps it so that it can kill old sessions as this user.
    pub(crate) login: Option<Arc<RedisUser>>,
    /// The login, if the listener has `clients`.
    pub(crate) checked: Option<CheckedRedisLogin>,
}

impl ReplyKind {
    /// Whether the reply comes from the server.
    pub(crate) fn is_from_server(&self) -> bool {
        !matches!(self, ReplyKind::Own(_))
    }

    pub(crate) fn is_blocking(&self) -> bool {
        matches!(self, Self::Blocking(_))
    }

    pub(crate) fn blocked(&self) -> Option<&BlockingCommand> {
        match self {
            Self::Blocking(blocked) => Some(blocked),
            _ => None,
        }
    }

    /// Whether the reply consists of confirmations of subscriptions.
    pub(crate) fn is_subscription(&self) -> bool {
        matches!(self, Self::Subscriptions { .. } | Self::ShardSubscriptions { .. })
    }

    /// Where the reply may have the addresses of servers.
    pub(crate) fn awaited(&self) -> AwaitedReply {
        match self {
            Self::Listing(listing) => AwaitedReply::Listing(*listing),
            Self::Multi | Self::AssumedMulti => AwaitedReply::Multi,
            Self::Exec => AwaitedReply::Exec,
            _ => AwaitedReply::Other,
        }
    }

    /// Whether the next command has to wait for this reply, because the reply decides what the command means.
    pub(crate) fn is_barrier(&self) -> bool {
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

impl ReloadExposure {
    pub(crate) fn of(claims: &RequestClaims, write: bool, identity: &ConnectionTokens) -> ReloadExposure {
        ReloadExposure {
            lacks_token: write && claims.writes_without_token(),
            names_lock: write && identity.names_a_lock(),
        }
    }

    pub(crate) fn is_any(self) -> bool {
        self.lacks_token || self.names_lock
    }
}

impl BitOrAssign for ReloadExposure {
    fn bitor_assign(&mut self, other: ReloadExposure) {
        self.lacks_token |= other.lacks_token;
        self.names_lock |= other.names_lock;
    }
}

impl<F> PendingReply<F> {
    #[inline(always)]
    pub(super) fn new(kind: ReplyKind, flight: F, range: Range<u64>) -> Self {
        PendingReply {
            kind,
            flight,
            range,
            sent: None,
            in_transaction: false,
            followers: 0,
            muted: false,
            is_timed: false,
            exposure: ReloadExposure::default(),
            resources: CommandResources::new(),
        }
    }

    /// Whether the client gets the server's reply.
    pub(crate) fn is_for_client(&self, is_error: bool) -> bool {
        let hidden = match self.kind {
            ReplyKind::Ignored
            | ReplyKind::ClientId
            | ReplyKind::AuthProbe
            | ReplyKind::UnblockProbe
            | ReplyKind::Login
            | ReplyKind::OwnQuery => true,
            ReplyKind::ShardSubscriptions { confirmed, failed } => confirmed || failed || !is_error,
            // The gate tells the client why its command was ended.
            ReplyKind::Blocking(ref blocked) => blocked.unblocking_since().is_some() && is_error,
            _ => false,
        };
        !hidden && !self.muted
    }
}

impl<F: MachineFlight> PendingReply<F> {
    #[inline]
    pub(crate) fn is_fenced_write(&self) -> bool {
        self.flight.is_fenced_write()
    }

    /// Whether a fenced write may still take effect after this reply: the server has aborted it, but a module may go on.
    #[inline]
    pub(crate) fn may_still_run(&self, frame: &ReplySummary) -> bool {
        let is_of_module = self.kind.blocked().is_none_or(|blocked| blocked.is_of_module);
        frame.has_unblock_error() && self.is_fenced_write() && is_of_module
    }

    /// Whether the same command may be admitted again. `cut` is the reason why its flight was cancelled.
    pub(crate) fn may_pass_after(&self, cut: FlightCut) -> bool {
        match cut {
            FlightCut::Fenced { index } => self
                .resources
                .get(index)
                .is_some_and(CommandResource::needs_no_token),
            // An operator has just lowered the resource's highest token, and a token would raise it again.
            FlightCut::Reset => !self.resources.iter().any(CommandResource::has_token),
            FlightCut::Stale { .. } | FlightCut::NotOwner => false,
        }
    }

    /// Whether its request is a fenced write that may not be sent any more.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_fenced_write() && !self.flight.is_current()
    }
}

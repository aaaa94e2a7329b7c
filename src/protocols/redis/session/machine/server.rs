//! What a Redis session's state machine knows about its connection to the server: whether it is open and authenticated,
//! its client id, and whether it is in a special mode such as a subscription. Most of this follows from the server's
//! replies. The shell, which does the I/O, sets the rest.

use std::sync::Arc;
use std::time::Instant;

use super::command::ServerPurpose;
use super::subscriptions::SubscriptionCounts;
use crate::decide::rules::redis::CommandTable;
use crate::protocols::redis::RedisUser;
use crate::protocols::redis::command::SubscriptionKind;

#[derive(Debug, Default)]
pub(crate) struct ServerConnState {
    // The shell sets these.
    pub(crate) conn_kind: ServerConnKind,
    /// The server's command table. It was read after this connection was opened.
    pub(crate) table: Option<Arc<CommandTable>>,
    pub(crate) record: RecordStage,
    /// The end of this connection at the server would prove that none of its writes can take effect later.
    pub(crate) is_provable: bool,
    /// The gate's own user may end this connection at the server.
    pub(crate) is_killable: bool,

    pub(crate) auth: ServerAuthState,
    /// The client's login, if the gate keeps it so that it can kill old sessions as this user.
    pub(crate) login: Option<Arc<RedisUser>>,
    pub(crate) client_id: ClientIdState,
    pub(super) mode: ServerConnMode,
    /// The client has chosen version 3 of the protocol.
    pub(super) is_resp3: bool,
    /// The server has accepted the last `MULTI` that was sent under the connection's current login.
    pub(super) accepts_multi: bool,
    /// The offset of the last `ASKING` in the stream to the server.
    pub(super) asking_at: Option<u64>,

    /// When `response_timeout` began: at the last bytes of a reply, or at a request to a server that had nothing to do.
    pub(super) response_timer_start: Option<Instant>,
    /// When the gate last went on reading replies, after it had waited for the client.
    pub(super) resumed_at: Option<Instant>,
    /// Until this time, a write may still take effect although it has its reply, because a module may go on with it.
    pub(crate) runs_until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ServerConnKind {
    #[default]
    Closed,
    /// The connection has no slot among `max_connections`, so no write may run on it.
    Spare,
    Open,
}

/// Progress of the connection's durable record, with which a gate can kill the connection after a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum RecordStage {
    /// There has been no chance to ask the server for the connection's id.
    #[default]
    NotAsked,
    /// The server could not tell the id yet.
    Postponed,
    Asking,
    /// The gate has no more queries for the server, but the record is not stored yet.
    Answered,
    /// Fenced writes may be sent.
    Done,
}

/// Whether the server lets the client in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ServerAuthState {
    #[default]
    Unknown,
    Required,
    /// The client has authenticated, or doesn't have to.
    Accepted,
}

/// The connection's `CLIENT ID` at the server, with which a blocking command can be ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ClientIdState {
    #[default]
    NotAsked,
    /// The reply has not come, or has no number.
    Unknown,
    Known(i64),
}

/// What the server sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ServerConnMode {
    /// Replies.
    #[default]
    Commands,
    /// Replies and messages. There is at least one subscription.
    Subscribed(SubscriptionCounts),
    /// Replies, and reports about the commands of all clients.
    Monitor,
    /// The replication stream, and no replies. All bytes are passed on unchanged.
    Replica,
}

impl ServerConnState {
    /// Whether a command with this purpose can go on without help from the shell. The id of a lock holder's connection
    /// is queried before the first command. Later, the reply could be stuck behind replies that the client hasn't read.
    #[inline]
    pub(super) fn is_ready_for(&self, purpose: ServerPurpose, is_holder: bool) -> bool {
        let is_asked = matches!(self.record, RecordStage::Answered | RecordStage::Done);
        self.conn_kind != ServerConnKind::Closed
            && match purpose {
                ServerPurpose::Login => true,
                ServerPurpose::Multi | ServerPurpose::Prefix => is_asked,
                ServerPurpose::Other => !is_holder || self.record != RecordStage::NotAsked,
            }
    }

    /// Whether bytes may come that are no replies.
    pub(crate) fn may_send_pushes(&self) -> bool {
        self.mode != ServerConnMode::Commands
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.mode == ServerConnMode::Monitor
    }

    /// Whether the server only takes commands about subscriptions, as from a subscriber of RESP2.
    pub(crate) fn only_subscribes(&self) -> bool {
        matches!(self.mode, ServerConnMode::Subscribed(_)) && !self.is_resp3
    }

    pub(super) fn subscriptions(&self) -> SubscriptionCounts {
        match self.mode {
            ServerConnMode::Subscribed(subscriptions) => subscriptions,
            ServerConnMode::Commands | ServerConnMode::Monitor | ServerConnMode::Replica => {
                SubscriptionCounts::default()
            }
        }
    }

    /// `count` is the number in the confirmation.
    pub(super) fn record_confirmation(&mut self, kind: SubscriptionKind, count: i64) {
        let mut subscriptions = self.subscriptions();
        subscriptions.record(kind, count);
        self.auth = ServerAuthState::Accepted;
        self.mode = match subscriptions.is_any() {
            true => ServerConnMode::Subscribed(subscriptions),
            false => ServerConnMode::Commands,
        };
    }

    /// `RESET`.
    pub(super) fn reset(&mut self) {
        self.auth = ServerAuthState::Unknown;
        self.login = None;
        self.mode = ServerConnMode::Commands;
        self.is_resp3 = false;
        self.accepts_multi = false;
        self.asking_at = None;
    }
}

//! What is known of the connection at the server. Its replies tell most of it, and the shell adds the rest.

use std::sync::Arc;
use std::time::Instant;

use super::command::Purpose;
use super::subscriptions::Subscriptions;
use crate::decide::rules::redis::Table;
use crate::protocols::redis::User;
use crate::protocols::redis::command::SubscriptionKind;

#[derive(Debug, Default)]
pub(crate) struct Server {
    // The shell sets these.
    pub link: Link,
    /// The server's command table. It was read after this connection was opened.
    pub table: Option<Arc<Table>>,
    pub record: RecordStage,
    /// The end of this connection at the server would prove that its writes have settled.
    pub is_provable: bool,
    /// The gate's own user may end this connection at the server.
    pub is_killable: bool,

    pub auth: Auth,
    /// The client's login, if the gate keeps it for proof.
    pub login: Option<Arc<User>>,
    pub client_id: ClientId,
    pub(super) mode: Mode,
    /// The client has chosen version 3 of the protocol.
    pub(super) is_resp3: bool,
    /// The server has accepted the last `MULTI` of the present user.
    pub(super) takes_multi: bool,
    /// Where the last `ASKING` stands among all bytes for the server.
    pub(super) asking_at: Option<u64>,

    /// When bytes of a reply came last, or a request was sent to a server that had nothing to do.
    pub(super) heard_at: Option<Instant>,
    /// When the gate last went on reading replies, after it had waited for the client.
    pub(super) resumed_at: Option<Instant>,
    /// Until then, a write that has its reply may still take effect.
    pub runs_until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Link {
    #[default]
    Closed,
    /// The connection has no place among `max_connections`, so no write may run on it.
    Spare,
    Open,
}

/// How far the shell has come with the connection's record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum RecordStage {
    /// There has been no chance to ask who the connection is.
    #[default]
    NotAsked,
    /// The server could not tell it yet.
    Postponed,
    Asking,
    /// Nothing more is to be asked.
    Answered,
    /// Fenced writes may be sent.
    Done,
}

/// Whether the server lets the client in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Auth {
    #[default]
    Unknown,
    Required,
    /// The client has authenticated, or doesn't have to.
    Accepted,
}

/// The connection's number at the server, with which a blocking command can be ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ClientId {
    #[default]
    NotAsked,
    /// The answer has not come, or has no number.
    Unknown,
    Known(i64),
}

/// What the server sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Mode {
    /// Replies.
    #[default]
    Commands,
    /// Replies and messages. There is at least one subscription.
    Subscribed(Subscriptions),
    /// Replies, and reports about the commands of all clients.
    Monitor,
    /// Its writes, and no replies. All bytes are passed on unchanged.
    Replica,
}

impl Server {
    /// Whether such a command needs nothing of the shell. A holder is asked who it is before its first command: later the
    /// answer could be stuck behind replies that the client doesn't read yet.
    #[inline]
    pub(super) fn is_ready_for(&self, purpose: Purpose, is_holder: bool) -> bool {
        let is_asked = matches!(self.record, RecordStage::Answered | RecordStage::Done);
        self.link != Link::Closed
            && match purpose {
                Purpose::Login => true,
                Purpose::Multi | Purpose::Prefix => is_asked,
                Purpose::Other => !is_holder || self.record != RecordStage::NotAsked,
            }
    }

    /// Whether bytes may come that are no replies.
    pub fn sends_unasked(&self) -> bool {
        self.mode != Mode::Commands
    }

    pub fn is_monitor(&self) -> bool {
        self.mode == Mode::Monitor
    }

    /// Whether the server only takes commands about subscriptions, as from a subscriber of RESP2.
    pub fn only_subscribes(&self) -> bool {
        matches!(self.mode, Mode::Subscribed(_)) && !self.is_resp3
    }

    pub(super) fn subscriptions(&self) -> Subscriptions {
        match self.mode {
            Mode::Subscribed(subscriptions) => subscriptions,
            Mode::Commands | Mode::Monitor | Mode::Replica => Subscriptions::default(),
        }
    }

    /// `count` is the number in the confirmation.
    pub(super) fn note_confirmation(&mut self, kind: SubscriptionKind, count: i64) {
        let mut subscriptions = self.subscriptions();
        subscriptions.note(kind, count);
        self.auth = Auth::Accepted;
        self.mode = match subscriptions.is_any() {
            true => Mode::Subscribed(subscriptions),
            false => Mode::Commands,
        };
    }

    /// `RESET`.
    pub(super) fn reset(&mut self) {
        self.auth = Auth::Unknown;
        self.login = None;
        self.mode = Mode::Commands;
        self.is_resp3 = false;
        self.takes_multi = false;
        self.asking_at = None;
    }
}

//! The *raiser* of a mark, which is a resource's highest token: who has brought that token, at which gate, and when. It
//! can be a client, an operator, or the gate's watch of a lock service. In etcd the raiser is stored with the mark. It
//! is only shown to people, and no decision depends on it.

use std::sync::Arc;

use super::{CommitCallback, LedgerError, MarkChange};
use crate::base::{Token, TokenFormat};
use crate::observe::events::LastRaise;
use crate::observe::statement::ClientStatement;

/// The origin of one token. It says nothing about any other token of its resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RaiseRecord {
    pub(crate) token: Token,
    pub(crate) format: TokenFormat,
    pub(crate) raise: LastRaise,
    /// The name of the gate that received the token. `None` for a gate that doesn't share its marks.
    pub(crate) gate: Option<Arc<str>>,
    /// What the client has said about itself.
    pub(crate) statement: Option<Arc<ClientStatement>>,
}

/// The record of a raise, if its origin is known.
pub(crate) type RaisedBy = Option<Arc<RaiseRecord>>;

/// The number of resources whose latest raise a gate always has in memory.
pub(crate) const LATEST_RAISES: usize = 50_000;

/// A ledger that stores a [`RaiseRecord`] with each mark.
pub(crate) trait RaiseRecorder: Send + Sync {
    /// This gate's display name.
    fn gate(&self) -> Arc<str>;

    /// [`super::Ledger::submit`], with the origin of the change's token.
    fn submit_by(&self, change: MarkChange, raised_by: RaisedBy, done: CommitCallback);

    /// Reads the origin of a resource's durable mark. The call blocks the thread.
    fn read(&self, name: &str) -> Result<RaisedBy, LedgerError>;

    /// The records of the [`LATEST_RAISES`] newest marks that were loaded, the oldest first. Only the first call gets them.
    fn take_loaded(&self) -> Vec<(String, Arc<RaiseRecord>)>;
}

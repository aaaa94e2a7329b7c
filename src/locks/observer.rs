//! The read-only interface to a lock service, which never acquires a lock. A gate uses it for two of its settings: to
//! confirm that a token belongs to the present holder (`confirm`), and to learn when a lock changes hands (`watch`).

use std::time::Duration;

use super::{BoxFuture, LockError, LockToken};
use crate::base::Token;

/// A read-only client for many locks of one service. Only one call is under way at a time, and a call may be dropped.
pub trait LockObserver {
    /// Reads the states of these locks, in the same order. No result is older than the call.
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>>;

    /// How many locks one call of [`LockObserver::read`] may name.
    fn batch_max(&self) -> usize;

    /// Declares, before the first call, that only this lock matters. The lock may have a key outside of the `prefix`
    /// that later calls give. Only a service with such keys needs to know that.
    fn limit_to(&mut self, _lock: &str) {}

    /// Waits for changes of the locks whose names begin with `prefix`, for a few seconds at most. It may send further
    /// requests about the locks for which `matters` is true.
    fn changes<'a>(
        &'a mut self,
        _prefix: &'a str,
        _matters: &'a dyn Fn(&str) -> bool,
    ) -> BoxFuture<'a, LockChanges> {
        Box::pin(async { Ok(LockChanges::Unknown) })
    }

    /// Whether a change to [`LockState::Held`] carries only a lower bound. The holder then has that token or a higher
    /// one, and every earlier holder had a lower one.
    fn reports_lower_bounds(&self) -> bool {
        false
    }

    /// An upper bound for all of the gate's marks (each resource's highest token), if the service has one counter for
    /// all locks. No correct mark is above this token, and no later holder gets a lower token.
    fn ceiling<'a>(&'a mut self, _prefix: &'a str) -> BoxFuture<'a, Option<Token>> {
        Box::pin(async { Ok(None) })
    }

    /// An upper bound like [`LockObserver::ceiling`] for each of these locks, or `None` for a lock whose bound is
    /// unknown. The outer `None` means that the service never knows such bounds.
    fn ceilings<'a>(&'a mut self, _locks: &'a [String]) -> Option<BoxFuture<'a, Vec<Option<Token>>>> {
        None
    }

    /// Checks for each token whether it belongs to the present holder. The list is empty if the response proves
    /// nothing. `None` if [`LockObserver::read`] is enough to check tokens at this service.
    fn judge<'a>(&'a mut self, _lock: &'a str, _tokens: &'a [Token]) -> Option<BoxFuture<'a, Vec<bool>>> {
        None
    }
}

/// What a service says about a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockState {
    /// The lock is held with this token.
    Held(LockToken),
    /// No holder with a token has the lock. The value is the last token, if the service remembers it.
    Free(Option<LockToken>),
    /// The response proves neither that the lock is held nor that it is free.
    Unclear,
}

impl LockState {
    /// The state of a lock whose service remembers the `last` token that it has issued.
    pub(super) fn of(last: Option<LockToken>, is_held: bool) -> LockState {
        last.filter(|_| is_held)
            .map_or(LockState::Free(last), LockState::Held)
    }
}

/// What has happened since the last call of [`LockObserver::changes`].
#[derive(Debug)]
pub enum LockChanges {
    /// These locks had these states, in this order.
    Some(Vec<(String, LockState)>),
    /// A full list of the present states. Every lock that is not in it is free.
    All(Vec<(String, LockState)>),
    /// The service can't report changes. The caller has to read the locks.
    Unknown,
}

/// The error for a read at a replica. A replica doesn't know its primary's locks, and would report them as free.
pub(super) fn replica_error() -> LockError {
    LockError::Unavailable("this server is a replica; the gate has to ask the primary".into())
}

/// After this time without a change, an observer checks that its service still answers.
pub(super) const QUIET_MAX: Duration = Duration::from_secs(2);

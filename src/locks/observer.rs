//! Looks at many locks of one service, without taking any. The gate asks it who holds a lock, and follows
//! the changes.

use std::time::Duration;

use super::{BoxFuture, LockError, LockToken};
use crate::base::Token;

/// A client that only reads. Only one call is under way at a time, and a call may be dropped.
pub trait LockObserver {
    /// The state of each of these locks, in their order. No answer is older than the question.
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>>;

    /// How many locks one call of [`LockObserver::read`] may name.
    fn batch_max(&self) -> usize;

    /// Says before the first call that only this lock matters. It may have a key outside of the calls' `prefix`.
    #[doc(hidden)]
    fn limit_to(&mut self, _lock: &str) {}

    /// Waits for changes of the locks whose names begin with `prefix`, for a few seconds at most.
    fn changes<'a>(&'a mut self, _prefix: &'a str) -> BoxFuture<'a, LockChanges> {
        Box::pin(async { Ok(LockChanges::Unknown) })
    }

    /// Like [`LockObserver::changes`]. It may ask the service for more about the locks for which `matters` is true.
    fn changes_of<'a>(
        &'a mut self,
        prefix: &'a str,
        _matters: &'a dyn Fn(&str) -> bool,
    ) -> BoxFuture<'a, LockChanges> {
        self.changes(prefix)
    }

    /// Whether a change to [`LockState::Held`] has only a lower bound: the holder has that number or a higher one,
    /// and every earlier holder had a lower one.
    fn tells_floors(&self) -> bool {
        false
    }

    /// For a service with one counter for all locks: no right mark is above this token, and no later take gets a
    /// lower one.
    fn ceiling<'a>(&'a mut self, _prefix: &'a str) -> BoxFuture<'a, Option<Token>> {
        Box::pin(async { Ok(None) })
    }

    /// The same for each of these locks, as far as the service can tell. `None` if it never can.
    fn ceilings<'a>(&'a mut self, _locks: &'a [String]) -> Option<BoxFuture<'a, Vec<Option<Token>>>> {
        None
    }

    /// Whether each token is the present holder's. `None` if [`LockObserver::read`] tells that. The list is empty if
    /// the answer proves nothing.
    fn judge<'a>(&'a mut self, _lock: &'a str, _tokens: &'a [Token]) -> Option<BoxFuture<'a, Vec<bool>>> {
        None
    }
}

/// What a service says about a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockState {
    /// The holder of this number has it.
    Held(LockToken),
    /// No holder with a number has it. If the service remembers the last number, it is here.
    Free(Option<LockToken>),
    /// The answer proves neither.
    Unclear,
}

impl LockState {
    /// For a service that remembers the last number.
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
    /// These are all locks now. Every other lock is free.
    All(Vec<(String, LockState)>),
    /// The service can't tell. The caller has to read the locks.
    Unknown,
}

/// A replica doesn't know the locks of its primary, and would call them free.
pub(super) fn replica_error() -> LockError {
    LockError::Away("this server is a replica; the gate has to ask the primary".into())
}

/// After this time without a change, an observer checks that its service still answers.
pub(super) const QUIET_MAX: Duration = Duration::from_secs(2);

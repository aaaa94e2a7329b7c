//! Who has last raised a resource, and whether that client has only read it since. This explains the refusals
//! of older holders. No decision depends on it.

use std::sync::Arc;

use super::Keeper;
use crate::base::clock::wall_ms;
use crate::decide::fence::Key;
use crate::observe::events::{Actor, LastRaise};
use crate::observe::statement::{Raiser, Remarks, Statement};

/// The number of resources whose latest raise is remembered.
pub(super) const LAST_RAISES_MAX: usize = 100_000;

/// What a request does with one of its resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Write,
    /// A read that names the lock which guards the resource. So it comes from the resource's holder.
    OwnRead,
    /// A read whose token may come from any lock.
    Read,
}

impl Access {
    #[inline]
    pub(crate) fn of(write: bool, is_own_read: bool) -> Access {
        match (write, is_own_read) {
            (true, _) => Access::Write,
            (false, true) => Access::OwnRead,
            (false, false) => Access::Read,
        }
    }
}

/// Where a token came from.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub by: Actor,
    pub raiser: Raiser,
}

impl From<Actor> for Source {
    fn from(by: Actor) -> Source {
        Source {
            by,
            raiser: Raiser::default(),
        }
    }
}

impl Keeper {
    pub(super) fn remember_raise(&self, key: Key, Source { by, raiser }: Source) {
        let raise = LastRaise { by, at_ms: wall_ms() };
        self.last_raises.lock().put(key, (raise, raiser));
    }

    /// The latest raise of a resource, if it is remembered.
    #[must_use]
    pub fn last_raise(&self, resource: &str) -> Option<LastRaise> {
        let (raise, _) = self.last_raises.lock().get(self.table.key(resource))?;
        Some(raise)
    }

    /// The latest raise of a resource, and the remarks on a request whose token is stale there. `client` is
    /// that request's statement, and `write` says whether it would have changed the resource.
    pub(crate) fn explain_stale(
        &self,
        resource: &str,
        client: Option<Arc<Statement>>,
        write: bool,
    ) -> (Option<LastRaise>, Remarks) {
        let key = self.table.key(resource);
        let (raise, raiser) = self.last_raises.lock().get(key).unzip();
        let raiser = raiser.unwrap_or_default();
        let mut remarks = Remarks {
            client,
            raiser: raiser.statement.upgrade(),
            by_read: false,
        };
        // A successor often reads first. It names the same lock as the refused client, or it writes soon.
        let own_lock = remarks.client_says_lock();
        let is_successor = own_lock.is_some() && own_lock == remarks.raiser_says_lock();
        let is_only_read = || self.table.get(key).is_some_and(|fence| fence.is_only_read());
        remarks.by_read = write && raiser.read && !is_successor && is_only_read();
        (raise, remarks)
    }
}

//! How the active gates agree on what was last seen of a lost session.
//!
//! Any gate can look with a holder's login, also the session's own gate. The session's key has the latest sighting.
//! Each gate writes there when its own look has changed something, and takes what the others write for a look of its
//! own. So a session that is seen alive holds raises at every gate, and a later look at any gate can end that.

use serde::{Deserialize, Serialize};

/// What a gate has last seen of a lost session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Sighting {
    Gone,
    Alive,
    /// In the key, it says that the session was alive before.
    OutOfSight,
}

/// What one gate's case of the session has.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) latest: Option<Sighting>,
    /// How often the session has come into sight. A later look may have lost it again before anybody was told.
    pub(crate) times_alive: u64,
}

/// What the session's key has, as far as this gate has heard.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Stored {
    pub(crate) sighting: Option<Sighting>,
    pub(crate) revision: i64,
}

/// What makes the case and the key agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Update {
    /// Give this to the case.
    Take(Sighting),
    /// Write this into the key, unless that has changed.
    Write(Sighting),
}

/// When one gate's case and the key have last agreed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Agreement {
    revision: i64,
    times_alive: u64,
}

impl Agreement {
    /// What to do next. When that is done, or if there is nothing to do, call [`Agreement::note`].
    pub(crate) fn next(&self, seen: Seen, stored: Stored) -> Option<Update> {
        let is_alive_here = seen.times_alive > self.times_alive
            || seen.latest == Some(Sighting::Alive) && !self.has_to_take(stored);
        match (seen.latest, stored.sighting) {
            _ if stored.revision < self.revision => None,
            (Some(Sighting::Gone), Some(Sighting::Gone)) => None,
            (_, Some(Sighting::Gone)) => Some(Update::Take(Sighting::Gone)),
            (Some(Sighting::Gone), _) => Some(Update::Write(Sighting::Gone)),
            (_, None | Some(Sighting::OutOfSight)) if is_alive_here => Some(Update::Write(Sighting::Alive)),
            (_, Some(sighting)) if self.has_to_take(stored) => Some(Update::Take(sighting)),
            (Some(Sighting::OutOfSight), Some(Sighting::Alive)) => Some(Update::Write(Sighting::OutOfSight)),
            (_, None | Some(Sighting::Alive | Sighting::OutOfSight)) => None,
        }
    }

    /// The key of this revision accounts for all that the case has seen.
    pub(crate) fn note(&mut self, seen: Seen, revision: i64) {
        if revision >= self.revision {
            (self.revision, self.times_alive) = (revision, seen.times_alive);
        }
    }

    /// Whether the key has a sighting that the case lacks. Until then, the case's time means nothing.
    pub(crate) fn has_to_take(&self, stored: Stored) -> bool {
        stored.sighting.is_some() && stored.revision > self.revision
    }
}

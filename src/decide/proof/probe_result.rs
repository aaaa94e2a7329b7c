//! How the active gates agree on what was last seen of a lost session.
//!
//! Any gate can look with a holder's login, also the session's own gate. The session's key has the latest sighting.
//! Each gate writes there when its own look has changed something, and takes what the others write for a look of its
//! own. So a session that is seen alive holds raises at every gate, and a later look at any gate can end that.

use serde::{Deserialize, Serialize};

/// What a gate has last seen of a lost session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProbeResult {
    Gone,
    Alive,
    /// In the key, it says that the session was alive before.
    OutOfSight,
}

/// What one gate's case of the session has.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct LocalProbeState {
    pub(crate) latest: Option<ProbeResult>,
    /// How often the session has come into sight. A later look may have lost it again before anybody was told.
    pub(crate) times_alive: u64,
}

/// What the session's key has, as far as this gate has heard.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct StoredProbeResult {
    pub(crate) probe_result: Option<ProbeResult>,
    pub(crate) revision: i64,
}

/// What makes the case and the key agree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProbeSyncStep {
    /// Give this to the case.
    Take(ProbeResult),
    /// Write this into the key, unless that has changed.
    Write(ProbeResult),
}

/// When one gate's case and the key have last agreed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct ProbeSync {
    revision: i64,
    times_alive: u64,
}

impl ProbeSync {
    /// What to do next. When that is done, or if there is nothing to do, call [`ProbeSync::record`].
    pub(crate) fn next(&self, local: LocalProbeState, stored: StoredProbeResult) -> Option<ProbeSyncStep> {
        let is_alive_here = local.times_alive > self.times_alive
            || local.latest == Some(ProbeResult::Alive) && !self.has_to_take(stored);
        match (local.latest, stored.probe_result) {
            _ if stored.revision < self.revision => None,
            (Some(ProbeResult::Gone), Some(ProbeResult::Gone)) => None,
            (_, Some(ProbeResult::Gone)) => Some(ProbeSyncStep::Take(ProbeResult::Gone)),
            (Some(ProbeResult::Gone), _) => Some(ProbeSyncStep::Write(ProbeResult::Gone)),
            (_, None | Some(ProbeResult::OutOfSight)) if is_alive_here => {
                Some(ProbeSyncStep::Write(ProbeResult::Alive))
            }
            (_, Some(probe_result)) if self.has_to_take(stored) => Some(ProbeSyncStep::Take(probe_result)),
            (Some(ProbeResult::OutOfSight), Some(ProbeResult::Alive)) => {
                Some(ProbeSyncStep::Write(ProbeResult::OutOfSight))
            }
            (_, None | Some(ProbeResult::Alive | ProbeResult::OutOfSight)) => None,
        }
    }

    /// The key of this revision accounts for all that the case has seen.
    pub(crate) fn record(&mut self, local: LocalProbeState, revision: i64) {
        if revision >= self.revision {
            (self.revision, self.times_alive) = (revision, local.times_alive);
        }
    }

    /// Whether the key has a sighting that the case lacks. Until then, the case's time means nothing.
    pub(crate) fn has_to_take(&self, stored: StoredProbeResult) -> bool {
        stored.probe_result.is_some() && stored.revision > self.revision
    }
}

//! How several active gates agree on the state of a *lost session*: a connection to the store whose response was
//! lost, so that its write may still take effect. Each gate tracks such a session as an *orphan*.
//!
//! Any gate, including the session's own, can *probe*: it asks the store, with a lock holder's login, whether the
//! session still exists. The latest result is in the session's key in etcd, which the gates share. Each gate writes the
//! key when its own probe has shown a change, and treats the other gates' results like its own. So a session that is
//! seen alive makes new lock holders wait at every gate, and a later probe at any gate can end that wait.

use serde::{Deserialize, Serialize};

/// The result of the latest probe for a lost session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Debug)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProbeResult {
    Gone,
    Alive,
    /// The probe could not tell. The key only gets this value if the session was seen alive before.
    OutOfSight,
}

/// What this gate's own orphan says about the session.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct LocalProbeState {
    pub(crate) latest: Option<ProbeResult>,
    /// How often the result has changed to alive. A later probe may have replaced that result before it was shared.
    pub(crate) times_alive: u64,
}

/// The content of the session's key, as far as this gate knows.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct StoredProbeResult {
    pub(crate) probe_result: Option<ProbeResult>,
    pub(crate) revision: i64,
}

/// The next step that brings this gate's orphan and the session's key into agreement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProbeSyncStep {
    /// Record this result in the orphan.
    Take(ProbeResult),
    /// Write this result into the key, unless the key has changed.
    Write(ProbeResult),
}

/// The point at which this gate's orphan and the session's key last agreed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct ProbeSync {
    revision: i64,
    times_alive: u64,
}

impl ProbeSync {
    /// The next step. When it is done, or if there is none, call [`ProbeSync::record`].
    pub(crate) fn next(&self, local: LocalProbeState, stored: StoredProbeResult) -> Option<ProbeSyncStep> {
        let is_alive_here = local.times_alive > self.times_alive
            || local.latest == Some(ProbeResult::Alive) && !self.has_newer_stored_result(stored);
        match (local.latest, stored.probe_result) {
            _ if stored.revision < self.revision => None,
            (Some(ProbeResult::Gone), Some(ProbeResult::Gone)) => None,
            (_, Some(ProbeResult::Gone)) => Some(ProbeSyncStep::Take(ProbeResult::Gone)),
            (Some(ProbeResult::Gone), _) => Some(ProbeSyncStep::Write(ProbeResult::Gone)),
            (_, None | Some(ProbeResult::OutOfSight)) if is_alive_here => {
                Some(ProbeSyncStep::Write(ProbeResult::Alive))
            }
            (_, Some(probe_result)) if self.has_newer_stored_result(stored) => {
                Some(ProbeSyncStep::Take(probe_result))
            }
            (Some(ProbeResult::OutOfSight), Some(ProbeResult::Alive)) => {
                Some(ProbeSyncStep::Write(ProbeResult::OutOfSight))
            }
            (_, None | Some(ProbeResult::Alive | ProbeResult::OutOfSight)) => None,
        }
    }

    /// Records that the key at this revision accounts for all results of this gate's own probes.
    pub(crate) fn record(&mut self, local: LocalProbeState, revision: i64) {
        if revision >= self.revision {
            self.revision = revision;
            self.times_alive = local.times_alive;
        }
    }

    /// Whether the key has a newer result than the orphan. The orphan must not time out before it has that result.
    pub(crate) fn has_newer_stored_result(&self, stored: StoredProbeResult) -> bool {
        stored.probe_result.is_some() && stored.revision > self.revision
    }
}

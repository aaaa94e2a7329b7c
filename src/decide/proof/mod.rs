//! Shortens the wait of a *raise*, the change of a resource to a higher token. After a lost response or a crash, a
//! raise waits for `settle_after`, the time in which an old write may still take effect. It can go on earlier with
//! *proof*: the store's confirmation that the old session has ended.
//!
//! A gate records each session in the *ledger* (its durable storage) before the session's first fenced write. After a
//! lost response or a crash, the session is *orphaned* ([`OrphanedSession`]). The code of each protocol ends it at the
//! store, checks that it is gone, and reports a [`ProbeFinding`]. This module only keeps the findings, and says what
//! they mean for a raise.

mod orphan;
mod probe_result;
mod unclean_run;

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

pub(crate) use self::orphan::client_prober::ClientProber;
pub(crate) use self::orphan::search::ProofUpstreams;
pub(crate) use self::orphan::{NoProofReason, OrphanRegistry, OrphanedSession, ProbeFinding, RaiseWait};
pub(crate) use self::probe_result::{
    LocalProbeState, ProbeResult, ProbeSync, ProbeSyncStep, StoredProbeResult,
};
pub(crate) use self::unclean_run::{SettledParts, UncleanRun, UncleanRunRecord};

/// The most resources in the record of a session whose response was lost. A full list stands for all resources.
pub(crate) const LOST_RESOURCES_MAX: usize = 1000;

/// One connection from a gate to a store. The ledger and the connection each keep a copy, and the copies share the texts.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) struct StoreSession {
    /// The session's [`UpstreamReach::upstream`]. Another gate, or a later run, may have another URL for that server.
    pub(crate) upstream: Arc<str>,
    /// How the store identifies the connection. Each protocol has its own format. `None` if it can't be found again.
    pub(crate) identity: Option<Arc<str>>,
}

/// A session as the ledger stores it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    #[serde(flatten)]
    pub(crate) session: StoreSession,
    /// See [`OrphanedSession::has_settled`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) settled: bool,
}

impl From<StoreSession> for SessionRecord {
    fn from(session: StoreSession) -> SessionRecord {
        let settled = false;
        SessionRecord { session, settled }
    }
}

/// The resources that a run of a gate can write at one backend.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct UpstreamReach {
    /// The backend's URL, without secrets.
    pub(crate) upstream: String,
    /// Patterns that match at least all resource names that the backend's rules can produce.
    pub(crate) patterns: Vec<String>,
    /// Whether each session is recorded before its first fenced write.
    pub(crate) records_sessions: bool,
}

/// A hash of a resource's name, which stands for the name in the ledger. It is the same in each process. It is a
/// part of SHA-256, so an attacker can't find two names with one id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ResourceId(pub(crate) [u8; 16]);

impl ResourceId {
    pub(crate) fn of(name: &str) -> ResourceId {
        let mut id = [0; 16];
        id.copy_from_slice(&digest(&SHA256, name.as_bytes()).as_ref()[..16]);
        ResourceId(id)
    }

    /// Parses an id as `Display` writes it.
    pub(crate) fn parse(text: &str) -> Option<ResourceId> {
        let number = u128::from_str_radix(text, 16).ok()?;
        Some(ResourceId(number.to_be_bytes()))
    }
}

impl fmt::Display for ResourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

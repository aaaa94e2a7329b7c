//! Finds out which of this gate's upstreams leads to the server of an *orphaned session*: an old connection to the
//! store whose writes may still take effect. Only a *probe* of that server can show that the session is gone.
//!
//! The URL in the session's record is only the first guess. A server can have many addresses, and one address can lead
//! to different servers on two hosts. So the gate probes its other upstreams too, and each server's response decides.
//!
//! A session's *homes* are the upstream with the recorded URL, and each upstream whose server has turned out to be the
//! session's. Only at a home does a failed probe say something about the session. A session is *stray* if the gate
//! has none of its homes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{NoProofReason, ProbeFinding};

/// The URLs of the upstreams whose listeners ask the store about old sessions (`upstream.proof`).
#[derive(Clone, Debug, Default)]
pub(crate) struct ProofUpstreams {
    pub(crate) all: BTreeSet<String>,
    /// The *provers*: the upstreams at which the gate can probe by itself, without a client's login.
    pub(crate) provers: BTreeSet<String>,
}

/// What the upstreams have said about one session.
#[derive(Debug)]
pub(super) struct ServerSearch {
    results: BTreeMap<Arc<str>, SearchResult>,
}

#[derive(PartialEq, Eq, Debug)]
enum SearchResult {
    /// The upstream is a home. `sees` is true if the last probe there gave a definite answer about the session.
    Home { sees: bool },
    /// The upstream leads to another server.
    Elsewhere,
    /// The probe has failed for this reason.
    Failed(Arc<str>),
}

impl ServerSearch {
    pub(super) fn new(recorded: &Arc<str>) -> ServerSearch {
        let results = [(Arc::clone(recorded), SearchResult::Home { sees: false })].into();
        ServerSearch { results }
    }

    pub(super) fn is_home(&self, upstream: &str) -> bool {
        matches!(self.results.get(upstream), Some(SearchResult::Home { .. }))
    }

    pub(super) fn has_home_among(&self, upstreams: &BTreeSet<String>) -> bool {
        let mut known = self.results.keys();
        known.any(|upstream| self.is_home(upstream) && upstreams.contains(&**upstream))
    }

    pub(super) fn is_stray(&self, upstreams: &ProofUpstreams) -> bool {
        !self.has_home_among(&upstreams.all)
    }

    pub(super) fn is_unprobed(&self, upstream: &str) -> bool {
        !self.results.contains_key(upstream)
    }

    pub(super) fn is_ruled_out(&self, upstream: &str) -> bool {
        self.results.get(upstream) == Some(&SearchResult::Elsewhere)
    }

    /// Whether the session is stray, and some prover has not probed for it yet.
    pub(super) fn awaits_first_probes(&self, upstreams: &ProofUpstreams) -> bool {
        self.is_stray(upstreams) && upstreams.provers.iter().any(|prover| self.is_unprobed(prover))
    }

    /// Whether a prover's last probe gave a definite answer. That prover will also report when it can't tell any more.
    fn has_conclusive_prover(&self, upstreams: &ProofUpstreams) -> bool {
        self.results.iter().any(|(upstream, result)| {
            *result == SearchResult::Home { sees: true } && upstreams.provers.contains(&**upstream)
        })
    }

    pub(super) fn add_home(&mut self, upstream: &str) {
        if !self.is_home(upstream) {
            self.results
                .insert(upstream.into(), SearchResult::Home { sees: false });
        }
    }

    /// Records the result of a probe. Returns false if the result says nothing about the session.
    pub(super) fn record(
        &mut self,
        upstream: &str,
        finding: &ProbeFinding,
        upstreams: &ProofUpstreams,
    ) -> bool {
        let sees = !finding.is_inconclusive();
        let result = match finding {
            _ if sees || self.is_home(upstream) => SearchResult::Home { sees },
            ProbeFinding::Unprovable(NoProofReason::Unseen(why)) if !self.is_ruled_out(upstream) => {
                SearchResult::Failed(Arc::clone(why))
            }
            _ => SearchResult::Elsewhere,
        };
        self.results.insert(upstream.into(), result);
        sees || self.is_home(upstream) && !self.has_conclusive_prover(upstreams)
    }

    /// Explains to operators why a stray session has not been found.
    pub(super) fn why_not_found(&self, upstreams: &ProofUpstreams) -> String {
        let failure = self.results.iter().find_map(|(upstream, result)| match result {
            SearchResult::Failed(why) => Some(format!("at {upstream}: {why}")),
            SearchResult::Home { .. } | SearchResult::Elsewhere => None,
        });
        let detail = failure.as_deref().unwrap_or(match upstreams.all == upstreams.provers {
            true => "the server has restarted, or the gate needs a listener that leads to it",
            false => "a new holder's login may still find it; set upstream.username, so that the gate can ask by itself",
        });
        format!(
            "no listener with proof has this upstream.url, and the session was not found at another: {detail}"
        )
    }
}

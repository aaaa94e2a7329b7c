//! Which of this gate's upstreams leads to a session's server.
//!
//! The URL in the session's record is only the first guess: a server can have many addresses, and one address can lead to
//! different servers on two hosts. So the other upstreams are asked too, and the server's own answer decides.
//!
//! A session's *homes* are the upstream with the recorded URL, and each one whose server has turned out to be the
//! session's. Only at a home does a failed look say something about the session. A session is *stray* if the gate
//! has none of its homes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Finding, NoProof};

/// The upstreams of the gate's listeners that have proof, by their URLs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Upstreams {
    pub(crate) all: BTreeSet<String>,
    /// Those where the gate can look without a client.
    pub(crate) provers: BTreeSet<String>,
}

/// What the upstreams have said about one session.
#[derive(Debug)]
pub(super) struct Search {
    answers: BTreeMap<Arc<str>, Answer>,
}

#[derive(PartialEq, Eq, Debug)]
enum Answer {
    /// `sees`: the last look there has told what has become of the session.
    Home { sees: bool },
    /// It leads to another server.
    Elsewhere,
    /// The look has failed for this reason.
    Failed(Arc<str>),
}

impl Search {
    pub(super) fn new(recorded: &Arc<str>) -> Search {
        let answers = [(Arc::clone(recorded), Answer::Home { sees: false })].into();
        Search { answers }
    }

    pub(super) fn is_home(&self, upstream: &str) -> bool {
        matches!(self.answers.get(upstream), Some(Answer::Home { .. }))
    }

    pub(super) fn has_home_among(&self, upstreams: &BTreeSet<String>) -> bool {
        let mut known = self.answers.keys();
        known.any(|upstream| self.is_home(upstream) && upstreams.contains(&**upstream))
    }

    pub(super) fn is_stray(&self, upstreams: &Upstreams) -> bool {
        !self.has_home_among(&upstreams.all)
    }

    pub(super) fn is_unasked(&self, upstream: &str) -> bool {
        !self.answers.contains_key(upstream)
    }

    pub(super) fn is_ruled_out(&self, upstream: &str) -> bool {
        self.answers.get(upstream) == Some(&Answer::Elsewhere)
    }

    /// Whether the session is stray, and a prover has not had its first look.
    pub(super) fn is_pending(&self, upstreams: &Upstreams) -> bool {
        self.is_stray(upstreams) && upstreams.provers.iter().any(|prover| self.is_unasked(prover))
    }

    /// Whether a prover sees the session. That one will also report when it has lost sight of it.
    fn is_in_sight(&self, upstreams: &Upstreams) -> bool {
        self.answers.iter().any(|(upstream, answer)| {
            *answer == Answer::Home { sees: true } && upstreams.provers.contains(&**upstream)
        })
    }

    pub(super) fn add_home(&mut self, upstream: &str) {
        if !self.is_home(upstream) {
            self.answers.insert(upstream.into(), Answer::Home { sees: false });
        }
    }

    /// Takes the result of a look. False if it says nothing about the session.
    pub(super) fn note(&mut self, upstream: &str, finding: &Finding, upstreams: &Upstreams) -> bool {
        let sees = !finding.is_unseen();
        let answer = match finding {
            _ if sees || self.is_home(upstream) => Answer::Home { sees },
            Finding::Unprovable(NoProof::Unseen(why)) if !self.is_ruled_out(upstream) => {
                Answer::Failed(Arc::clone(why))
            }
            _ => Answer::Elsewhere,
        };
        self.answers.insert(upstream.into(), answer);
        sees || self.is_home(upstream) && !self.is_in_sight(upstreams)
    }

    /// Why a stray session has not been found, for people.
    pub(super) fn why_not_found(&self, upstreams: &Upstreams) -> String {
        let failure = self.answers.iter().find_map(|(upstream, answer)| match answer {
            Answer::Failed(why) => Some(format!("at {upstream}: {why}")),
            Answer::Home { .. } | Answer::Elsewhere => None,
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

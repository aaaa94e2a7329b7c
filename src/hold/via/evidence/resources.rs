//! Asks the gate whether a later write went to the resource of a missing one. That happens once, after the job, and
//! only if the job has not written the same path or key again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::select_ok;
use tokio::time::timeout_at;

use super::{Evidence, Missing, Repetition};
use crate::endpoint::Endpoint;
use crate::hold::via::Port;
use crate::hold::via::request::Target;

struct Search<'e> {
    gates: Vec<Endpoint>,
    /// The written targets that were not asked for yet. The latest is the last.
    unasked: Vec<(&'e Target, &'e Instant)>,
    /// When each resource was last written.
    written: HashMap<String, Instant>,
}

/// A write stays missing if no gate can tell in time.
pub(super) async fn first_unrepeated<'e>(evidence: &'e Evidence, ports: &[Arc<Port>]) -> Option<&'e Missing> {
    let mut search = Search {
        gates: ports.iter().flat_map(|port| port.gate.for_each_host()).collect(),
        unasked: evidence.written.iter().collect(),
        written: HashMap::new(),
    };
    search.unasked.sort_by_key(|(_, sent_at)| **sent_at);
    let mut all: Vec<&Missing> = evidence.missing.values().collect();
    // Those that need no question come first.
    all.sort_by_key(|missing| (missing.repetition == Repetition::SameResource, missing.since));
    let deadline = tokio::time::Instant::now() + SEARCH_MAX;
    for missing in all {
        let may_be_repeated =
            missing.repetition == Repetition::SameResource && evidence.last_write > Some(missing.since);
        if !may_be_repeated || timeout_at(deadline, search.finds_repetition(missing)).await != Ok(true) {
            return Some(missing);
        }
    }
    None
}

impl Search<'_> {
    async fn finds_repetition(&mut self, missing: &Missing) -> bool {
        let Some(target) = &missing.write.target else {
            return false;
        };
        let wanted = self.resources_of(target).await;
        while wanted
            .iter()
            .any(|name| self.written.get(name) <= Some(&missing.since))
        {
            let Some((target, sent_at)) = self.unasked.pop_if(|(_, sent_at)| **sent_at > missing.since)
            else {
                return false;
            };
            for name in self.resources_of(target).await {
                self.written.entry(name).or_insert(*sent_at);
            }
        }
        !wanted.is_empty()
    }

    /// Empty if no gate answers.
    async fn resources_of(&self, target: &Target) -> Vec<String> {
        let questions = self
            .gates
            .iter()
            .map(|gate| Box::pin(target.question().ask(gate)));
        match select_ok(questions).await {
            Ok((report, _)) => report
                .resources
                .into_iter()
                .map(|resource| resource.name)
                .collect(),
            Err(_) => Vec::new(),
        }
    }
}

const SEARCH_MAX: Duration = Duration::from_secs(10);

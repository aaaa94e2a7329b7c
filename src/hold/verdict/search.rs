//! After the job (the user's command) of `fencegate hold --strict` has ended, finds out whether it has made up for a
//! failed write with a later write to the same resource. For temporary failures, that counts as a repetition of the
//! write.
//!
//! Only the gate knows the resource of a path or a key. So this file produces queries for the gate, and processes the
//! responses. That is needed only if the job has not written the same path or key again.

use std::collections::HashMap;

use super::evidence::{MissingWrite, RepetitionRule, StrictEvidence};
use super::request::JobRequestTarget;
use crate::base::Moment;

#[derive(Default)]
pub(super) struct ResourceSearch {
    /// The failed writes. The last one is being checked. The search ends at the first write that was not repeated.
    missing: Vec<MissingWrite>,
    /// The resources of the write that is being checked, once the gate has named them.
    needed_resources: Option<Vec<String>>,
    /// The successfully written targets whose resources are not known yet. The latest write is at the end.
    unresolved_targets: Vec<(JobRequestTarget, Moment)>,
    /// When each resource was last written.
    written: HashMap<String, Moment>,
    last_write: Option<Moment>,
}

impl ResourceSearch {
    pub(super) fn new(mut evidence: StrictEvidence, has_led: bool) -> ResourceSearch {
        let mut missing = evidence.take_missing(has_led);
        // The list is used from its end. Writes that no query can help are checked first.
        missing.sort_by_key(|one| {
            (
                one.repetition == RepetitionRule::SameResource,
                one.since,
                one.write.fingerprint,
            )
        });
        missing.reverse();
        let mut unresolved_targets: Vec<_> = evidence.written.into_iter().collect();
        unresolved_targets.sort_by_key(|(_, sent_at)| *sent_at);
        ResourceSearch {
            missing,
            unresolved_targets,
            last_write: evidence.last_write,
            ..ResourceSearch::default()
        }
    }

    pub(super) fn first_missing(&self) -> Option<&MissingWrite> {
        self.missing.last()
    }

    /// The next target whose resources the gate should name. `None` if no response could show a repetition.
    pub(super) fn query(&self) -> Option<&JobRequestTarget> {
        let missing = self.first_missing()?;
        if missing.repetition != RepetitionRule::SameResource || self.last_write <= Some(missing.since) {
            return None;
        }
        let Some(needed) = &self.needed_resources else {
            return missing.write.target.as_ref();
        };
        let (target, sent_at) = self.unresolved_targets.last()?;
        (!needed.is_empty() && *sent_at > missing.since).then_some(target)
    }

    pub(super) fn record_resources(&mut self, resources: Vec<String>) {
        if self.needed_resources.is_none() {
            self.needed_resources = Some(resources);
        } else if let Some((_, sent_at)) = self.unresolved_targets.pop() {
            for name in resources {
                self.written.entry(name).or_insert(sent_at);
            }
        }
        if self.is_repeated() {
            self.missing.pop();
            self.needed_resources = None;
        }
    }

    fn is_repeated(&self) -> bool {
        let (Some(missing), Some(needed)) = (self.first_missing(), &self.needed_resources) else {
            return false;
        };
        let is_written = |name| self.written.get(name) > Some(&missing.since);
        !needed.is_empty() && needed.iter().all(is_written)
    }
}

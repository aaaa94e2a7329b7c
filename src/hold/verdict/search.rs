//! Finds out whether a later write went to the resource of a missing one. Only the gate knows the resource of a path
//! or a key. So it is asked after the job, and only if the job has not written the same path or key again.

use std::collections::HashMap;

use super::evidence::{Evidence, Missing, Repetition};
use super::request::Target;
use crate::base::Moment;

#[derive(Default)]
pub(super) struct Search {
    /// The last one is searched for now. The search ends at the first write that was not repeated.
    missing: Vec<Missing>,
    /// The resources of that write, once the gate has named them.
    wanted: Option<Vec<String>>,
    /// The written targets that were not asked for yet. The latest is the last.
    unasked: Vec<(Target, Moment)>,
    /// When each resource was last written.
    written: HashMap<String, Moment>,
    last_write: Option<Moment>,
}

impl Search {
    pub(super) fn new(mut evidence: Evidence, has_led: bool) -> Search {
        let mut missing = evidence.take_missing(has_led);
        // Those that need no question are looked at first.
        missing.sort_by_key(|one| {
            (
                one.repetition == Repetition::SameResource,
                one.since,
                one.write.fingerprint,
            )
        });
        missing.reverse();
        let mut unasked: Vec<_> = evidence.written.into_iter().collect();
        unasked.sort_by_key(|(_, sent_at)| *sent_at);
        Search {
            missing,
            unasked,
            last_write: evidence.last_write,
            ..Search::default()
        }
    }

    pub(super) fn first_missing(&self) -> Option<&Missing> {
        self.missing.last()
    }

    /// `None` if no answer could show that the first missing write was repeated.
    pub(super) fn question(&self) -> Option<&Target> {
        let missing = self.first_missing()?;
        if missing.repetition != Repetition::SameResource || self.last_write <= Some(missing.since) {
            return None;
        }
        let Some(wanted) = &self.wanted else {
            return missing.write.target.as_ref();
        };
        let (target, sent_at) = self.unasked.last()?;
        (!wanted.is_empty() && *sent_at > missing.since).then_some(target)
    }

    pub(super) fn note_resources(&mut self, resources: Vec<String>) {
        if self.wanted.is_none() {
            self.wanted = Some(resources);
        } else if let Some((_, sent_at)) = self.unasked.pop() {
            for name in resources {
                self.written.entry(name).or_insert(sent_at);
            }
        }
        if self.is_repeated() {
            self.missing.pop();
            self.wanted = None;
        }
    }

    fn is_repeated(&self) -> bool {
        let (Some(missing), Some(wanted)) = (self.first_missing(), &self.wanted) else {
            return false;
        };
        let is_written = |name| self.written.get(name) > Some(&missing.since);
        !wanted.is_empty() && wanted.iter().all(is_written)
    }
}

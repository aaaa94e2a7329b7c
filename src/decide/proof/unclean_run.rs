//! Decides which *raises* (changes of a resource to a higher token) have to wait for a run of a gate that has crashed
//! or stopped uncleanly, and for how long. The writes of such a run have not *settled*: they may still take effect.
//!
//! The run has recorded in the ledger (its durable storage) which resources it used, which upstreams could write them,
//! and its sessions there. Only raises of those resources wait. Each session becomes an *orphan* ([`OrphanedSession`]).
//! The wait can end early with *proof*, the store's confirmation that the orphans are gone.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{OrphanRegistry, OrphanedSession, RaiseWait, ResourceId, SessionRecord, UpstreamReach};
use crate::decide::rules::NamePattern;

/// What the ledger has recorded about an unclean run. The default knows nothing, so that every raise waits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct UncleanRunRecord {
    /// The resources that were in use. `None` means all.
    pub(crate) used: Option<HashSet<ResourceId>>,
    /// Each upstream of the run, with the resources that the run could write there.
    pub(crate) reaches: Vec<UpstreamReach>,
    pub(crate) sessions: Vec<SessionRecord>,
    /// Whether the run could write only as `reaches` and `sessions` say. If not, a session can make the wait
    /// longer, but never shorter.
    pub(crate) is_complete: bool,
}

/// Which parts of [`UncleanRunRecord`] have settled.
#[derive(Clone, Debug)]
pub(crate) struct SettledParts {
    /// Whether each recorded session has settled, in the order of [`UncleanRunRecord::sessions`].
    sessions: Vec<bool>,
    /// Whether the writes outside of these sessions have settled.
    unrecorded: bool,
}

impl SettledParts {
    pub(crate) fn is_all_settled(&self) -> bool {
        self.unrecorded && !self.sessions.contains(&false)
    }
}

impl UncleanRunRecord {
    /// Records which parts have settled. Returns false if that changes nothing.
    pub(crate) fn record(&mut self, settled: &SettledParts) -> bool {
        let mut has_changed = settled.unrecorded && !std::mem::replace(&mut self.is_complete, true);
        for (record, settled) in self.sessions.iter_mut().zip(&settled.sessions) {
            has_changed |= std::mem::replace(&mut record.settled, *settled) != *settled;
        }
        has_changed
    }
}

/// The wait for the writes of one unclean run.
#[derive(Debug)]
pub(crate) struct UncleanRun {
    used: Option<HashSet<ResourceId>>,
    /// Each upstream with its parsed patterns. `None` is a pattern that can't be parsed, and fits every name.
    reaches: Vec<(UpstreamReach, Vec<Option<NamePattern>>)>,
    orphans: Vec<Arc<OrphanedSession>>,
    is_complete: bool,
    until: Instant,
}

impl UncleanRun {
    /// Registers an orphan for each session in the record `left`. Without proof, the run's writes count as settled
    /// when `wait` has passed after `since`.
    pub(crate) fn new(
        left: UncleanRunRecord,
        since: Instant,
        wait: Duration,
        settle_after: Duration,
        registry: &OrphanRegistry,
    ) -> UncleanRun {
        let with_patterns = |reach: UpstreamReach| {
            let patterns = reach
                .patterns
                .iter()
                .map(|text| NamePattern::parse(text))
                .collect();
            (reach, patterns)
        };
        let until = since + wait;
        let open = |record: SessionRecord| {
            registry.open(
                record.session,
                if record.settled { since } else { until },
                settle_after,
            )
        };
        let unclean_run = UncleanRun {
            used: left.used,
            reaches: left.reaches.into_iter().map(with_patterns).collect(),
            orphans: left.sessions.into_iter().map(open).collect(),
            is_complete: left.is_complete,
            until,
        };
        registry.orphan_added.notify_waiters();
        unclean_run
    }

    /// The end of the wait without proof.
    pub(crate) fn until(&self) -> Instant {
        self.until
    }

    /// How long a raise of this resource has to wait. Without a name, the longest wait of all.
    pub(crate) fn wait(&self, name: Option<&str>, registry: &OrphanRegistry, now: Instant) -> RaiseWait {
        let is_used = |used: &HashSet<ResourceId>| {
            name.map_or(!used.is_empty(), |name| used.contains(&ResourceId::of(name)))
        };
        if !self.used.as_ref().is_none_or(is_used) {
            return RaiseWait::Over;
        }
        self.orphans_of(name)
            .map(|orphan| orphan.wait(registry, now))
            .fold(self.wait_for_unrecorded(name, now), RaiseWait::max)
    }

    pub(crate) fn settled(&self, now: Instant) -> SettledParts {
        SettledParts {
            sessions: self
                .orphans
                .iter()
                .map(|orphan| orphan.has_settled(now))
                .collect(),
            unrecorded: self.wait_for_unrecorded(None, now) == RaiseWait::Over,
        }
    }

    /// The wait for writes outside of the recorded sessions.
    fn wait_for_unrecorded(&self, name: Option<&str>, now: Instant) -> RaiseWait {
        let reaches: Vec<&UpstreamReach> = self.reaches_of(name).collect();
        match self.is_complete && !reaches.is_empty() && reaches.iter().all(|reach| reach.records_sessions) {
            true => RaiseWait::Over,
            false => RaiseWait::timed(self.until, now),
        }
    }

    /// Explains to operators which session a raise of this resource waits for, if any.
    pub(crate) fn why(&self, name: Option<&str>, registry: &OrphanRegistry, now: Instant) -> Option<String> {
        let worst = self
            .orphans_of(name)
            .map(|orphan| (orphan.wait(registry, now), orphan));
        let (wait, orphan) = worst.max_by_key(|(wait, _)| *wait)?;
        (wait > RaiseWait::Unchecked).then(|| orphan.why())
    }

    fn reaches_of(&self, name: Option<&str>) -> impl Iterator<Item = &UpstreamReach> {
        let fits = move |pattern: &Option<NamePattern>| {
            pattern
                .as_ref()
                .zip(name)
                .is_none_or(|(pattern, name)| pattern.fits(name))
        };
        let fitting = self
            .reaches
            .iter()
            .filter(move |(_, patterns)| patterns.iter().any(fits));
        fitting.map(|(reach, _)| reach)
    }

    /// All orphans, except those at upstreams that are known not to write the resource.
    fn orphans_of(&self, name: Option<&str>) -> impl Iterator<Item = &Arc<OrphanedSession>> {
        let mut unrelated: HashSet<&str> = self.reaches.iter().map(|(reach, _)| &*reach.upstream).collect();
        for reach in self.reaches_of(name) {
            unrelated.remove(&*reach.upstream);
        }
        self.orphans
            .iter()
            .filter(move |orphan| !unrelated.contains(&*orphan.session.upstream))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{
        OrphanRegistry, RaiseWait, ResourceId, SessionRecord, UncleanRun, UncleanRunRecord, UpstreamReach,
    };
    use crate::decide::proof::{ProbeFinding, StoreSession};

    const MINUTE: Duration = Duration::from_secs(60);

    fn left() -> UncleanRunRecord {
        let reach = |upstream: &str, pattern: &str, records_sessions| UpstreamReach {
            upstream: upstream.into(),
            patterns: vec![pattern.to_owned(), "both".to_owned()],
            records_sessions,
        };
        UncleanRunRecord {
            used: Some(["db/1", "files/1", "both"].map(ResourceId::of).into()),
            reaches: vec![reach("db", "db/*", true), reach("files", "files/*", false)],
            sessions: vec![SessionRecord::from(StoreSession {
                upstream: "db".into(),
                identity: Some("7".into()),
            })],
            is_complete: true,
        }
    }

    #[test]
    fn proof_ends_the_wait_only_where_every_upstream_has_given_it() {
        let registry = OrphanRegistry::default();
        let now = Instant::now();
        let unclean_run = UncleanRun::new(left(), now, MINUTE, MINUTE, &registry);
        let waits =
            || ["db/1", "db/2", "files/1", "both"].map(|name| unclean_run.wait(Some(name), &registry, now));
        let timed = RaiseWait::Until(now + MINUTE);
        assert_eq!(waits(), [timed, RaiseWait::Over, timed, timed]);
        registry.unresolved()[0].record(ProbeFinding::Alive, now);
        assert_eq!(
            waits(),
            [RaiseWait::Proof, RaiseWait::Over, timed, RaiseWait::Proof]
        );
        registry.unresolved()[0].record(ProbeFinding::Gone, now);
        assert_eq!(waits(), [RaiseWait::Over, RaiseWait::Over, timed, timed]);
    }

    #[test]
    fn an_incomplete_record_makes_a_wait_longer_but_never_shorter() {
        let registry = OrphanRegistry::default();
        let now = Instant::now();
        let left = UncleanRunRecord {
            is_complete: false,
            ..left()
        };
        let unclean_run = UncleanRun::new(left, now, MINUTE, MINUTE, &registry);
        let after = |minutes| unclean_run.wait(Some("db/1"), &registry, now + minutes * MINUTE);
        assert_eq!(after(2), RaiseWait::Unchecked);
        registry.unresolved()[0].record(ProbeFinding::Alive, now);
        assert_eq!(after(2), RaiseWait::Proof);
        registry.unresolved()[0].record(ProbeFinding::Unprovable("no answer".into()), now + 2 * MINUTE);
        assert_eq!(after(2), RaiseWait::Until(now + 3 * MINUTE));
        registry.unresolved()[0].record(ProbeFinding::Gone, now);
        assert_eq!(
            [after(0), after(1)],
            [RaiseWait::Until(now + MINUTE), RaiseWait::Over]
        );
    }
}

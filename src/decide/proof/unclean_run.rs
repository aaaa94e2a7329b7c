//! What a run that has ended uncleanly leaves behind, and which raises have to wait for it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Case, CaseRegistry, NameId, Reach, SessionRecord, Wait};
use crate::decide::rules::NamePattern;

/// What the store knows of such a run. The default knows nothing, so that every raise waits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Leftovers {
    /// The resources that were in use. `None` means all.
    pub(crate) used: Option<HashSet<NameId>>,
    pub(crate) reaches: Vec<Reach>,
    pub(crate) sessions: Vec<SessionRecord>,
    /// Whether the run could write only as `reaches` and `sessions` say. If not, a session can make the wait
    /// longer, but never shorter.
    pub(crate) is_complete: bool,
}

/// Which parts of [`Leftovers`] have settled.
#[derive(Clone, Debug)]
pub(crate) struct Settled {
    /// In the order of the sessions.
    sessions: Vec<bool>,
    /// The writes outside of these sessions.
    unrecorded: bool,
}

impl Settled {
    pub(crate) fn is_all(&self) -> bool {
        self.unrecorded && !self.sessions.contains(&false)
    }
}

impl Leftovers {
    /// False if that is no news.
    pub(crate) fn note(&mut self, settled: &Settled) -> bool {
        let mut is_news = settled.unrecorded && !std::mem::replace(&mut self.is_complete, true);
        for (record, settled) in self.sessions.iter_mut().zip(&settled.sessions) {
            is_news |= std::mem::replace(&mut record.settled, *settled) != *settled;
        }
        is_news
    }
}

/// The wait for one run.
#[derive(Debug)]
pub(crate) struct UncleanRun {
    used: Option<HashSet<NameId>>,
    /// Each with its patterns. `None` is one that can't be read, and fits every name.
    reaches: Vec<(Reach, Vec<Option<NamePattern>>)>,
    cases: Vec<Arc<Case>>,
    is_complete: bool,
    until: Instant,
}

impl UncleanRun {
    /// Opens a case for each session. Without proof, the run's writes count as settled when `wait` has passed
    /// after `since`.
    pub(crate) fn new(
        left: Leftovers,
        since: Instant,
        wait: Duration,
        settle_after: Duration,
        registry: &CaseRegistry,
    ) -> UncleanRun {
        let with_patterns = |reach: Reach| {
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
            cases: left.sessions.into_iter().map(open).collect(),
            is_complete: left.is_complete,
            until,
        };
        registry.opened.notify_waiters();
        unclean_run
    }

    /// The end of the wait without proof.
    pub(crate) fn until(&self) -> Instant {
        self.until
    }

    /// How long a raise of this resource has to wait. Without a name, the longest wait of all.
    pub(crate) fn wait(&self, name: Option<&str>, registry: &CaseRegistry, now: Instant) -> Wait {
        let is_used =
            |used: &HashSet<NameId>| name.map_or(!used.is_empty(), |name| used.contains(&NameId::of(name)));
        if !self.used.as_ref().is_none_or(is_used) {
            return Wait::Over;
        }
        self.cases_of(name)
            .map(|case| case.wait(registry, now))
            .fold(self.wait_for_unrecorded(name, now), Wait::max)
    }

    pub(crate) fn settled(&self, now: Instant) -> Settled {
        Settled {
            sessions: self.cases.iter().map(|case| case.has_settled(now)).collect(),
            unrecorded: self.wait_for_unrecorded(None, now) == Wait::Over,
        }
    }

    /// The wait for writes outside of the recorded sessions.
    fn wait_for_unrecorded(&self, name: Option<&str>, now: Instant) -> Wait {
        let reaches: Vec<&Reach> = self.reaches_of(name).collect();
        match self.is_complete && !reaches.is_empty() && reaches.iter().all(|reach| reach.records_sessions) {
            true => Wait::Over,
            false => Wait::timed(self.until, now),
        }
    }

    /// What the sessions add to the reason for a wait, for people.
    pub(crate) fn why(&self, name: Option<&str>, registry: &CaseRegistry, now: Instant) -> Option<String> {
        let worst = self.cases_of(name).map(|case| (case.wait(registry, now), case));
        let (wait, case) = worst.max_by_key(|(wait, _)| *wait)?;
        (wait > Wait::Unchecked).then(|| case.why())
    }

    fn reaches_of(&self, name: Option<&str>) -> impl Iterator<Item = &Reach> {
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

    /// All cases but those at upstreams that are known not to reach the resource.
    fn cases_of(&self, name: Option<&str>) -> impl Iterator<Item = &Arc<Case>> {
        let mut apart: HashSet<&str> = self.reaches.iter().map(|(reach, _)| &*reach.upstream).collect();
        for reach in self.reaches_of(name) {
            apart.remove(&*reach.upstream);
        }
        self.cases
            .iter()
            .filter(move |case| !apart.contains(&*case.session.upstream))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{CaseRegistry, Leftovers, NameId, Reach, SessionRecord, UncleanRun, Wait};
    use crate::decide::proof::{Finding, Session};

    const MINUTE: Duration = Duration::from_secs(60);

    fn left() -> Leftovers {
        let reach = |upstream: &str, pattern: &str, records_sessions| Reach {
            upstream: upstream.into(),
            patterns: vec![pattern.to_owned(), "both".to_owned()],
            records_sessions,
        };
        Leftovers {
            used: Some(["db/1", "files/1", "both"].map(NameId::of).into()),
            reaches: vec![reach("db", "db/*", true), reach("files", "files/*", false)],
            sessions: vec![SessionRecord::from(Session {
                upstream: "db".into(),
                identity: Some("7".into()),
            })],
            is_complete: true,
        }
    }

    #[test]
    fn proof_ends_the_wait_only_where_every_upstream_has_given_it() {
        let (registry, now) = (CaseRegistry::default(), Instant::now());
        let unclean_run = UncleanRun::new(left(), now, MINUTE, MINUTE, &registry);
        let waits =
            || ["db/1", "db/2", "files/1", "both"].map(|name| unclean_run.wait(Some(name), &registry, now));
        let timed = Wait::Until(now + MINUTE);
        assert_eq!(waits(), [timed, Wait::Over, timed, timed]);
        registry.unresolved()[0].note(Finding::Alive, now);
        assert_eq!(waits(), [Wait::Proof, Wait::Over, timed, Wait::Proof]);
        registry.unresolved()[0].note(Finding::Gone, now);
        assert_eq!(waits(), [Wait::Over, Wait::Over, timed, timed]);
    }

    #[test]
    fn an_incomplete_record_makes_a_wait_longer_but_never_shorter() {
        let (registry, now) = (CaseRegistry::default(), Instant::now());
        let left = Leftovers {
            is_complete: false,
            ..left()
        };
        let unclean_run = UncleanRun::new(left, now, MINUTE, MINUTE, &registry);
        let after = |minutes| unclean_run.wait(Some("db/1"), &registry, now + minutes * MINUTE);
        assert_eq!(after(2), Wait::Unchecked);
        registry.unresolved()[0].note(Finding::Alive, now);
        assert_eq!(after(2), Wait::Proof);
        registry.unresolved()[0].note(Finding::Unprovable("no answer".into()), now + 2 * MINUTE);
        assert_eq!(after(2), Wait::Until(now + 3 * MINUTE));
        registry.unresolved()[0].note(Finding::Gone, now);
        assert_eq!([after(0), after(1)], [Wait::Until(now + MINUTE), Wait::Over]);
    }
}

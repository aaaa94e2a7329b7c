//! The clients that wait at a fence, and whose connections can look for old sessions.
//!
//! A gate may hear of a session only after its time is over, and after the new holder has logged in. The raise must
//! not be faster than that holder's next look.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Case, Session};

/// One such client. It counts until it is dropped.
pub(crate) struct Checker {
    /// Whether the client's connection looks for this session.
    looks_for: Box<dyn Fn(&Session) -> bool + Send + Sync>,
    /// The numbers of the cases that it has looked at.
    seen: Mutex<HashSet<u64>>,
}

impl Checker {
    pub(crate) fn new(looks_for: impl Fn(&Session) -> bool + Send + Sync + 'static) -> Arc<Checker> {
        let seen = Mutex::default();
        Arc::new(Checker {
            looks_for: Box::new(looks_for),
            seen,
        })
    }

    pub(crate) fn looks_for(&self, case: &Case) -> bool {
        (self.looks_for)(&case.session)
    }

    /// Whether it has yet to look at this case.
    pub(crate) fn owes(&self, case: &Case) -> bool {
        !self.seen.lock().contains(&case.number) && self.looks_for(case)
    }

    /// Call this after the findings are reported. True if a case was new to it.
    pub(crate) fn has_seen(&self, cases: &[Arc<Case>]) -> bool {
        let mut seen = self.seen.lock();
        let before = seen.len();
        seen.extend(cases.iter().map(|case| case.number));
        seen.len() > before
    }
}

/// Those of one keeper.
#[derive(Debug, Default)]
pub(crate) struct Checkers(Mutex<Vec<Weak<Checker>>>);

impl Checkers {
    pub(crate) fn add(&self, checker: &Arc<Checker>) {
        let mut all = self.0.lock();
        if all.len() == all.capacity() {
            all.retain(|checker| checker.strong_count() > 0);
        }
        all.push(Arc::downgrade(checker));
    }

    pub(super) fn owe(&self, case: &Case) -> bool {
        let all = self.0.lock();
        all.iter()
            .filter_map(Weak::upgrade)
            .any(|checker| checker.owes(case))
    }
}

//! Remembers why a write is *in doubt* (may still take effect) although its response was not lost. The store may go on
//! working after it has answered, or after it has closed a TCP session.
//!
//! The requests of a new lock holder wait for such a write, for the configured time `settle_after`. These causes
//! explain the wait to operators. No decision depends on them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::RaiseBlocker;
use crate::decide::fence::ResourceKey;
use crate::observe::paced;

/// For each resource, the cause of its latest such doubt, and when that doubt ends.
#[derive(Debug, Default)]
pub(crate) struct DoubtCauses(Mutex<HashMap<ResourceKey, (DoubtCause, Instant)>>);

#[derive(Clone, Debug)]
enum DoubtCause {
    /// The write has got its response. The text says why its work may go on.
    Running(Arc<str>),
    Closed(ClosedSession),
}

/// Why a session of plain TCP is in doubt although the store has closed it in an orderly way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ClosedSession {
    #[error(
        "the store has closed a session before its client did; if the store is done with it then, set upstream.store_may_close: true"
    )]
    ByStoreFirst,
    #[error("the store may still work on a closed session, as upstream.after_close: in_doubt says")]
    InDoubtByConfig,
}

impl DoubtCauses {
    pub(super) fn why(&self, key: ResourceKey, now: Instant) -> Option<(RaiseBlocker, String)> {
        let all = self.0.lock();
        let (cause, _) = all.get(&key).filter(|(_, until)| now < *until)?;
        Some(match cause {
            DoubtCause::Running(why) => (
                RaiseBlocker::Session,
                format!("an answered write may still take effect: {why}"),
            ),
            DoubtCause::Closed(closed) => (RaiseBlocker::Closed(*closed), closed.to_string()),
        })
    }

    /// Records and logs why an answered write on these resources is in doubt for `settle_after`.
    pub(crate) fn report_running(
        &self,
        listener: &str,
        resources: impl Iterator<Item = ResourceKey>,
        settle_after: Duration,
        why: &Arc<str>,
    ) {
        paced!(
            warn,
            listener,
            why = &**why,
            "an answered write may still take effect: new holders wait for settle_after"
        );
        self.record(resources, settle_after, &DoubtCause::Running(Arc::clone(why)));
    }

    /// Records why a closed session on these resources is in doubt for `settle_after`. It writes no line to the log.
    pub(crate) fn report_closed(
        &self,
        resources: impl Iterator<Item = ResourceKey>,
        settle_after: Duration,
        closed: ClosedSession,
    ) {
        self.record(resources, settle_after, &DoubtCause::Closed(closed));
    }

    fn record(
        &self,
        resources: impl Iterator<Item = ResourceKey>,
        settle_after: Duration,
        cause: &DoubtCause,
    ) {
        let mut all = self.0.lock();
        let now = Instant::now();
        for key in resources {
            if all.len() == all.capacity() {
                all.retain(|_, (_, until)| now < *until);
            }
            all.insert(key, (cause.clone(), now + settle_after));
        }
    }
}

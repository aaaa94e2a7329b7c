//! Eager release: a gate gives a resource up right after the requests of a new lock holder. This only happens where
//! several gates are active.
//!
//! Before a gate admits writes to a resource, it *joins* it: it records in etcd that it uses the resource. A higher
//! token at another gate waits until this gate has *left*, and deleted the record. Usually a gate stays for some
//! seconds. That is wasteful if each holder comes only once, as with one lock per customer order. After an eager
//! release, the next holder doesn't wait for any gate. If the same holder comes again, the gate joins again and stays
//! as long as usual.
//!
//! A request pins the fence (the resource's state in memory) if a release is planned, so the release aborts no request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Fence, Keeper};
use crate::base::TokenFormat;
use crate::decide::fence::ResourceKey;
use crate::decide::rules::ForgetPolicy;

/// The fences that are due for an eager release. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(super) struct EagerReleases(Mutex<EagerReleaseState>);

#[derive(Debug, Default)]
struct EagerReleaseState {
    rules: Arc<ForgetPolicy>,
    releases: HashMap<ResourceKey, EagerRelease>,
    /// The shortest time from a join to its release. It grows while more than about a tenth of the holders come again.
    stay_min: Duration,
}

#[derive(Debug)]
struct EagerRelease {
    /// When the gate has joined the resource.
    since: Instant,
    /// Whether a request was admitted since the join. A pipeline raises marks long before its commands are admitted.
    has_admitted: bool,
}

impl EagerReleases {
    pub(super) fn set_rules(&self, rules: &Arc<ForgetPolicy>) {
        self.0.lock().rules = Arc::clone(rules);
    }

    /// Plans or cancels the eager release of a resource that the gate has just joined. The caller holds the fence's lock.
    pub(super) fn plan(&self, key: ResourceKey, is_eager_release: bool) {
        let mut state = self.0.lock();
        if is_eager_release {
            let since = Instant::now();
            let has_admitted = false;
            state.releases.insert(key, EagerRelease { since, has_admitted });
            state.stay_min = state.stay_min * 63 / 64;
        } else {
            state.releases.remove(&key);
        }
    }

    /// Records that a request was admitted at this fence.
    pub(super) fn record_admission(&self, fence: &Fence<'_>) {
        if fence.fast_path.is_eager_release()
            && let Some(release) = self.0.lock().releases.get_mut(&fence.key())
        {
            release.has_admitted = true;
        }
    }

    /// Records that a holder has come back: at a join, the request's token was already the highest. `stay_min` grows.
    pub(super) fn record_return(&self) {
        let stay_min = &mut self.0.lock().stay_min;
        *stay_min = (*stay_min + *stay_min / 8 + STAY_STEP).min(EAGER_RELEASE_MAX / 2);
    }

    /// Returns two lists: the fences that may be released now, and the fences that have been in use for too long. The
    /// releases of the second list are cancelled.
    fn take_due(&self) -> (Vec<ResourceKey>, Vec<ResourceKey>) {
        let EagerReleaseState {
            releases, stay_min, ..
        } = &mut *self.0.lock();
        let now = Instant::now();
        let overdue = releases.extract_if(|_, release| now > release.since + EAGER_RELEASE_MAX);
        let overdue = overdue.map(|(key, _)| key).collect();
        releases.shrink_to(4 * releases.len() + MANY_RESOURCES);
        let due = releases
            .iter()
            .filter(|(_, release)| release.has_admitted && now >= release.since + *stay_min);
        (due.map(|(key, _)| *key).collect(), overdue)
    }
}

impl Keeper {
    /// Whether the gate should leave this resource right after a new holder's requests.
    pub(super) fn prefers_eager_release(&self, name: &str, format: TokenFormat) -> bool {
        self.in_use.len() > MANY_RESOURCES
            || self
                .fences
                .eager_releases
                .0
                .lock()
                .rules
                .expiry_of(name, format)
                .is_some()
    }

    /// Leaves the resources whose release is due and that no request uses. Returns the age of the youngest release that
    /// is still planned. Only the thread that calls [`EagerReleases::plan`] may call this, so that no release is
    /// cancelled meanwhile.
    pub(super) fn release_eagerly(&self) -> Option<Duration> {
        let (mut due, overdue) = self.fences.eager_releases.take_due();
        for fence in overdue.into_iter().filter_map(|key| self.fences.at(key)) {
            let _locked = fence.active();
            fence.fast_path.set_eager_release(false);
        }
        // The first call only marks the fence as idle. The second leaves it, if no request has used it in between.
        due.retain(|key| (0..2).any(|_| self.leave_if_unused(*key)));
        let mut state = self.fences.eager_releases.0.lock();
        for key in &due {
            state.releases.remove(key);
        }
        state
            .releases
            .values()
            .map(|release| release.since)
            .max()
            .map(|since| since.elapsed())
    }
}

/// A gate that uses more resources than this applies eager release to all new holders, even without `forget_after`.
const MANY_RESOURCES: usize = 64;
/// If a resource is still in use this long after the join, its eager release is cancelled. Its requests then need no
/// pin.
const EAGER_RELEASE_MAX: Duration = Duration::from_secs(1);
/// The constant part of the growth of `stay_min`, each time a holder comes back.
const STAY_STEP: Duration = Duration::from_micros(200);

//! The resources that one of several active gates leaves right after a new holder's requests, as with a lock for each
//! order. The next holder then finds no user, whichever gate it comes to.
//!
//! A holder that comes again makes the gate join without a raise, and then the gate stays as long as usual. Each
//! request pins a brief fence, so an early leave cuts none.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Fence, Keeper};
use crate::base::TokenFormat;
use crate::decide::fence::ResourceKey;
use crate::decide::rules::ForgetPolicy;

/// The brief fences. No other lock is taken while this one is held.
#[derive(Debug, Default)]
pub(super) struct EagerReleases(Mutex<EagerReleaseState>);

#[derive(Debug, Default)]
struct EagerReleaseState {
    rules: Arc<ForgetPolicy>,
    releases: HashMap<ResourceKey, EagerRelease>,
    /// The shortest stay. It grows while more than about a tenth of the holders come again.
    stay_min: Duration,
}

#[derive(Debug)]
struct EagerRelease {
    since: Instant,
    /// A pipeline raises marks long before the turn of their commands.
    has_admitted: bool,
}

impl EagerReleases {
    pub(super) fn set_rules(&self, rules: &Arc<ForgetPolicy>) {
        self.0.lock().rules = Arc::clone(rules);
    }

    /// The gate has joined a resource. The caller holds the fence's lock.
    pub(super) fn plan(&self, key: ResourceKey, is_eager_release: bool) {
        let mut state = self.0.lock();
        if is_eager_release {
            let (since, has_admitted) = (Instant::now(), false);
            state.releases.insert(key, EagerRelease { since, has_admitted });
            state.stay_min = state.stay_min * 63 / 64;
        } else {
            state.releases.remove(&key);
        }
    }

    /// A request has got its flight at this fence.
    pub(super) fn record_admission(&self, fence: &Fence<'_>) {
        if fence.door.is_eager_release()
            && let Some(release) = self.0.lock().releases.get_mut(&fence.key())
        {
            release.has_admitted = true;
        }
    }

    /// A join has found its request's token as the mark.
    pub(super) fn record_return(&self) {
        let stay_min = &mut self.0.lock().stay_min;
        *stay_min = (*stay_min + *stay_min / 8 + STAY_STEP).min(EAGER_RELEASE_MAX / 2);
    }

    /// The fences that may go, and those that have been in use for too long.
    fn take_due(&self) -> (Vec<ResourceKey>, Vec<ResourceKey>) {
        let (
            EagerReleaseState {
                releases, stay_min, ..
            },
            now,
        ) = (&mut *self.0.lock(), Instant::now());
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

    /// Leaves the brief resources that no request uses, and gives the age of the youngest other one. Only the thread
    /// of [`EagerReleases::plan`] may call it, so that no fence stops being brief meanwhile.
    pub(super) fn release_eagerly(&self) -> Option<Duration> {
        let (mut due, overdue) = self.fences.eager_releases.take_due();
        for fence in overdue.into_iter().filter_map(|key| self.fences.at(key)) {
            let _locked = fence.active();
            fence.door.set_eager_release(false);
        }
        // A door goes at the second look without a use.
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

/// A gate that uses more resources takes those of new holders for brief, also without `forget_after`.
const MANY_RESOURCES: usize = 64;
/// A resource that is in use for longer gets the usual stay, and its requests need no pin any more.
const EAGER_RELEASE_MAX: Duration = Duration::from_secs(1);
const STAY_STEP: Duration = Duration::from_micros(200);

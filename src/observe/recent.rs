//! The latest refusals and hand-overs, for an operator who looks after an incident. They are kept also while
//! no client listens to the events: in memory only, and in bounded numbers. No decision depends on them.
//! `recent/traffic/` counts the same refusals by their kinds, together with the requests that are observed or unmatched.
//!
//! A reader holds a lock only to copy pointers. It searches and sorts after that, so requests don't wait for
//! a search.

mod fair;
mod timeline;
pub(crate) mod traffic;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;

use self::fair::{FairMap, Share};
pub use self::timeline::{Cause, HandOver, Timeline};
use super::events::{Raise, Refusal, Refused, Text};
use super::statement::{Raiser, Remarks};
use crate::base::clock::wall_ms;
use crate::base::reason::WENT_BACK;

/// How many different refusals are kept.
const REFUSALS_MAX: usize = 2048;
/// How many resources have a time line.
const TIMELINES_MAX: usize = 4096;

/// The latest refusals and hand-overs of this process.
#[derive(Debug)]
pub struct RecentActivity {
    /// When the process began, in milliseconds since 1970.
    pub since_ms: u64,
    /// Its key is secret, so a client can't make two entries collide.
    hasher: RandomState,
    refusals: Mutex<FairMap<(RepeatedRefusal, Remarks)>>,
    timelines: Mutex<FairMap<Succession>>,
}

/// A time line, and the raiser of each of its hand-overs.
#[derive(Clone, Debug)]
pub(crate) struct Succession {
    pub(crate) timeline: Arc<Timeline>,
    pub(crate) raisers: Arc<Vec<Raiser>>,
}

/// The refusals of one client with the same statement, rule, reason, resource and token.
#[derive(Clone, Debug)]
pub struct RepeatedRefusal {
    /// Stays the same while the process runs.
    pub id: u64,
    /// How often the client was refused.
    pub count: u64,
    /// The first time, in milliseconds since 1970.
    pub first_ms: u64,
    /// The latest time.
    pub last_ms: u64,
    /// The first of these refusals since the highest token last changed.
    pub example: Arc<Example>,
}

/// One refusal that stands for its repetitions.
#[derive(Debug)]
pub struct Example {
    /// The refusal, as its event has it.
    pub refused: Refused,
    /// See [`Refusal::subject`].
    pub subject: Option<Text>,
    /// The reason in words.
    pub detail: Text,
}

impl Default for RecentActivity {
    fn default() -> Self {
        RecentActivity {
            since_ms: wall_ms(),
            hasher: RandomState::new(),
            refusals: Mutex::new(FairMap::new(REFUSALS_MAX)),
            timelines: Mutex::new(FairMap::new(TIMELINES_MAX)),
        }
    }
}

impl RecentActivity {
    /// All refusals that are kept, in no order.
    #[must_use]
    pub fn refusals(&self) -> Vec<RepeatedRefusal> {
        self.refusals
            .lock()
            .values()
            .map(|(one, _)| one.clone())
            .collect()
    }

    pub(crate) fn refusals_with_remarks(&self) -> Vec<(RepeatedRefusal, Remarks)> {
        self.refusals.lock().values().cloned().collect()
    }

    /// All time lines that are kept, in no order.
    #[must_use]
    pub fn timelines(&self) -> Vec<Arc<Timeline>> {
        self.successions().into_iter().map(|one| one.timeline).collect()
    }

    pub(crate) fn successions(&self) -> Vec<Succession> {
        self.timelines.lock().values().cloned().collect()
    }

    /// The time line of a resource, if it is kept.
    #[must_use]
    pub fn timeline(&self, resource: &str) -> Option<Arc<Timeline>> {
        self.succession(resource).map(|one| one.timeline)
    }

    pub(crate) fn succession(&self, resource: &str) -> Option<Succession> {
        let key = self.hasher.hash_one(resource);
        self.timelines.lock().get(key).cloned()
    }

    /// Keeps a refusal. A repetition is only counted.
    pub(super) fn note_refusal(&self, refusal: Refusal<'_>, remarks: &Remarks) {
        let share = Share(
            self.hasher
                .hash_one((refusal.client, refusal.listener, refusal.reason)),
        );
        // Without a resource, only the request tells two refusals apart.
        let request = (refusal.method, refusal.path, refusal.command, refusal.subject);
        let about = refusal.resource.ok_or(request);
        let id = self.hasher.hash_one((
            share,
            refusal.rule,
            refusal.observed,
            about,
            refusal.token,
            &remarks.client,
        ));
        let now_ms = wall_ms();
        let mut refusals = self.refusals.lock();
        let new = || RepeatedRefusal {
            id,
            count: 0,
            first_ms: now_ms,
            last_ms: now_ms,
            example: Example::of(refusal),
        };
        let (kept, kept_remarks) = refusals.touch(id, share, || (new(), Remarks::default()));
        // The latest ones, because the advice ends when the reader writes.
        kept_remarks.clone_from(remarks);
        kept.count += 1;
        kept.last_ms = kept.last_ms.max(now_ms);
        let has_new_cause =
            refusal.detail.starts_with(WENT_BACK) && !kept.example.detail.starts_with(WENT_BACK);
        if has_new_cause || kept.example.refused.highest.as_deref() != refusal.highest {
            kept.example = Example::of(refusal);
        }
    }

    /// Keeps a raise that has become durable.
    pub(super) fn note_raise(&self, raise: &Raise<'_>, raiser: &Raiser) {
        let text = |token| Text::of(raise.format.show(token));
        let (by, drained) = (raise.by, raise.drained);
        let cause = Cause::Raise { by, drained };
        let (token, before) = (text(raise.token), raise.before.map(text));
        self.keep(raise.resource, token, before, cause, raiser.clone());
    }

    /// Keeps a change of a mark from `before` to `token`.
    pub fn note_hand_over(&self, resource: &str, token: Text, before: Option<Text>, cause: Cause) {
        self.keep(resource, token, before, cause, Raiser::default());
    }

    fn keep(&self, resource: &str, token: Text, before: Option<Text>, cause: Cause, raiser: Raiser) {
        // First marks have their own share, so that a flood of new names spares the real hand-overs.
        let share = Share(self.hasher.hash_one((cause.client(), before.is_some())));
        let key = self.hasher.hash_one(resource);
        let hand_over = HandOver {
            at_ms: wall_ms(),
            token,
            before,
            cause,
        };
        let mut timelines = self.timelines.lock();
        let kept = timelines.touch(key, share, || Succession {
            timeline: Arc::new(Timeline::new(resource)),
            raisers: Arc::new(Vec::with_capacity(1)),
        });
        Arc::make_mut(&mut kept.timeline).push(hand_over);
        let raisers = Arc::make_mut(&mut kept.raisers);
        if raisers.len() == kept.timeline.hand_overs.len() {
            raisers.remove(0);
        }
        raisers.push(raiser);
    }
}

impl Example {
    fn of(refusal: Refusal<'_>) -> Arc<Example> {
        Arc::new(Example {
            refused: Refused::of(refusal),
            subject: refusal.subject.map(Text::of),
            detail: Text::of(refusal.detail),
        })
    }
}

//! The latest refusals and *hand-overs*, for an operator who investigates an incident. A hand-over is a change of a
//! resource's mark (its highest token): a *raise* to a higher token, or an operator's reset.
//!
//! Unlike events, these records are kept even while nobody subscribes: in memory only, and in bounded numbers. No
//! decision depends on them. `recent/traffic/` counts the same refusals by kind, together with the observed and
//! unmatched requests.
//!
//! A reader holds a lock only to copy pointers. It searches and sorts after that, so requests don't wait for
//! a search.

mod fair;
mod timeline;
pub(crate) mod traffic;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;

use self::fair::{FairMap, ShareId};
pub(crate) use self::timeline::{HandOver, HandOverCause, MarkTimeline};
use super::events::{BoundedText, RaiseDetails, RefusalDetails, RefusedEvent};
use super::statement::{EventRemarks, RaiserInfo};
use crate::base::clock::wall_ms;
use crate::base::reason::TOKENS_WENT_BACK_DETAIL;

/// How many different refusals are kept.
const REFUSALS_MAX: usize = 2048;
/// How many resources have a timeline.
const TIMELINES_MAX: usize = 4096;

/// The latest refusals and hand-overs of this process.
#[derive(Debug)]
pub(crate) struct RecentActivity {
    /// When the process began, in milliseconds since 1970.
    pub(crate) since_ms: u64,
    /// The hasher's key is secret, so a client can't make two entries collide.
    hasher: RandomState,
    refusals: Mutex<FairMap<RepeatedRefusal>>,
    timelines: Mutex<FairMap<Arc<MarkTimeline>>>,
}

/// Repeated refusals of one client. They agree in rule, reason, resource, token, and the client's self-description.
#[derive(Clone, Debug)]
pub(crate) struct RepeatedRefusal {
    /// Stays the same while the process runs.
    pub(crate) id: u64,
    /// How often the client was refused.
    pub(crate) count: u64,
    /// The first time, in milliseconds since 1970.
    pub(crate) first_ms: u64,
    /// The latest time.
    pub(crate) last_ms: u64,
    /// The first of these refusals since the highest token last changed.
    pub(crate) example: Arc<RefusalExample>,
    /// The remarks on the latest of them.
    pub(crate) remarks: EventRemarks,
}

/// One refusal that stands for its repetitions.
#[derive(Debug)]
pub(crate) struct RefusalExample {
    /// The refusal, as its event has it.
    pub(crate) refused: RefusedEvent,
    /// See [`RefusalDetails::subject`].
    pub(crate) subject: Option<BoundedText>,
    /// The reason in words.
    pub(crate) detail: BoundedText,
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
    pub(crate) fn refusals(&self) -> Vec<RepeatedRefusal> {
        self.refusals.lock().values().cloned().collect()
    }

    /// All timelines that are kept, in no order.
    pub(crate) fn timelines(&self) -> Vec<Arc<MarkTimeline>> {
        self.timelines.lock().values().cloned().collect()
    }

    /// The timeline of a resource, if it is kept.
    pub(crate) fn timeline(&self, resource: &str) -> Option<Arc<MarkTimeline>> {
        let key = self.hasher.hash_one(resource);
        self.timelines.lock().get(key).cloned()
    }

    /// Keeps a refusal. A repetition is only counted.
    pub(super) fn record_refusal(&self, refusal: RefusalDetails<'_>, remarks: &EventRemarks) {
        let share = ShareId(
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
            example: RefusalExample::of(refusal),
            remarks: EventRemarks::default(),
        };
        let kept = refusals.touch(id, share, new);
        // Keep the latest remarks, because they can change. For example, the advice that a mere read has raised the
        // mark no longer applies once that reader has written.
        kept.remarks.clone_from(remarks);
        kept.count += 1;
        kept.last_ms = kept.last_ms.max(now_ms);
        let has_new_cause = refusal.detail.starts_with(TOKENS_WENT_BACK_DETAIL)
            && !kept.example.detail.starts_with(TOKENS_WENT_BACK_DETAIL);
        if has_new_cause || kept.example.refused.highest.as_deref() != refusal.highest {
            kept.example = RefusalExample::of(refusal);
        }
    }

    /// Keeps a raise that has become durable.
    pub(super) fn record_raise(&self, raise: &RaiseDetails<'_>, raiser: &RaiserInfo) {
        let text = |token| BoundedText::of(raise.format.show(token));
        let by = raise.by;
        let drained = raise.drained;
        let cause = HandOverCause::Raise {
            by,
            drained,
            raiser: raiser.clone(),
        };
        let token = text(raise.token);
        let before = raise.before.map(text);
        self.record_hand_over(raise.resource, token, before, cause);
    }

    /// Keeps a change of a mark from `before` to `token`.
    pub(crate) fn record_hand_over(
        &self,
        resource: &str,
        token: BoundedText,
        before: Option<BoundedText>,
        cause: HandOverCause,
    ) {
        // A full `FairMap` evicts from its largest share. The first marks of resources count towards a separate share,
        // so that a flood of new names doesn't evict the real hand-overs.
        let share = ShareId(self.hasher.hash_one((cause.client(), before.is_some())));
        let key = self.hasher.hash_one(resource);
        let hand_over = HandOver {
            at_ms: wall_ms(),
            token,
            before,
            cause,
        };
        let mut timelines = self.timelines.lock();
        let kept = timelines.touch(key, share, || Arc::new(MarkTimeline::new(resource)));
        Arc::make_mut(kept).push(hand_over);
    }
}

impl RefusalExample {
    fn of(refusal: RefusalDetails<'_>) -> Arc<RefusalExample> {
        Arc::new(RefusalExample {
            refused: RefusedEvent::of(refusal),
            subject: refusal.subject.map(BoundedText::of),
            detail: BoundedText::of(refusal.detail),
        })
    }
}

//! Shuts a keeper down when its *term* is over, the period in which this gate may admit writes. The keeper (which
//! admits all requests) lets nothing more through, and gives up the responses that it waits for.
//!
//! Where all gates are active, the other gates can take a healthy gate for dead, and *retire* it. They then wait for
//! its lease, `owner_ttl`, so it may keep its connections open until that has passed. The gate uses this time to
//! receive the responses to its writes. Without them, new lock holders would have to wait for the configured time
//! `settle_after`.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::{Keeper, WorkKind};
use crate::base::clock::boot_now;
use crate::marks::ledger::UsageTracking;

impl Keeper {
    /// Stops the keeper's threads at the end of its term. Its requests end at once, or after the last responses have come.
    pub(super) fn retire(self: &Arc<Self>) {
        self.timer.stop();
        self.sweeper.stop();
        let keeper = Arc::clone(self);
        let expire_later = move || {
            while keeper.awaits_responses() {
                thread::sleep(POLL_PERIOD);
            }
            keeper.expire();
        };
        let thread = thread::Builder::new().name("last-answers".to_owned());
        if !self.awaits_responses() || thread.spawn(expire_later).is_err() {
            self.expire();
        }
    }

    fn awaits_responses(&self) -> bool {
        let UsageTracking::Shared(group) = self.ledger.recovery_record().usage_tracking else {
            return false;
        };
        let has_committed = |key| {
            self.fences
                .at(key)
                .is_some_and(|fence| fence.fast_path.committed() > 0)
        };
        // Wait only for writes that end by themselves. A session has no last response.
        boot_now().plus(POLL_PERIOD) < group.reset_deadline()
            && self.work.count(&[WorkKind::Write]) > 0
            && self.in_use.keys().into_iter().any(has_committed)
    }
}

const POLL_PERIOD: Duration = Duration::from_millis(20);

//! The end of a keeper whose tenure is over. It sends nothing more, and gives up the answers that it waits for.
//!
//! A gate that the others have retired by mistake may keep its connections for as long as if it had not noticed.
//! It uses that time for the answers to its writes: without them, new holders would wait for `settle_after`.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::{Keeper, WorkKind};
use crate::base::clock::boot_now;
use crate::marks::ledger::UsageTracking;

impl Keeper {
    /// The tenure is over. The keeper does nothing more, and the timer stops too.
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
        let UsageTracking::Shared(group) = self.ledger.footprint().usage_tracking else {
            return false;
        };
        let has_committed = |key| {
            self.fences
                .at(key)
                .is_some_and(|fence| fence.door.committed() > 0)
        };
        // A session has no last answer.
        boot_now().plus(POLL_PERIOD) < group.reset_deadline()
            && self.work.count(&[WorkKind::Write]) > 0
            && self.in_use.keys().into_iter().any(has_committed)
    }
}

const POLL_PERIOD: Duration = Duration::from_millis(20);

//! The keeper's timer thread. A change of a resource's highest token (a raise or a reset) may have to wait until a
//! given moment, and this thread then *advances* it. Such a moment comes when a write with a lost response can't take
//! effect any more, when the wait after a crash ends, or when a failed attempt to store the token is retried. The timer
//! may fire late, but never early.
//!
//! Every few seconds the thread also drops old sessions that nothing waits for, and gives up unused resources.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Keeper;
use crate::base::{Clock, Moment};
use crate::decide::fence::ResourceKey;

/// The resources that have to be advanced later, each with its moment.
#[derive(Debug)]
pub(crate) struct FenceTimer {
    clock: Clock,
    schedule: Mutex<TimerSchedule>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct TimerSchedule {
    /// Resources by their moment. The number keeps entries of the same moment apart.
    due: BTreeMap<(Moment, u64), ResourceKey>,
    next_number: u64,
    stopped: bool,
}

impl FenceTimer {
    /// A timer whose thread is not running yet; see [`FenceTimer::start`].
    pub(crate) fn new(clock: Clock) -> FenceTimer {
        FenceTimer {
            clock,
            schedule: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Starts the thread of the timer of `keeper`. It ends with [`FenceTimer::stop`] or with the keeper.
    pub(crate) fn start(keeper: &Arc<Keeper>) {
        let weak = Arc::downgrade(keeper);
        std::thread::Builder::new()
            .name("fencegate-timer".into())
            .spawn(move || run(&weak))
            .expect("a thread can be started at the start of the process");
    }

    /// Schedules the resource `key` to be advanced at the moment `at`.
    pub(crate) fn at(&self, at: Moment, key: ResourceKey) {
        let mut schedule = self.schedule.lock();
        let number = schedule.next_number;
        schedule.next_number += 1;
        schedule.due.insert((at, number), key);
        drop(schedule);
        self.changed.notify_one();
    }

    /// Ends the thread.
    pub(crate) fn stop(&self) {
        self.schedule.lock().stopped = true;
        self.changed.notify_one();
    }

    /// Returns a resource that is due, or waits for at most a second, so that the thread notices a dropped keeper.
    fn next(&self) -> TimerEvent {
        let mut schedule = self.schedule.lock();
        if schedule.stopped {
            return TimerEvent::Stopped;
        }
        let now = self.clock.now();
        let latest = now.plus(WAIT_MAX);
        let until = match schedule.due.first_entry() {
            Some(first) if first.key().0 <= now => return TimerEvent::Due(first.remove()),
            Some(first) => first.key().0.min(latest),
            None => latest,
        };
        self.changed.wait_until(&mut schedule, self.clock.instant(until));
        TimerEvent::Nothing
    }
}

enum TimerEvent {
    Due(ResourceKey),
    Nothing,
    Stopped,
}

/// The interval of the clean-up. The gate gives a resource up at the second clean-up without a use.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(4);
const WAIT_MAX: Duration = Duration::from_secs(1);

fn run(keeper: &Weak<Keeper>) {
    let mut tidied_at = Moment::default();
    while let Some(keeper) = keeper.upgrade() {
        if keeper.clock.now().since(tidied_at) >= CLEANUP_INTERVAL {
            keeper.close_orphans();
            keeper.leave_unused();
            tidied_at = keeper.clock.now();
        }
        match keeper.timer.next() {
            TimerEvent::Due(key) => {
                // A resource that was removed from the table has no change to continue.
                if let Some(fence) = keeper.fences.at(key) {
                    keeper.advance(&fence);
                }
            }
            TimerEvent::Nothing => {}
            TimerEvent::Stopped => return,
        }
    }
}

//! The *overtime* of a graceful shutdown: while long work keeps this process alive, it goes on serving all clients.
//!
//! No other instance can take over while this one has writes in flight, or *in doubt*: their response was lost, and
//! they may still take effect. If the listeners closed first, one long upload or one lost response would stop the
//! writes to all resources. If another active gate serves, there is no overtime.
//!
//! The overtime runs in rounds. Each round waits for the work that was under way at its beginning. The overtime ends
//! after a short round, because then the listeners can close without a long pause.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::marks::keeper::{Keeper, WorkKind};

/// Decides when the listeners close.
#[derive(Debug)]
pub(crate) struct StopOvertime {
    /// The end of `shutdown_timeout`.
    deadline: Instant,
    /// The latest end of the overtime. Sessions and the last writes need the time after it.
    until: Instant,
    /// Whether to wait for requests other than writes too, such as a download. Such a request delays the next instance.
    /// The exception is state shared in etcd: the next instance then takes over while this process still runs.
    waits_for_requests: bool,
    round_began: Instant,
    /// The end of the wait for this round.
    round_until: Instant,
    long_rounds: u32,
}

impl StopOvertime {
    /// Begins the first round. `is_shared` says whether other instances can take over through etcd. `left` is the rest
    /// of `shutdown_timeout`.
    pub(crate) fn begin(keeper: &Keeper, is_shared: bool, left: Range<Instant>) -> StopOvertime {
        let now = left.start;
        let timeout = left.end.saturating_duration_since(now);
        let until = now + (timeout - FINAL_STEPS_RESERVE.min(timeout / 2));
        keeper.work.next_round();
        StopOvertime {
            deadline: now + timeout,
            until,
            waits_for_requests: !is_shared,
            round_began: now,
            round_until: until,
            long_rounds: 0,
        }
    }

    /// Whether the listeners stay open. Poll it until it returns false.
    pub(crate) fn should_continue(&mut self, keeper: &Keeper, now: Instant) -> bool {
        let wants_round = match self.has_earlier_work(keeper) {
            true => now < self.round_until,
            false => self.next_round(keeper, now),
        };
        let settles_in = keeper.doubts.settles_in();
        // A write that stays in doubt past the deadline makes the stop unclean in any case, so don't wait for it.
        let awaits_doubt = !settles_in.is_zero() && now + settles_in < self.deadline;
        now < self.until && (wants_round || awaits_doubt)
    }

    /// Whether work that began before the present round is still under way, and is worth waiting for. Sessions
    /// have had their own wait before the overtime.
    fn has_earlier_work(&self, keeper: &Keeper) -> bool {
        keeper.work.has_earlier_work(&[WorkKind::Write])
            || self.waits_for_requests && keeper.work.has_earlier_work(&[WorkKind::Request])
    }

    /// Begins the next round. Returns whether that round is worth waiting for.
    fn next_round(&mut self, keeper: &Keeper, now: Instant) -> bool {
        let was_long = now.duration_since(self.round_began) >= LONG_WAIT_MIN;
        self.long_rounds += u32::from(was_long);
        keeper.work.next_round();
        self.round_began = now;
        // This round's work began during the stop. It gets half of the remaining time, so that later writes can end too.
        self.round_until = now + self.until.saturating_duration_since(now) / 2;
        was_long && self.long_rounds < LONG_ROUNDS_MAX
    }
}

/// A round or a wait of at least this time counts as long. Shorter work delays nobody noticeably.
pub(crate) const LONG_WAIT_MIN: Duration = Duration::from_millis(250);
/// The overtime ends after so many long rounds, because under a steady load of long writes no round is short.
const LONG_ROUNDS_MAX: u32 = 3;
/// The part of `shutdown_timeout` that is kept for the steps after the overtime.
const FINAL_STEPS_RESERVE: Duration = Duration::from_secs(2);

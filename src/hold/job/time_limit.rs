//! The state machine of `fencegate hold --at-most`. If the job (the user's command) still runs at the limit, it gets
//! TERM, and KILL after the grace period. The caller passes the time in, and sends the signals.

use std::time::Duration;

use crate::base::Moment;

pub(in crate::hold) struct TimeLimit {
    at_most: Duration,
    grace: Duration,
    state: TimeLimitState,
}

#[derive(Clone, Copy)]
enum TimeLimitState {
    Running { until: Moment },
    Terminated { kill_at: Moment },
    Killed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TimeLimitAction {
    Terminate,
    /// Send KILL. This is due again and again, because a process may have forked just before it was killed.
    Kill,
}

impl TimeLimit {
    pub(in crate::hold) fn new(at_most: Duration, grace: Duration, start: Moment) -> TimeLimit {
        let until = start.plus(at_most);
        TimeLimit {
            at_most,
            grace,
            state: TimeLimitState::Running { until },
        }
    }

    /// The signal that is due now for a job that still runs.
    pub(super) fn due(&mut self, now: Moment) -> Option<TimeLimitAction> {
        match self.state {
            TimeLimitState::Running { until } if now >= until => {
                // Count from now, so that the job gets its whole grace period even if `hold` was suspended.
                let kill_at = now.plus(self.grace);
                self.state = TimeLimitState::Terminated { kill_at };
                Some(TimeLimitAction::Terminate)
            }
            TimeLimitState::Terminated { kill_at } if now >= kill_at => {
                self.state = TimeLimitState::Killed;
                Some(TimeLimitAction::Kill)
            }
            TimeLimitState::Killed => Some(TimeLimitAction::Kill),
            TimeLimitState::Running { .. } | TimeLimitState::Terminated { .. } => None,
        }
    }

    /// Why the job was ended, if this limit was the cause.
    pub(super) fn exceeded(&self) -> Option<String> {
        let how = match self.state {
            TimeLimitState::Running { .. } => return None,
            TimeLimitState::Terminated { .. } => "ended",
            TimeLimitState::Killed => "killed",
        };
        Some(format!(
            "the job was {how}, because it still ran after --at-most {:?}",
            self.at_most
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{TimeLimit, TimeLimitAction};
    use crate::base::clock::boot_now;

    #[test]
    fn the_grace_begins_with_the_term_however_late_that_is() {
        let start = boot_now();
        let mut limit = TimeLimit::new(Duration::from_secs(60), Duration::from_secs(5), start);
        let mut due = |seconds| limit.due(start.plus(Duration::from_secs(seconds)));
        let steps = [59, 100, 104, 105, 106].map(&mut due);
        let terminate = Some(TimeLimitAction::Terminate);
        let kill = Some(TimeLimitAction::Kill);
        assert_eq!(steps, [None, terminate, None, kill, kill]);
    }
}

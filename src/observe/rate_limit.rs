//! Rate limits for log lines and events that clients or a broken backend can cause again and again. Each limit has a
//! window of one second, and counts what it leaves out, so that the next line can report the number.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Counts the events in a window of one second, up to a limit.
#[derive(Debug, Default)]
pub(super) struct RateWindow {
    /// When the second began; `None` before the first event.
    pub(super) since: Option<Instant>,
    used: u32,
    /// How many events were over the limit, until the caller takes the number.
    pub(super) left_out: u64,
}

impl RateWindow {
    pub(super) const fn new() -> RateWindow {
        RateWindow {
            since: None,
            used: 0,
            left_out: 0,
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.since
            .is_none_or(|since| now.duration_since(since) >= Duration::from_secs(1))
    }

    /// Counts an event. Returns whether there were fewer than `max` before it. Begins the next second if this
    /// one is over.
    pub(super) fn try_acquire(&mut self, now: Instant, max: u32) -> bool {
        if self.is_over(now) {
            self.since = Some(now);
            self.used = 0;
        }
        let room = self.used < max;
        match room {
            true => self.used += 1,
            false => self.left_out += 1,
        }
        room
    }

    /// Counts a log line. Returns `None` if it is to be left out, or else the number of lines left out before it.
    pub(super) fn pass(&mut self, now: Instant, max: u32) -> Option<u64> {
        let room = self.try_acquire(now, max);
        room.then(|| std::mem::take(&mut self.left_out))
    }
}

/// Lets one log line through in a second, and counts the others. Each place in the code that logs such a line
/// has its own `LogRateLimiter`.
#[derive(Debug, Default)]
pub(crate) struct LogRateLimiter(Mutex<RateWindow>);

impl LogRateLimiter {
    /// A limiter that has let no line through yet.
    #[must_use]
    pub(crate) const fn new() -> LogRateLimiter {
        LogRateLimiter(Mutex::new(RateWindow::new()))
    }

    /// The number of lines that were left out since the last one, or `None` if this line is to be left out
    /// too.
    #[must_use]
    pub(crate) fn next(&self) -> Option<u64> {
        self.at(Instant::now())
    }

    fn at(&self, now: Instant) -> Option<u64> {
        self.0.lock().pass(now, 1)
    }
}

/// Logs as `tracing::info!` and its siblings do, but at most one line a second from this place in the code.
/// The next line says how many were left out.
macro_rules! paced {
    ($level:ident, $($line:tt)+) => {{
        static PACE: $crate::observe::LogRateLimiter = $crate::observe::LogRateLimiter::new();
        if let Some(left_out) = PACE.next() {
            let left_out = Some(left_out).filter(|lines| *lines > 0);
            tracing::$level!(left_out, $($line)+);
        }
    }};
}
pub(crate) use paced;

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::LogRateLimiter;

    #[test]
    fn one_line_a_second_says_how_many_were_left_out() {
        let pace = LogRateLimiter::new();
        let start = Instant::now();
        let second = Duration::from_secs(1);
        assert_eq!(pace.at(start), Some(0));
        assert_eq!([pace.at(start), pace.at(start + second / 2)], [None, None]);
        assert_eq!(pace.at(start + second), Some(2));
        assert_eq!(pace.at(start + 3 * second), Some(0));
    }
}

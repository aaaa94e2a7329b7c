//! Which database and TCP sessions a stop with `version: 2` waits for, and for how long.
//!
//! Only the sessions count that were open when the wait began. First it waits for those of holders, and for one
//! transaction of each other session. A busy pool is never idle as a whole. So after that, each session ends in its
//! next pause.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::gate::SessionState;

#[derive(Debug)]
pub struct SessionWait {
    sessions: Vec<Arc<SessionState>>,
    until: Instant,
    closes_at_rest: bool,
}

impl SessionWait {
    /// For those of these sessions whose clients have spoken.
    pub fn begin(mut sessions: Vec<Arc<SessionState>>, shutdown_timeout: Duration) -> SessionWait {
        sessions.retain(|session| session.is_described());
        let settle_after = sessions.iter().map(|session| session.settle_after).max();
        let patience = patience(shutdown_timeout, settle_after.unwrap_or_default());
        SessionWait::until(Instant::now() + patience, sessions)
    }

    /// The short wait for sessions that have begun since this one did. Without it, a new holder would be cut in its
    /// login, because it ends the last session that the stop has waited for.
    pub fn for_newcomers(&self, sessions: Vec<Arc<SessionState>>) -> SessionWait {
        SessionWait::until(self.until.min(Instant::now() + NEWCOMERS_MAX), sessions)
    }

    fn until(until: Instant, sessions: Vec<Arc<SessionState>>) -> SessionWait {
        sessions.iter().for_each(|session| session.watch());
        SessionWait {
            sessions,
            until,
            closes_at_rest: false,
        }
    }

    /// Waits for at most `pause`. False if the wait is over.
    pub async fn goes_on(&mut self, pause: Duration) -> bool {
        if self.awaited().next().is_none() {
            self.close_at_rest();
        }
        let Some(session) = self.awaited().next().filter(|_| Instant::now() < self.until) else {
            return false;
        };
        // The end is noticed at once, so that a job's next connection finds the port closed and is not cut.
        let _has_ended = tokio::time::timeout(pause, session.ended()).await;
        true
    }

    /// From now on the sessions end between two transactions, except those of holders.
    pub fn close_at_rest(&mut self) {
        if !std::mem::replace(&mut self.closes_at_rest, true) {
            self.sessions.iter().for_each(|session| session.close_at_rest());
        }
    }

    pub fn give_up(&mut self) {
        self.until = Instant::now();
    }

    /// Says whom the stop waits for.
    pub fn log_awaited(&self) {
        tracing::info!(
            sessions = self.awaited().count(),
            seconds_left = self.until.saturating_duration_since(Instant::now()).as_secs(),
            "the stop waits for open transactions and for the sessions of holders; another SIGTERM ends this wait"
        );
        self.log_each("the stop waits for a session");
    }

    /// Says for whom the wait was too short.
    pub fn log_unfinished(&self) {
        self.log_each("the stop waits no longer for a session, and closes it");
    }

    fn log_each(&self, message: &str) {
        self.awaited()
            .take(NAMED_MAX)
            .for_each(|session| session.log(message));
    }

    fn awaited(&self) -> impl Iterator<Item = &Arc<SessionState>> {
        self.sessions.iter().filter(|session| session.is_awaited())
    }
}

/// A session that is cut can leave a doubt, which has to end within `shutdown_timeout` too.
fn patience(shutdown_timeout: Duration, settle_after: Duration) -> Duration {
    match shutdown_timeout.saturating_sub(settle_after) {
        Duration::ZERO => shutdown_timeout / 2,
        spare => spare - CLOSING.min(spare / 2),
    }
}

/// The time for closing the sessions.
const CLOSING: Duration = Duration::from_secs(2);
const NEWCOMERS_MAX: Duration = Duration::from_secs(2);
const NAMED_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::{Duration, patience};

    #[test]
    fn the_wait_leaves_time_for_a_doubt_if_there_is_any() {
        for (timeout, settle_after, expected) in [(600, 60, 538), (75, 60, 13), (62, 60, 1), (30, 60, 15)] {
            let found = patience(Duration::from_secs(timeout), Duration::from_secs(settle_after));
            assert_eq!(found, Duration::from_secs(expected));
        }
    }
}

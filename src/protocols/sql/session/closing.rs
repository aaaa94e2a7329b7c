//! Chooses the moment at which a graceful shutdown closes a database session.
//!
//! Right after a response is a bad moment. Many pools reset a connection after its `COMMIT`. If that fails, they report an
//! error for work that is committed. Other pools have just tested the connection, and now rely on it. So the session ends
//! during a pause of its client, when it probably lies idle in its pool. The longer the gate has waited for a pause, the
//! shorter the pause that it accepts.

use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(super) struct GracefulClose {
    /// When the session was first at rest (no statement or transaction open) during the shutdown.
    first_rest: Option<Instant>,
    /// Set while the session is at rest.
    pause_ends: Option<Instant>,
    /// The work since the last rest has had a transaction.
    had_transaction: bool,
    /// The client has made no pause within [`PAUSE_WAIT_MAX`], so its next request is its last one.
    is_overdue: bool,
}

/// What the session waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SessionWaitState {
    /// For its client, outside a transaction.
    AtRest,
    /// For its client, inside a transaction.
    InTransaction,
    /// For the end of a statement, or of its response.
    AtWork { in_transaction: bool },
}

impl GracefulClose {
    /// When the session ends if nothing moves until then.
    pub(super) fn deadline(&mut self, waiting: SessionWaitState, now: Instant) -> Option<Instant> {
        match waiting {
            SessionWaitState::AtRest if self.pause_ends.is_some() => {}
            SessionWaitState::AtRest => self.pause_ends = Some(now + self.begin_pause(now)),
            // The server rolls this transaction back, so the client's error is true.
            SessionWaitState::InTransaction if self.is_overdue => return Some(now),
            SessionWaitState::InTransaction => self.record_work(true),
            SessionWaitState::AtWork { in_transaction } => self.record_work(in_transaction),
        }
        self.pause_ends
    }

    fn record_work(&mut self, in_transaction: bool) {
        self.pause_ends = None;
        self.had_transaction |= in_transaction;
    }

    fn begin_pause(&mut self, now: Instant) -> Duration {
        let left = PAUSE_WAIT_MAX.saturating_sub(now - *self.first_rest.get_or_insert(now));
        let may_be_reset = std::mem::take(&mut self.had_transaction) && !self.is_overdue;
        self.is_overdue = left.is_zero();
        match self.is_overdue && !may_be_reset {
            true => Duration::ZERO,
            false => (left / 4).max(PAUSE_MIN),
        }
    }
}

/// How long the gate waits for a pause. It fits into the grace period that sessions get after their listener has closed.
const PAUSE_WAIT_MAX: Duration = Duration::from_millis(400);
const PAUSE_MIN: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::SessionWaitState::{AtRest, AtWork, InTransaction};
    use super::*;

    /// A client repeats these statements, each with a pause in milliseconds after it. Gives the last one that runs.
    fn last_of(statements: &[(&'static str, u64)]) -> &'static str {
        let mut closing = GracefulClose::default();
        let mut now = Instant::now();
        let mut in_transaction = false;
        for &(sql, pause) in statements.iter().cycle().take(10_000) {
            assert_eq!(closing.deadline(AtWork { in_transaction }, now), None);
            in_transaction = matches!(sql, "BEGIN" | "INSERT");
            let deadline = closing.deadline(if in_transaction { InTransaction } else { AtRest }, now);
            now += Duration::from_millis(pause);
            if deadline.is_some_and(|at| at <= now) {
                return sql;
            }
        }
        panic!("the session never ends");
    }

    #[test]
    fn a_pool_can_always_reset_its_connection_after_a_commit() {
        for work in [1, 7, 300, 5000] {
            for idle in [0, 1, 20, 500] {
                let round = [("BEGIN", 1), ("INSERT", work), ("COMMIT", 2), ("RESET", idle)];
                assert_eq!(last_of(&round), "RESET", "{round:?}");
            }
        }
    }

    #[test]
    fn a_connection_ends_in_its_pool_and_not_after_its_test() {
        for work in [1, 7, 300, 5000] {
            for idle in [20, 50, 500] {
                let round = [("PING", 1), ("BEGIN", 1), ("INSERT", work), ("COMMIT", idle)];
                assert_eq!(last_of(&round), "COMMIT", "{round:?}");
            }
        }
    }

    #[test]
    fn a_client_without_pauses_ends_before_it_has_done_more_work() {
        assert_eq!(last_of(&[("BEGIN", 1), ("INSERT", 900), ("COMMIT", 1)]), "BEGIN");
        assert_eq!(last_of(&[("SELECT", 1)]), "SELECT");
    }
}

//! Decides which client sessions a graceful shutdown waits for, and for how long.
//!
//! The shutdown waits for the lock holders that are present when it begins, until none of them has a session or a
//! request left. A holder may open its next session before it closes the last, so its later sessions count too.
//!
//! For every other session, it waits only until one transaction has ended, because a busy connection pool is never
//! idle as a whole. After this wait, each session is closed as soon as it is idle.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::listeners::ListenerSet;
use crate::base::Token;
use crate::gate::{HolderKey, SessionState};
use crate::marks::keeper::CurrentKeeper;

pub(crate) struct SessionWait<'a> {
    current_keeper: &'a CurrentKeeper,
    sessions: Vec<AwaitedSession>,
    /// The holders whose later sessions count.
    holders: HashSet<(Token, HolderKey)>,
    follows_holders: bool,
    until: Instant,
    closes_when_idle: bool,
}

struct AwaitedSession {
    session: Arc<SessionState>,
    /// The session's token when the wait began. If the session goes on with another token, it belongs to a new holder.
    token: Option<Token>,
}

impl<'a> SessionWait<'a> {
    /// Begins the wait for the sessions whose clients have sent their login or preface.
    pub(crate) fn begin(
        listeners: &ListenerSet,
        current_keeper: &'a CurrentKeeper,
        shutdown_timeout: Duration,
    ) -> Self {
        let mut sessions = listeners.sessions();
        sessions.retain(|session| session.is_described());
        sessions.retain(|session| !session.tracks_requests() || session.held_token().is_some());
        let settle_after = sessions.iter().map(|session| session.settle_after).max();
        let timeout = wait_timeout(shutdown_timeout, settle_after.unwrap_or_default());
        let mut wait = SessionWait::until(Instant::now() + timeout, sessions, current_keeper);
        wait.holders = wait.sessions.iter().flat_map(AwaitedSession::holder).collect();
        wait.follows_holders = true;
        wait
    }

    /// A second, short wait for the sessions that have opened since this wait began. A new holder's token ends the old
    /// holder's session, and so the first wait. Without a second wait, the new holder would be dropped during login.
    pub(crate) fn for_new_sessions(&self, listeners: &ListenerSet) -> SessionWait<'a> {
        let mut sessions = listeners.sessions();
        sessions.retain(|session| !session.tracks_requests());
        let until = self.until.min(Instant::now() + NEW_SESSIONS_WAIT_MAX);
        SessionWait::until(until, sessions, self.current_keeper)
    }

    fn until(until: Instant, sessions: Vec<Arc<SessionState>>, current_keeper: &'a CurrentKeeper) -> Self {
        sessions.iter().for_each(|session| session.watch_transaction());
        SessionWait {
            current_keeper,
            sessions: sessions.into_iter().map(AwaitedSession::of).collect(),
            holders: HashSet::new(),
            follows_holders: false,
            until,
            closes_when_idle: false,
        }
    }

    /// Waits for at most `pause`. False if the wait is over.
    pub(crate) async fn goes_on(&mut self, listeners: &ListenerSet, pause: Duration) -> bool {
        let Some(session) = self.next(listeners).filter(|_| Instant::now() < self.until) else {
            return false;
        };
        // Notice the session's end at once. The client's next connection is then refused, rather than dropped midway.
        let _has_ended = tokio::time::timeout(pause, session.ended()).await;
        true
    }

    /// Returns a session to wait for. Each step below checks the sessions only once. If a step checked twice, a session
    /// could end between the checks, and its holder's next session would be missed.
    fn next(&mut self, listeners: &ListenerSet) -> Option<Arc<SessionState>> {
        let found = self.awaited().next().cloned();
        found.or_else(|| self.follow_holders(listeners)).or_else(|| {
            self.close_when_idle();
            self.awaited().next().cloned()
        })
    }

    /// Adds the later sessions of the present holders, and returns one to wait for. A holder without any session is
    /// dropped for good.
    fn follow_holders(&mut self, listeners: &ListenerSet) -> Option<Arc<SessionState>> {
        if !self.follows_holders {
            return None;
        }
        // Collect the keys again, because a Redis connection may have used its first resource since the last call.
        self.holders
            .extend(self.sessions.iter().flat_map(AwaitedSession::holder));
        let holders = std::mem::take(&mut self.holders);
        self.sessions.retain(|awaited| awaited.token.is_none());
        let keeper = self.current_keeper.get();
        let mut found = None;
        for session in listeners.sessions() {
            let Some(holding) = session.held_token() else {
                continue;
            };
            let token = Some(holding.token);
            let awaited = AwaitedSession { session, token };
            if awaited.holder().any(|key| holders.contains(&key)) {
                if found.is_none() && !holding.is_stale(&keeper) {
                    found = Some(Arc::clone(&awaited.session));
                }
                self.holders.extend(awaited.holder());
                self.sessions.push(awaited);
            }
        }
        self.follows_holders = !self.holders.is_empty();
        found
    }

    /// From now on the sessions end between two transactions, except those of holders.
    pub(crate) fn close_when_idle(&mut self) {
        if !std::mem::replace(&mut self.closes_when_idle, true) {
            self.sessions
                .iter()
                .for_each(|awaited| awaited.session.close_when_idle());
        }
    }

    pub(crate) fn give_up(&mut self) {
        self.until = Instant::now();
    }

    /// Logs the sessions that the stop waits for.
    pub(crate) fn log_awaited(&self) {
        tracing::info!(
            sessions = self.awaited().count(),
            seconds_left = self.until.saturating_duration_since(Instant::now()).as_secs(),
            "the stop waits for open transactions and for the sessions of holders; another SIGTERM ends this wait"
        );
        self.log_each("the stop waits for a session");
    }

    /// Logs the sessions that were still open when the wait ended.
    pub(crate) fn log_unfinished(&self) {
        self.log_each("the stop waits no longer for a session, and closes it");
    }

    fn log_each(&self, message: &str) {
        self.awaited()
            .take(LOGGED_SESSIONS_MAX)
            .for_each(|session| session.log(message));
    }

    fn awaited(&self) -> impl Iterator<Item = &Arc<SessionState>> {
        let keeper = self.current_keeper.get();
        let counts = move |AwaitedSession { session, token }: &&AwaitedSession| {
            let holding = session.held_token().filter(|now| Some(now.token) == *token);
            session.is_busy() || holding.is_some_and(|holding| !holding.is_stale(&keeper))
        };
        self.sessions
            .iter()
            .filter(counts)
            .map(|awaited| &awaited.session)
    }
}

impl AwaitedSession {
    fn of(session: Arc<SessionState>) -> AwaitedSession {
        let token = session.held_token().map(|holding| holding.token);
        AwaitedSession { session, token }
    }

    /// The keys by which other sessions of the same holder can be recognized.
    fn holder(&self) -> impl Iterator<Item = (Token, HolderKey)> {
        let keys = self.token.map(|token| (token, self.session.holder_keys(token)));
        keys.into_iter()
            .flat_map(|(token, keys)| keys.into_iter().map(move |key| (token, key)))
    }
}

/// How long the stop waits for sessions. If a session is closed by force, its last write may still take effect for
/// `settle_after`, and that time should fit into `shutdown_timeout` too.
fn wait_timeout(shutdown_timeout: Duration, settle_after: Duration) -> Duration {
    match shutdown_timeout.saturating_sub(settle_after) {
        Duration::ZERO => shutdown_timeout / 2,
        spare => spare - CLOSE_RESERVE.min(spare / 2),
    }
}

/// The time for closing the sessions.
const CLOSE_RESERVE: Duration = Duration::from_secs(2);
const NEW_SESSIONS_WAIT_MAX: Duration = Duration::from_secs(2);
/// How many sessions the log lists at most.
const LOGGED_SESSIONS_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::{Duration, wait_timeout};

    #[test]
    fn the_wait_leaves_time_for_a_doubt_if_there_is_any() {
        for (timeout, settle_after, expected) in [(600, 60, 538), (75, 60, 13), (62, 60, 1), (30, 60, 15)] {
            let found = wait_timeout(Duration::from_secs(timeout), Duration::from_secs(settle_after));
            assert_eq!(found, Duration::from_secs(expected));
        }
    }
}

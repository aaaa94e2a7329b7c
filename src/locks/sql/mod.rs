//! What the locks in PostgreSQL and in MySQL have in common. The lock belongs to a session on the primary, and
//! the server's limit for a silent session is its lease. A row in the table `fencegate_locks` counts the
//! holders.
//!
//! The number is committed before the work begins: a number that was rolled back with a lost connection would
//! go to the next holder too. It is the last number plus one, or the server's time in microseconds if that is
//! larger. So a server that lost the last commits in a failover doesn't go back, as far as the servers' clocks
//! agree.
//!
//! A session that has the lock and can't commit its number looks like a holder to all others. So a client first
//! checks that it can write, and takes the lock only then.

pub(super) mod login;
pub(super) mod options;
mod primary;

use std::time::Duration;

use tokio::time::{Instant, sleep};

pub(super) use self::primary::Members;
use super::observer::{LockState, Observer};
use super::obstacle::{Obstacle, Progress};
use super::servers::{PATIENCE, within};
use super::{ASK_AGAIN, Doing, LockClient, Number, Taken, Trouble};
use crate::base::Moment;
use crate::clients::warnings::warn;

/// One host of a URL, and the login there.
pub(super) trait Member {
    type Session: Session;

    /// How many locks one question may name.
    const BATCH_MAX: usize;

    /// The address, as messages show it.
    fn shown(&self) -> String;

    /// A new session for the lock `name`. It limits its own time.
    async fn open(&self, name: &str) -> Result<Self::Session, Trouble>;
}

/// A connection to a server. When it is dropped, the server ends the session and gives the lock back. The
/// functions do what their namesakes in [`super::Lock`] and [`Observer`] promise.
pub(super) trait Session {
    fn about(&self) -> &About;

    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble>;

    async fn keep(&mut self) -> Result<Moment, Trouble>;

    fn is_cut(&self) -> bool {
        false
    }

    async fn release(&mut self) -> Result<(), Trouble>;

    /// Takes a session whose [`Session::take`] was dropped or has failed out of the lock's queue.
    async fn leave_queue(&mut self) {}

    async fn read(&mut self, locks: &[String]) -> Result<Vec<LockState>, Trouble>;
}

/// What a new session has learned about its server.
pub(super) struct About {
    /// The same for two addresses of one server.
    pub(super) identity: String,
    pub(super) role: Role,
    /// How long the server took for an answer.
    pub(super) round_trip: Duration,
    /// They are shown only if this server is used.
    pub(super) warnings: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Primary,
    /// A primary whose sessions only read unless they ask for more. Any other primary goes first.
    Reluctant,
    /// It would give the lock, but that excludes no holder on the primary. The text says how it is known.
    Replica(&'static str),
}

/// A lock in a database, or the observer of many.
pub(super) struct SqlLock<M: Member> {
    members: Members<M>,
    name: String,
    session: Option<M::Session>,
    state: State,
    /// A login takes longer than `hold` waits for the number of another holder.
    is_slow: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// The session has asked for the lock, and can't answer anything else.
    Asks,
    /// The client has given up its wait.
    GaveUp,
    Holds,
}

impl<M: Member> SqlLock<M> {
    pub(super) fn new(members: Members<M>, name: &str) -> SqlLock<M> {
        SqlLock {
            members,
            name: name.to_owned(),
            session: None,
            state: State::Idle,
            is_slow: false,
        }
    }

    async fn connect(&mut self) -> Result<M::Session, Trouble> {
        let began = Instant::now();
        let session = self.members.primary(&self.name).await?;
        self.is_slow = began.elapsed() > PATIENCE / 2;
        session.about().warnings.iter().for_each(|text| warn(text));
        Ok(session)
    }

    async fn states(&mut self, locks: &[String]) -> Result<Vec<LockState>, Trouble> {
        if self.state == State::Asks {
            LockClient::release(self).await?;
        }
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        let patience = PATIENCE + session.about().round_trip * 3;
        let states = within(patience, session.read(locks)).await?;
        self.session = Some(session);
        Ok(states)
    }
}

impl<M: Member> LockClient for SqlLock<M> {
    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        // A call that was dropped may have left a session that still waits.
        LockClient::release(self).await?;
        (self.session, self.state) = (None, State::Idle);
        let connected = self.connect().await?;
        let identity = connected.about().identity.clone();
        let session = self.session.insert(connected);
        self.state = State::Asks;
        let taken = tokio::select! {
            biased;
            taken = session.take(wait, progress) => taken,
            trouble = self.members.moved_from(&identity, &self.name), if wait => Err(trouble),
            () = sleep(TRY_MAX), if !wait => Err(match progress.obstacle() {
                Obstacle::NoAnswer => Trouble::Away(format!("no answer within {TRY_MAX:?}")),
                _ => progress.trouble(),
            }),
        };
        if taken.is_err() {
            session.leave_queue().await;
        }
        self.state = match taken {
            Ok(Some(_)) => State::Holds,
            Ok(None) | Err(_) => State::Idle,
        };
        taken.inspect_err(|_| self.session = None)
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        // The lock lives in this session alone, so there is no other way to ask if the answer is late.
        match &mut self.session {
            Some(session) => session.keep().await,
            None => Err(lost("it was given up")),
        }
    }

    fn is_cut(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_cut)
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let state = self.state;
        let Some(mut session) = self.session.take_if(|_| state != State::Idle) else {
            return Ok(());
        };
        if state == State::Asks {
            self.state = State::GaveUp;
            session.leave_queue().await;
            return Ok(());
        }
        self.state = State::Idle;
        session.release().await
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        // The wait has shown that the lock is busy. Its number is not worth a slow login.
        if std::mem::take(&mut self.is_slow) && self.state == State::GaveUp {
            return Ok(None);
        }
        let locks = [self.name.clone()];
        Ok(match self.states(&locks).await?[..] {
            [LockState::Held(number)] => Some(number),
            _ => None,
        })
    }
}

impl<M: Member> Observer for SqlLock<M> {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(self.states(locks))
    }

    fn batch_max(&self) -> usize {
        M::BATCH_MAX
    }
}

/// Tells that another session blocks the table, and pauses before the next try.
pub(super) async fn wait_for_table(progress: &Progress) {
    progress.note(Obstacle::TableLocked);
    warn(&Obstacle::TableLocked.to_string());
    sleep(ASK_AGAIN).await;
}

/// Notes that a write begins. A table that was locked a moment ago is the likelier cause if it doesn't end.
pub(super) fn note_write(progress: &Progress) {
    if progress.obstacle() != Obstacle::TableLocked {
        progress.note(Obstacle::Commit);
    }
}

pub(super) fn lost(why: &str) -> Trouble {
    Trouble::Lost(format!("the session that holds the lock has ended: {why}"))
}

/// The warning for a setting with which a crash can lose the last numbers.
pub(super) fn loses_numbers(setting: &str, cure: &str) -> String {
    format!(
        "{setting}: a crash can lose the lock's last token, and then only the server's clock makes the next \
        one higher; {cure}"
    )
}

/// Warns if the clock doesn't protect this number. `clock` is the server's time in microseconds.
pub(super) fn warn_if_ahead(number: u64, clock: u64) {
    if number > clock.saturating_add(AHEAD_MAX) {
        warn(
            "the lock's token is ahead of the server's clock, so a failover that loses the last commits gives \
            out a lower one; check the clocks of all servers",
        );
    }
}

/// The kernel asks after so long a silence whether the peer is still there. A holder is never silent for so
/// long, so that can't end a lock before its lease.
pub(super) fn keepalive(ttl: Duration) -> Duration {
    // Linux takes no more.
    ttl.clamp(Duration::from_secs(60), Duration::from_secs(32_767))
}

/// A login needs up to ten round trips.
pub(super) const LOGIN_MAX: Duration = Duration::from_secs(15);
/// How long a client that doesn't wait for holders waits for the server.
pub(super) const TRY_MAX: Duration = Duration::from_secs(30);
/// A minute, in microseconds.
const AHEAD_MAX: u64 = 60_000_000;

//! A lock that belongs to a session. The server's limit for a silent session ends it if its holder fails.
//!
//! A session that has the lock and can't commit its number looks like a holder to all others. So a client first
//! checks that it can write, and takes the lock only then.

use std::future::pending;

use tokio::time::sleep;

use super::database::{self, Database};
use super::{Member, Purpose, Session, TRY_MAX, lost, runs};
use crate::base::Moment;
use crate::locks::holder::Holder;
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::runs::StoredRuns;
use crate::locks::{LockClient, Number, RunsError, Taken, Trouble};

pub(in crate::locks) struct SessionLock<M: Member> {
    database: Database<M>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// The session has asked for the lock, and can't answer anything else.
    Asks,
    /// The client has given up its wait.
    GaveUp,
    Holds,
    /// The session that had the lock has ended, and a new one may have taken its place.
    Cut,
}

impl<M: Member> SessionLock<M> {
    pub(in crate::locks) fn new(database: Database<M>) -> SessionLock<M> {
        SessionLock {
            database,
            state: State::Idle,
        }
    }

    /// Like [`Database::ask`], but the session that has the lock stays, whatever becomes of the request.
    async fn ask<T, E: From<Trouble>>(
        &mut self,
        request: impl AsyncFnOnce(&mut M::Session) -> Result<T, E>,
    ) -> Result<T, E> {
        match (self.state, &mut self.database.session) {
            (State::Holds, Some(session)) if !session.is_cut() => return request(session).await,
            (State::Holds, _) => self.state = State::Cut,
            (State::Asks, _) => LockClient::release(self).await?,
            (State::Idle | State::GaveUp | State::Cut, _) => {}
        }
        self.database.ask(request).await
    }

    fn holding_session(&self) -> Option<&M::Session> {
        let session = self.database.session.as_ref();
        session.filter(|_| self.state == State::Holds)
    }
}

impl<M: Member> LockClient for SessionLock<M> {
    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        // A call that was dropped may have left a session that still waits.
        LockClient::release(self).await?;
        self.database.session = None;
        self.state = State::Idle;
        let connected = self.database.connect(Purpose::SessionLock).await?;
        let identity = connected.about().identity.clone();
        let session = self.database.session.insert(connected);
        self.state = State::Asks;
        let taken = tokio::select! {
            biased;
            taken = session.take(wait, progress) => taken,
            trouble = self.database.members.moved_from(&identity, &self.database.name), if wait => Err(trouble),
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
        taken.inspect_err(|_| self.database.session = None)
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        // The lock lives in this session alone, so there is no other way to ask if the answer is late.
        match &mut self.database.session {
            Some(session) if self.state == State::Holds => session.keep().await,
            _ => Err(lost("its connection is closed")),
        }
    }

    fn is_cut(&self) -> bool {
        self.state == State::Cut || self.holding_session().is_some_and(Session::is_cut)
    }

    async fn until_cut(&self) {
        match self.holding_session() {
            Some(session) => session.end().wait().await,
            None => pending().await,
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let state = self.state;
        let Some(mut session) = self
            .database
            .session
            .take_if(|_| !matches!(state, State::Idle | State::Cut))
        else {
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
        if std::mem::take(&mut self.database.is_slow) && self.state == State::GaveUp {
            return Ok(None);
        }
        self.ask(database::holder).await
    }

    async fn describe_holder(&mut self) -> Result<Option<Holder>, Trouble> {
        self.ask(database::describe_holder).await
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        self.ask(runs::load).await
    }

    async fn save_runs(&mut self, token: u64, text: &str) -> Result<(), RunsError> {
        self.ask(async |session| runs::save(session, token, text).await)
            .await
    }
}

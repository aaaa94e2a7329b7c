//! The default lock in PostgreSQL and MySQL: an advisory or named lock that belongs to one database session. If the
//! holder fails, the server's idle timeout ends the session, and so frees the lock.
//!
//! After getting the lock, a holder commits its fencing token to a table. A session that has the lock but can't commit
//! would look like a holder to all other clients. So a client first checks that it can write, and acquires the lock
//! only then.

use std::future::pending;

use async_trait::async_trait;
use tokio::time::sleep;

use super::database::{self, LockDatabase};
use super::{NO_WAIT_TIMEOUT, SessionPurpose, SqlHost, SqlLockSession, runs, session_lost};
use crate::base::Moment;
use crate::locks::holder::LockHolder;
use crate::locks::runs::StoredRuns;
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{Grant, LockClient, LockError, LockToken, RunsError};

pub(in crate::locks) struct SessionLock<M: SqlHost> {
    database: LockDatabase<M>,
    state: SessionLockState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionLockState {
    Idle,
    /// The session is waiting for the lock, and can't run any other statement.
    Acquiring,
    /// The client has given up its wait.
    GaveUp,
    Held,
    /// The session that had the lock has ended. A new session, without the lock, may have replaced it.
    Disconnected,
}

impl<M: SqlHost> SessionLock<M> {
    pub(in crate::locks) fn new(database: LockDatabase<M>) -> SessionLock<M> {
        SessionLock {
            database,
            state: SessionLockState::Idle,
        }
    }

    /// Runs a request like [`LockDatabase::with_session`], but keeps the session that holds the lock even if the
    /// request fails.
    async fn with_session<T, E: From<LockError>>(
        &mut self,
        request: impl AsyncFnOnce(&mut M::Session) -> Result<T, E>,
    ) -> Result<T, E> {
        match (self.state, &mut self.database.session) {
            (SessionLockState::Held, Some(session)) if !session.is_disconnected() => {
                return request(session).await;
            }
            (SessionLockState::Held, _) => self.state = SessionLockState::Disconnected,
            (SessionLockState::Acquiring, _) => self.release().await?,
            (SessionLockState::Idle | SessionLockState::GaveUp | SessionLockState::Disconnected, _) => {}
        }
        self.database.with_session(request).await
    }

    fn holding_session(&self) -> Option<&M::Session> {
        let session = self.database.session.as_ref();
        session.filter(|_| self.state == SessionLockState::Held)
    }
}

#[async_trait(?Send)]
impl<M: SqlHost> LockClient for SessionLock<M> {
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        // A call that was dropped may have left a session that still waits.
        self.release().await?;
        self.database.session = None;
        self.state = SessionLockState::Idle;
        let connected = self.database.connect(SessionPurpose::SessionLock).await?;
        let identity = connected.server_info().identity.clone();
        let session = self.database.session.insert(connected);
        self.state = SessionLockState::Acquiring;
        let grant = tokio::select! {
            biased;
            grant = session.acquire(wait, progress) => grant,
            error = self.database.hosts.until_primary_changes(&identity, &self.database.name), if wait => Err(error),
            () = sleep(NO_WAIT_TIMEOUT), if !wait => Err(match progress.wait_reason() {
                WaitReason::NoResponse => LockError::Unavailable(format!("no answer within {NO_WAIT_TIMEOUT:?}")),
                _ => progress.to_error(),
            }),
        };
        if grant.is_err() {
            session.leave_queue().await;
        }
        self.state = match grant {
            Ok(Some(_)) => SessionLockState::Held,
            Ok(None) | Err(_) => SessionLockState::Idle,
        };
        grant.inspect_err(|_| self.database.session = None)
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        // Only this session can renew the lock, so a slow renewal can't be hedged on another connection.
        match &mut self.database.session {
            Some(session) if self.state == SessionLockState::Held => session.renew().await,
            _ => Err(session_lost("its connection is closed")),
        }
    }

    fn is_disconnected(&self) -> bool {
        self.state == SessionLockState::Disconnected
            || self
                .holding_session()
                .is_some_and(SqlLockSession::is_disconnected)
    }

    async fn until_disconnected(&self) {
        match self.holding_session() {
            Some(session) => session.end().wait().await,
            None => pending().await,
        }
    }

    async fn release(&mut self) -> Result<(), LockError> {
        let state = self.state;
        let Some(mut session) = self
            .database
            .session
            .take_if(|_| !matches!(state, SessionLockState::Idle | SessionLockState::Disconnected))
        else {
            return Ok(());
        };
        if state == SessionLockState::Acquiring {
            self.state = SessionLockState::GaveUp;
            session.leave_queue().await;
            return Ok(());
        }
        self.state = SessionLockState::Idle;
        session.release().await
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        // The wait has already shown that the lock is busy. The holder's token is not worth a slow login.
        if std::mem::take(&mut self.database.was_login_slow) && self.state == SessionLockState::GaveUp {
            return Ok(None);
        }
        self.with_session(database::holder).await
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        self.with_session(database::describe_holder).await
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        self.with_session(runs::load).await
    }

    async fn save_runs(&mut self, token: u64, text: &str) -> Result<(), RunsError> {
        self.with_session(async |session| runs::save(session, token, text).await)
            .await
    }
}

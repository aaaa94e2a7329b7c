//! The lock of `fencegate hold --lease` in PostgreSQL and MySQL: a row that expires by the server's clock. It is tied
//! to no connection, so it works behind a pooler and outlasts a restart of the server. Waiters poll, and have no queue.
//!
//! A client acquires it in two steps. It *claims* the expired row by writing its own id there. Then it stores its
//! fencing token as the lock's last token.
//! [`super::lease_row`] has the statements.

use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};

use super::database::{self, LockDatabase};
use super::lease_row::{self, LeaseRow};
use super::statements::{StatementAccess, StatementError, clock};
use super::{
    NO_WAIT_TIMEOUT, SessionPurpose, SqlHost, SqlLockSession, read_timeout, record_write_start, runs,
    wait_for_table, warn_if_ahead,
};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::hedging::{REQUEST_TIMEOUT, first_response, within};
use crate::locks::holder::LockHolder;
use crate::locks::observer::LockState;
use crate::locks::runs::StoredRuns;
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{Grant, LockClient, LockError, LockToken, POLL_INTERVAL, RunsError, random_id};

pub(in crate::locks) struct SqlLease<M: SqlHost> {
    database: LockDatabase<M>,
    /// This client's id in the row. It changes with each release, so that a late release can't end the next lease.
    holder: String,
    /// A claim has been sent since the last release.
    may_hold: bool,
    /// The token. It is 0 until the lease is acquired.
    token: u64,
}

/// The result of one attempt to acquire a free lock.
enum LeaseAttempt {
    Acquired(u64, Moment),
    /// Another client has claimed the row, and has not stored its token yet.
    Claimed,
    /// Another holder has stored its token first.
    Overtaken,
    /// Another session blocks a table of the lock.
    Blocked,
}

impl<M: SqlHost> SqlLease<M> {
    pub(in crate::locks) fn new(database: LockDatabase<M>) -> SqlLease<M> {
        SqlLease {
            database,
            holder: random_id(),
            may_hold: false,
            token: 0,
        }
    }

    async fn state(&mut self) -> Result<LockState, LockError> {
        self.database
            .with_session(async |session| database::state(session, StatementAccess::Write).await)
            .await
    }

    /// Tries to acquire the lease. `last` is the lock's last token, whose holder is gone.
    async fn try_acquire_after(
        &mut self,
        last: u64,
        progress: &AcquireProgress,
    ) -> Result<LeaseAttempt, LockError> {
        let row = LeaseRow {
            holder: &self.holder,
            ttl: self.database.hosts.ttl,
        };
        self.may_hold = true;
        record_write_start(progress);
        let trying = self.database.with_session(async |session| {
            match claim_and_store_token(session, &row, last).await {
                Err(StatementError::Blocked) => Ok(LeaseAttempt::Blocked),
                outcome => outcome.map_err(LockError::from),
            }
        });
        timeout(NO_WAIT_TIMEOUT, trying)
            .await
            .map_err(|_late| progress.to_error())?
    }

    /// Finishes the acquisition, with a renewal if it was slow. `None` if the lease has ended before it could be used.
    async fn begin(&mut self, token: u64, mut sent_at: Moment) -> Result<Option<Grant>, LockError> {
        self.token = token;
        // A commit may have waited for a replica, or this process was paused.
        if boot_now().since(sent_at) > self.database.hosts.ttl / 10 {
            sent_at = match self.renew().await {
                Err(LockError::Lost(_)) => return Ok(None),
                renewed => renewed?,
            };
        }
        Ok(Some(Grant::of(token, sent_at)))
    }
}

#[async_trait(?Send)]
impl<M: SqlHost> LockClient for SqlLease<M> {
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        let began = Instant::now();
        // An earlier call may have acquired the lease and lost the response.
        self.release().await?;
        let mut has_waited = false;
        while wait || began.elapsed() < NO_WAIT_TIMEOUT {
            let LockState::Free(last) = self.state().await? else {
                if !wait {
                    return Ok(None);
                }
                progress.record(WaitReason::Holder);
                has_waited = true;
                sleep(POLL_INTERVAL / 2).await;
                continue;
            };
            if std::mem::take(&mut has_waited) && self.database.hosts.all.len() > 1 {
                // Another host may have become the primary meanwhile.
                self.database.session = None;
                continue;
            }
            let last = last.and_then(LockToken::as_integer).unwrap_or(0);
            match self.try_acquire_after(last, progress).await? {
                LeaseAttempt::Acquired(token, sent_at) => match self.begin(token, sent_at).await? {
                    Some(grant) => return Ok(Some(grant)),
                    None => self.release().await?,
                },
                LeaseAttempt::Overtaken => self.release().await?,
                LeaseAttempt::Claimed => {
                    progress.record(WaitReason::Claimed);
                    sleep(POLL_INTERVAL / 5).await;
                }
                LeaseAttempt::Blocked => wait_for_table(progress).await,
            }
        }
        Err(progress.to_error())
    }

    /// A silent connection may be dead or only slow, so the renewal is hedged on up to two new connections.
    async fn renew(&mut self) -> Result<Moment, LockError> {
        let open = self
            .database
            .session
            .take()
            .filter(|session| !session.is_disconnected());
        let LockDatabase { hosts, name, .. } = &self.database;
        let round_trip = open.as_ref().map(|session| session.server_info().round_trip);
        let head_start =
            (hosts.ttl / 10).clamp(POLL_INTERVAL, REQUEST_TIMEOUT) + round_trip.unwrap_or_default();
        let row = LeaseRow {
            holder: &self.holder,
            ttl: hosts.ttl,
        };
        let attempt = async |open: Option<M::Session>| {
            let mut session = match open {
                Some(session) => session,
                None => hosts.primary(name, SessionPurpose::Statements).await?,
            };
            let sent_at = within(RENEWAL_TIMEOUT, renew_row(&mut session, &row, self.token)).await?;
            Ok((session, sent_at))
        };
        let attempts = [open, None, None].map(attempt);
        let (session, sent_at) = first_response(attempts.into(), head_start).await?;
        self.database.session = Some(session);
        Ok(sent_at)
    }

    async fn release(&mut self) -> Result<(), LockError> {
        if !self.may_hold {
            return Ok(());
        }
        let row = LeaseRow {
            holder: &self.holder,
            ttl: self.database.hosts.ttl,
        };
        let releasing =
            async |session: &mut M::Session| within(read_timeout(session), row.release(session)).await;
        match self.database.with_session(releasing).await {
            // A user who may not write the table has no row in it.
            Err(LockError::Refused(_)) if self.token == 0 => {}
            released => released?,
        }
        self.holder = random_id();
        self.may_hold = false;
        self.token = 0;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        self.database.with_session(database::holder).await
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        // A session that has the advisory or named lock, but no token, doesn't block a lease. That session may be
        // waiting for the lease to end.
        let holder = self.database.with_session(database::describe_holder).await?;
        Ok(holder.filter(|holder| holder.token.is_some()))
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        self.database.with_session(runs::load).await
    }

    async fn save_runs(&mut self, token: u64, text: &str) -> Result<(), RunsError> {
        let saving = async |session: &mut M::Session| runs::save(session, token, text).await;
        self.database.with_session(saving).await
    }
}

async fn claim_and_store_token(
    session: &mut impl SqlLockSession,
    row: &LeaseRow<'_>,
    last: u64,
) -> Result<LeaseAttempt, StatementError> {
    session.prepare_for_lease().await?;
    let now = clock(session).await?;
    let token = now.max(last.saturating_add(1));
    let sent_at = boot_now();
    if !row.claim(session, token).await? {
        return Ok(LeaseAttempt::Claimed);
    }
    if !lease_row::count(session, last, token).await? {
        return Ok(LeaseAttempt::Overtaken);
    }
    warn_if_ahead(token, now);
    Ok(LeaseAttempt::Acquired(token, sent_at))
}

async fn renew_row(
    session: &mut impl SqlLockSession,
    row: &LeaseRow<'_>,
    token: u64,
) -> Result<Moment, LockError> {
    let sent_at = boot_now();
    match row.renew(session).await {
        Ok(true) => Ok(sent_at),
        // Only a primary may say that the lease is lost, and the read fails on any other server.
        Ok(false) => match database::holder(session).await? == Some(LockToken::of(token)) {
            true => Err(LockError::Unavailable(
                "the server has not renewed the lease".into(),
            )),
            false => Err(LockError::Lost(
                "its lease has run out, or another holder has it".into(),
            )),
        },
        Err(StatementError::Blocked) => Err(LockError::Unavailable(BLOCKED.into())),
        Err(error) => Err(error.into()),
    }
}

/// After this time without a response, a renewal gives up its connection.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(8);
const BLOCKED: &str = "another session blocks the table fencegate_leases, as a dump that locks tables does; dump \
    with --single-transaction, or keep the lease in another database";

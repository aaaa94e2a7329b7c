//! The SQL statements for a lease: a lock that is an expiring row in the table `fencegate_leases`. The other kind of
//! lock, a session lock, lasts as long as a database session. Both kinds store their tokens in `fencegate_locks`.
//!
//! A client acquires a lease in two steps. First it *claims* the row if that has expired, which excludes other leases.
//! Then it stores its token in `fencegate_locks`, but only if the last token there has not changed since the client
//! found the lock free. That excludes session locks. A lease is held while its row has not expired and has the last
//! token.

use std::time::Duration;

use tokio::time::sleep;

use super::statements::{StatementAccess, StatementError, update_or_insert};
use super::tables::{LEASES, with_grant_hint};
use super::{NO_WAIT_TIMEOUT, SqlLockSession};
use crate::clients::warnings::warn;
use crate::locks::hedging::within;
use crate::locks::observer::LockState;
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{LockError, LockToken, POLL_INTERVAL, random_id};

/// What the table `fencegate_locks` says about a lock.
#[derive(Clone, Copy)]
pub(in crate::locks) enum CounterState {
    Known(LockState),
    /// This last token belongs to a lease, so only the lease's row tells whether the lock is held.
    OfLease(u64),
}

/// Builds the statements with which one client changes the row of a lease.
pub(super) struct LeaseRow<'a> {
    /// The client's unique id, in hex digits.
    pub(super) holder: &'a str,
    pub(super) ttl: Duration,
}

impl LeaseRow<'_> {
    /// Claims the row. Returns false if another client's lease or claim has not expired. A client whose response was lost
    /// can claim again.
    pub(super) async fn claim(
        &self,
        session: &mut impl SqlLockSession,
        token: u64,
    ) -> Result<bool, StatementError> {
        let holder = self.holder;
        let expires = self.expires();
        let statements = [
            format!(
                "UPDATE {{leases}} SET token = {token}, holder = '{holder}', expires = {expires} \
                 WHERE {{key_column}} = {{key}} AND (expires <= {{now}} OR holder = '{holder}') AND {{is_writable}}"
            ),
            format!(
                "INSERT INTO {{leases}} VALUES ({{key}}, {token}, '{holder}', {expires}) {{unless_there}}"
            ),
        ];
        LEASES.write(session, &statements, StatementAccess::Write).await
    }

    /// Extends the lease. Returns false if it is not held. An expired lease stays expired, because a gate may already
    /// refuse its token.
    pub(super) async fn renew(&self, session: &mut impl SqlLockSession) -> Result<bool, StatementError> {
        let statement = format!(
            "UPDATE {{leases}} SET expires = {} WHERE {{key_column}} = {{key}} AND holder = '{}' AND expires > {{now}} \
             AND token = (SELECT epoch FROM {{locks}} WHERE {{key_column}} = {{key}}) AND {{is_writable}}",
            self.expires(),
            self.holder
        );
        match session.run(&statement, StatementAccess::Write).await {
            Err(StatementError::MissingTable) => Ok(false),
            response => Ok(response?.changed > 0),
        }
    }

    pub(super) async fn release(&self, session: &mut impl SqlLockSession) -> Result<(), StatementError> {
        let statement = format!(
            "UPDATE {{leases}} SET expires = 0 WHERE {{key_column}} = {{key}} AND holder = '{}' AND {{is_writable}}",
            self.holder
        );
        match session.run(&statement, StatementAccess::Write).await {
            Ok(_) | Err(StatementError::MissingTable) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn expires(&self) -> String {
        format!("{{now}} + {}", self.ttl.as_nanos().div_ceil(1000))
    }
}

/// Stores `token` as the lock's last token. Returns false if another holder has stored one after `last`.
pub(super) async fn count(
    session: &mut impl SqlLockSession,
    last: u64,
    token: u64,
) -> Result<bool, StatementError> {
    let statements = [
        format!(
            "UPDATE {{locks}} SET epoch = {token}, {{session_column}} = 0 WHERE {{key_column}} = {{key}} AND epoch = {last}"
        ),
        format!("INSERT INTO {{locks}} VALUES ({{key}}, {token}, 0) {{unless_there}}"),
    ];
    match update_or_insert(session, &statements, StatementAccess::Write).await {
        Err(error) => Err(with_grant_hint(error, session, StatementAccess::Write).await),
        counted => counted,
    }
}

/// For a session lock whose last token belongs to a lease: waits until that lease has ended, and returns its token.
/// Returns `None` if the lease is held and `wait` is false.
pub(in crate::locks) async fn wait_for_lease_end(
    session: &mut impl SqlLockSession,
    wait: bool,
    progress: &AcquireProgress,
) -> Result<Option<u64>, LockError> {
    loop {
        match within(NO_WAIT_TIMEOUT, token_of_ended_lease(session)).await? {
            None if wait => progress.record(WaitReason::Holder),
            ended => return Ok(ended),
        }
        sleep(POLL_INTERVAL / 2).await;
    }
}

/// The lock's last token if its lease has ended, or `None` if the lease is held.
async fn token_of_ended_lease(session: &mut impl SqlLockSession) -> Result<Option<u64>, LockError> {
    let response = session.run(LAST_TOKEN, StatementAccess::Read).await?;
    let last = response.value(0).unwrap_or_default();
    let lock = session.lock().to_owned();
    if !held_indexes(session, &[(&lock, last)]).await?.is_empty() {
        return Ok(None);
    }
    // A read misses an uncommitted renewal, but a write waits for its commit. So claim the row, with a ttl of zero.
    let expires_at_once = LeaseRow {
        holder: &random_id(),
        ttl: Duration::ZERO,
    };
    Ok(expires_at_once.claim(session, last).await?.then_some(last))
}

/// Reads the state of each lock. `fencegate_leases` is read only for locks whose last token belongs to a lease.
pub(super) async fn states(
    session: &mut impl SqlLockSession,
    locks: &[String],
) -> Result<Vec<LockState>, LockError> {
    let counters = session.read(locks).await?;
    let mut states = Vec::new();
    let mut leases = Vec::new();
    for (at, (lock, counter)) in locks.iter().zip(counters).enumerate() {
        states.push(match counter {
            CounterState::Known(state) => state,
            CounterState::OfLease(token) => {
                leases.push((at, (&**lock, token)));
                LockState::Unclear
            }
        });
    }
    for batch in leases.chunks(BATCH_MAX) {
        let asked: Vec<_> = batch.iter().map(|(_, lease)| *lease).collect();
        let held = match held_indexes(session, &asked).await {
            // A missing privilege on the leases must not keep the session locks from being read.
            Err(StatementError::Denied(why)) => {
                warn(&format!("a lock is a lease, whose holder is unknown: {why}"));
                break;
            }
            held => held?,
        };
        for (index, (at, (_, token))) in batch.iter().enumerate() {
            states[*at] = LockState::of(Some(LockToken::of(*token)), held.contains(&index));
        }
    }
    Ok(states)
}

/// Returns the indexes of those `leases` that are held with the given token.
async fn held_indexes(
    session: &mut impl SqlLockSession,
    leases: &[(&str, u64)],
) -> Result<Vec<usize>, StatementError> {
    let select = |(at, (lock, token)): (usize, &(&str, u64))| {
        let key = session.fill("{key}", lock);
        format!(
            "SELECT {at} FROM {{leases}} WHERE {{key_column}} = {key} AND token = {token} AND expires > {{now}}"
        )
    };
    let selects: Vec<String> = leases.iter().enumerate().map(select).collect();
    match session
        .run(&selects.join(" UNION ALL "), StatementAccess::Read)
        .await
    {
        Ok(response) => {
            let indexes = response.rows.into_iter().flatten().flatten();
            Ok(indexes.filter_map(|index| index.parse().ok()).collect())
        }
        Err(StatementError::MissingTable) => Ok(Vec::new()),
        Err(error) => Err(with_grant_hint(error, session, StatementAccess::Read).await),
    }
}

const LAST_TOKEN: &str = "SELECT epoch FROM {locks} WHERE {key_column} = {key}";
/// How many leases one statement reads.
const BATCH_MAX: usize = 200;

//! Waits for a named lock (`GET_LOCK`) in MySQL, in fair order. Each statement waits for only one second, because
//! backup tools give up while a long query runs.
//!
//! The server forgets a waiter at the end of each statement. So waiters keep their order with *slots*: further named
//! locks, numbered from 1. A new waiter acquires the slot behind the last one, and moves up slot by slot. Only the
//! waiter in slot 1 waits for the lock itself. Slots decide only the order: a lock that stays free goes to any waiter.

use mysql_async::Error;
use mysql_async::prelude::FromRow;
use tokio::time::sleep;

use super::MysqlLockSession;
use crate::locks::hedging::within;
use crate::locks::sql::{self, NO_WAIT_TIMEOUT, POOLER_HINT};
use crate::locks::wait_reason::{AcquireProgress, WaitReason};
use crate::locks::{LockError, POLL_INTERVAL};

/// The result of one statement that requests a lock or a slot, and reads the lock's owner.
struct LockProbe {
    /// The statement has got the lock or the slot that it requested.
    is_granted: bool,
    /// The id of the connection that holds the lock.
    owner: Option<u64>,
}

#[derive(Default)]
struct MysqlWaiter {
    slot: Option<u32>,
    /// How many probes in a row have found the lock free while the queue didn't move.
    free_probes: u32,
    /// The lock's owners at the last two probes, if they were not writing a token then. Each owner is checked twice,
    /// because at the first probe it may not have begun to write yet.
    checked_owners: [Option<u64>; 2],
}

impl MysqlLockSession {
    /// Gets the named lock. Returns false if the lock is busy and `wait` is false.
    pub(super) async fn get_lock(
        &mut self,
        wait: bool,
        progress: &AcquireProgress,
    ) -> Result<bool, LockError> {
        let mut probe = self.probe(NO_REQUEST).await?;
        let mut waiter = MysqlWaiter::default();
        while !probe.is_granted {
            probe = match probe.owner {
                None if wait && self.is_behind_others(&waiter).await? => {
                    waiter.free_probes += 1;
                    progress.record(WaitReason::Waiter);
                    self.move_up(&mut waiter).await?
                }
                None => self.acquire_free(progress).await?,
                Some(owner)
                    if waiter.checked_owners != [Some(owner); 2] && self.is_writing_token(owner).await? =>
                {
                    progress.record(WaitReason::Commit);
                    sleep(POLL_INTERVAL / 5).await;
                    self.probe(NO_REQUEST).await?
                }
                Some(_) if !wait => return Ok(false),
                Some(owner) => {
                    waiter.checked_owners = [waiter.checked_owners[1], Some(owner)];
                    waiter.free_probes = 0;
                    progress.record(WaitReason::Holder);
                    self.move_up(&mut waiter).await?
                }
            };
        }
        self.leave(waiter.slot).await?;
        Ok(true)
    }

    /// Whether to leave a free lock to an earlier waiter. That waiter may be paused, so it gets only a few probes' time.
    async fn is_behind_others(&mut self, waiter: &MysqlWaiter) -> Result<bool, LockError> {
        Ok(match waiter.slot {
            _ if waiter.free_probes >= FREE_PROBES_MAX => false,
            Some(own) => own > 1,
            None => self.last_slot().await? > 0,
        })
    }

    /// Tries a lock that was free, but only if a token could be written afterwards.
    async fn acquire_free(&mut self, progress: &AcquireProgress) -> Result<LockProbe, LockError> {
        sql::record_write_start(progress);
        if self.write(TEST_WRITE).await?.is_some() {
            return self.probe("GET_LOCK({name}, 0)").await;
        }
        sql::wait_for_table(progress).await;
        self.probe(NO_REQUEST).await
    }

    /// Waits up to a second for the next slot, or in slot 1 for the lock. `is_granted` is true only for the lock
    /// itself.
    async fn move_up(&mut self, waiter: &mut MysqlWaiter) -> Result<LockProbe, LockError> {
        let next = match waiter.slot {
            Some(1) => return self.probe("GET_LOCK({name}, 1)").await,
            Some(own) => own - 1,
            None => self.last_slot().await? + 1,
        };
        let mut probe = self
            .probe(&format!("GET_LOCK({}, 1)", slot_name_sql(next)))
            .await?;
        if std::mem::take(&mut probe.is_granted) {
            waiter.free_probes = 0;
            self.leave(waiter.slot.replace(next)).await?;
        }
        Ok(probe)
    }

    /// The highest occupied slot, or 0. The search goes in the direction in which waiters move, so that it misses none.
    async fn last_slot(&mut self) -> Result<u32, LockError> {
        let branch = |slot| format!("WHEN IS_USED_LOCK({}) THEN {slot} ", slot_name_sql(slot));
        let branches: String = (1..SLOTS).rev().map(branch).collect();
        let last = self
            .query_row(&format!("SELECT CASE {branches} ELSE 0 END"))
            .await?;
        Ok(last.unwrap_or(0))
    }

    async fn leave(&mut self, slot: Option<u32>) -> Result<(), LockError> {
        if let Some(slot) = slot {
            self.query_row::<u8>(&format!("DO RELEASE_LOCK({})", slot_name_sql(slot)))
                .await?;
        }
        Ok(())
    }

    /// Whether that connection is still writing its token, or its job's row in `fencegate_runs`. A commit that waits
    /// for a replica keeps the lock even after its client has gone.
    ///
    /// Without the privilege PROCESS, an account sees only its own connections.
    async fn is_writing_token(&mut self, connection: u64) -> Result<bool, LockError> {
        let statement = format!("{TOKEN_WRITERS} AND id = {connection}");
        match self.runner.query(statement).await {
            Err(Error::Server(_forbidden)) => Ok(false),
            rows => Ok(!rows?.0.is_empty()),
        }
    }

    async fn probe(&mut self, request: &str) -> Result<LockProbe, LockError> {
        let row = self.query_row(&PROBE.replace("{request}", request)).await?;
        match row.unwrap_or((None::<u8>, None, true)) {
            (_, _, false) => Err(LockError::Unavailable("the server has become read-only".into())),
            (Some(got @ (0 | 1)), owner, _) => Ok(LockProbe {
                is_granted: got == 1,
                owner,
            }),
            (Some(_), ..) => Err(LockError::Refused(format!("{SHARED}; {POOLER_HINT}"))),
            (None, ..) => Err(LockError::Unavailable(
                "the server gave up waiting for the lock".into(),
            )),
        }
    }

    async fn query_row<T: FromRow>(&mut self, statement: &str) -> Result<Option<T>, LockError> {
        let statement = self.fill_for_lock(statement);
        Ok(within(NO_WAIT_TIMEOUT, self.runner.rows(statement)).await?.pop())
    }
}

/// The SQL for the name of a slot. It uses a hash of the lock's name, because a name has at most 64 characters.
fn slot_name_sql(slot: u32) -> String {
    format!("CONCAT('fencegate:{slot}:', LEFT(SHA2({{key}}, 256), 40))")
}

/// The number of slots. Further waiters contend for the last slot, in no order.
const SLOTS: u32 = 32;
/// After this many probes that find the lock free, a waiter passes the waiters ahead of it.
const FREE_PROBES_MAX: u32 = 2;
/// The first value is 1 if the request was granted, 0 if not, and 2 if this connection had the lock before.
const PROBE: &str =
    "SELECT IF(IS_USED_LOCK({name}) <=> CONNECTION_ID(), 2, {request}), IS_USED_LOCK({name}), {is_writable}";
/// The `{request}` for a probe that only reads.
const NO_REQUEST: &str = "0";
/// Tests whether the token can be written. It needs access to the table and the row, and changes nothing.
pub(super) const TEST_WRITE: &str = "UPDATE fencegate_locks SET epoch = epoch WHERE name = {key}";
/// Finds the connections that are writing a token or a row of `fencegate_runs`.
const TOKEN_WRITERS: &str = "SELECT 1 FROM information_schema.processlist WHERE (info LIKE 'INSERT INTO fencegate_locks %' \
    OR info LIKE 'UPDATE fencegate_runs %')";
const SHARED: &str = "this new connection holds the lock already: a proxy shares it with others";

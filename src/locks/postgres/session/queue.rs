//! Waits for an advisory lock in PostgreSQL, in fair order, by polling.
//!
//! A statement that waits in `pg_advisory_lock` keeps a snapshot. The holder's `CREATE INDEX CONCURRENTLY` would
//! wait for that snapshot for ever, and `VACUUM` could remove no rows. So a waiter polls with short statements.
//!
//! Waiters keep their order with *tickets*. A ticket is an advisory lock with two keys: a hash of the lock's key,
//! and a random number. A waiter tries the lock only when the tickets that it found at its arrival are gone.
//! Tickets decide only the order. The lock alone excludes other holders. A lock that stays free goes to any
//! waiter, because the waiter ahead may be paused.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::time::sleep;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use crate::locks::LockError;
use crate::locks::hedging::within;
use crate::locks::sql::{NO_WAIT_TIMEOUT, POOLER_HINT};
use crate::locks::wait_reason::{AcquireProgress, WaitReason};

/// Acquires the advisory lock `key`. Returns false if the lock is busy and `wait` is false.
pub(super) async fn acquire(
    client: &Client,
    key: i64,
    wait: bool,
    progress: &AcquireProgress,
) -> Result<bool, LockError> {
    let ticket = i32::try_from(RandomState::new().hash_one(key) >> 33).expect("31 bits fit");
    let values: [TypedParameter<'_>; 2] = [(&key, Type::INT8), (&wait.then_some(ticket), Type::INT4)];
    let found = client.query_typed_one(LOCK_OR_ENQUEUE, &values).await?;
    match found.get("outcome") {
        "taken" => Ok(true),
        "shared" => Err(LockError::Refused(format!(
            "this new session holds locks already: a pooler shares it with others; {POOLER_HINT}"
        ))),
        "queued" => {
            let waiter = PostgresWaiter {
                client,
                key,
                pid: found.get("pid"),
                ticket: (found.get("queue"), ticket),
                ahead: found.get("ahead"),
                free_probes: 0,
            };
            waiter.wait(progress).await.map(|()| true)
        }
        _ if wait => Err(LockError::Unavailable(
            "another waiter has the same place in the queue".into(),
        )),
        _ => Ok(false),
    }
}

/// Whether any session has the lock.
pub(super) async fn is_held(client: &Client, key: i64) -> Result<bool, LockError> {
    let found = within(
        NO_WAIT_TIMEOUT,
        client.query_typed_one(IS_HELD, &[(&key, Type::INT8)]),
    )
    .await?;
    Ok(found.get(0))
}

struct PostgresWaiter<'a> {
    client: &'a Client,
    key: i64,
    /// The id of the server process that holds the ticket.
    pid: i32,
    ticket: (i32, i32),
    /// The second keys of the earlier waiters' tickets.
    ahead: Vec<i32>,
    /// How many probes in a row have found the lock free while the queue didn't move.
    free_probes: u32,
}

type TypedParameter<'a> = (&'a (dyn ToSql + Sync), Type);

impl PostgresWaiter<'_> {
    async fn wait(mut self, progress: &AcquireProgress) -> Result<(), LockError> {
        for poll in (1..=POLLS_PER_ROUND).cycle() {
            if poll == 1 {
                self.probe(progress).await?;
            }
            sleep(PAUSE).await;
            if poll == POLLS_PER_ROUND && self.ahead.is_empty() {
                self.join_server_queue().await;
            }
            if within(NO_WAIT_TIMEOUT, self.try_lock()).await? {
                break;
            }
        }
        let ticket: [TypedParameter<'_>; 2] = [(&self.ticket.0, Type::INT4), (&self.ticket.1, Type::INT4)];
        self.client.query_typed_one(RELEASE_TICKET, &ticket).await?;
        Ok(())
    }

    /// Records whether a holder or only other waiters are in the way. Skips those waiters if the lock stays free.
    async fn probe(&mut self, progress: &AcquireProgress) -> Result<(), LockError> {
        if is_held(self.client, self.key).await? {
            progress.record(WaitReason::Holder);
            self.free_probes = 0;
        } else {
            progress.record(WaitReason::Waiter);
            self.free_probes += 1;
        }
        if self.free_probes >= FREE_PROBES_MAX {
            self.ahead.clear();
        }
        Ok(())
    }

    /// Tries the lock if no earlier ticket is left. Returns whether the session holds the lock now.
    async fn try_lock(&mut self) -> Result<bool, LockError> {
        let values: [TypedParameter<'_>; 4] = [
            (&self.key, Type::INT8),
            (&self.ticket.0, Type::INT4),
            (&self.ahead, Type::INT4_ARRAY),
            (&self.pid, Type::INT4),
        ];
        let response = self.client.query_typed_opt(TRY_LOCK, &values).await?;
        let response = response.ok_or_else(|| {
            LockError::Refused(format!("a different session answered the waiter; {POOLER_HINT}"))
        })?;
        let ahead: Vec<i32> = response.get("ahead");
        if ahead != self.ahead {
            self.free_probes = 0;
        }
        self.ahead = ahead;
        Ok(response.get("is_taken"))
    }

    /// Waits briefly in the server's own queue, but only if other programs share the lock or wait there. Such a lock
    /// may never be free at a poll. The holder may be waiting for this statement's snapshot, so the wait ends well
    /// before `deadlock_timeout`. If the waiter gets the lock here, the next poll succeeds too: the lock is reentrant.
    async fn join_server_queue(&self) {
        let PostgresWaiter { key, pid, .. } = self;
        // The block catches the timeout, whose errors would fill the server's log.
        let block = format!(
            "DO $$ BEGIN
                IF pg_backend_pid() = {pid} AND EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory'
                    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
                    AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = '{key}'
                    AND (NOT granted OR mode = 'ShareLock'))
                THEN
                    PERFORM set_config('lock_timeout', least(500, (setting::bigint + 1) / 2)::text, true)
                        FROM pg_settings WHERE name = 'deadlock_timeout';
                    PERFORM pg_advisory_lock('{key}'::bigint);
                END IF;
            EXCEPTION WHEN lock_not_available THEN END $$"
        );
        // Errors are ignored: the role may not be allowed PL/pgSQL, and the next poll notices a broken connection.
        let _best_effort = self.client.batch_execute(&block).await;
    }
}

const PAUSE: Duration = Duration::from_millis(100);
/// A round has this many calls of `try_lock`, and one `probe`.
const POLLS_PER_ROUND: u32 = 10;
/// After this many probes that find the lock free, a waiter passes the waiters ahead of it.
const FREE_PROBES_MAX: u32 = 3;

const IS_HELD: &str = "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND granted
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = $1)";

/// Acquires the lock `$1` if no ticket exists, or else the ticket `$2`. A client that doesn't wait has no ticket, and
/// acquires any free lock. This is one statement, so that no pooler can split it.
const LOCK_OR_ENQUEUE: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE locktype = 'advisory'
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())),
    before AS MATERIALIZED (SELECT queue, EXISTS (SELECT FROM locks WHERE pid = pg_backend_pid()) AS held,
        ARRAY (SELECT objid::int FROM locks
            WHERE objsubid = 2 AND classid::int = queue AND mode = 'ExclusiveLock') AS ahead
        FROM hashtext('fencegate:' || $1) AS queue)
    SELECT queue, ahead, pg_backend_pid() AS pid, CASE WHEN held THEN 'shared'
        WHEN CASE WHEN ahead = '{}' OR $2 IS NULL THEN pg_try_advisory_lock($1) END THEN 'taken'
        WHEN pg_try_advisory_lock(queue, $2) THEN 'queued' ELSE 'busy' END AS outcome FROM before";
/// Lists the earlier tickets that remain, and tries the lock if there is none. It doesn't read `pg_locks`, because that
/// stops all locking in the server for a moment. If a pooler runs the statement in another session, no row comes back.
/// That session could be the holder's, and would get the lock again.
const TRY_LOCK: &str = "WITH before AS MATERIALIZED (SELECT ARRAY (SELECT ticket FROM unnest($3) AS ticket
        WHERE NOT pg_try_advisory_xact_lock_shared($2, ticket)) AS ahead WHERE pg_backend_pid() = $4)
    SELECT ahead, CASE WHEN ahead = '{}' THEN pg_try_advisory_lock($1) ELSE false END AS is_taken FROM before";
const RELEASE_TICKET: &str = "SELECT pg_advisory_unlock($1, $2)";

//! Takes a named lock, and waits for it in statements of one second. Backup tools give up beside a long query.
//!
//! The server forgets a waiter at the end of each statement, so waiters keep their order with *places*: named locks
//! with the numbers from 1 on. A waiter takes the place behind the last one, and moves up place by place. Only the
//! first waits for the lock itself. Places decide only the order: a lock that stays free goes to any waiter.

use mysql_async::Error;
use mysql_async::prelude::FromRow;
use tokio::time::sleep;

use super::Session;
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::servers::within;
use crate::locks::sql::{self, NO_POOLER, TRY_MAX};
use crate::locks::{ASK_AGAIN, Trouble};

/// What the server shows at the end of a statement.
struct Look {
    /// The statement has got the lock or the place that it has asked for.
    is_granted: bool,
    /// The connection that has the lock.
    owner: Option<u64>,
}

#[derive(Default)]
struct Waiter {
    place: Option<u32>,
    /// How often in a row the lock was free while the queue stood still.
    free_looks: u32,
    /// The last two owners that were not counting. At the first look, an owner may not have begun to count.
    holders: [Option<u64>; 2],
}

impl Session {
    /// False if the lock is busy and `wait` is false.
    pub(super) async fn get_lock(&mut self, wait: bool, progress: &Progress) -> Result<bool, Trouble> {
        let mut look = self.look(NOTHING).await?;
        let mut waiter = Waiter::default();
        while !look.is_granted {
            look = match look.owner {
                None if wait && self.is_behind_others(&waiter).await? => {
                    waiter.free_looks += 1;
                    progress.note(Obstacle::Waiter);
                    self.move_up(&mut waiter).await?
                }
                None => self.take_free(progress).await?,
                Some(owner) if waiter.holders != [Some(owner); 2] && self.is_counting(owner).await? => {
                    progress.note(Obstacle::Commit);
                    sleep(ASK_AGAIN / 5).await;
                    self.look(NOTHING).await?
                }
                Some(_) if !wait => return Ok(false),
                Some(owner) => {
                    waiter.holders = [waiter.holders[1], Some(owner)];
                    waiter.free_looks = 0;
                    progress.note(Obstacle::Holder);
                    self.move_up(&mut waiter).await?
                }
            };
        }
        self.leave(waiter.place).await?;
        Ok(true)
    }

    /// Whether a free lock is left to an earlier waiter. That ends soon, because the earlier one may be paused.
    async fn is_behind_others(&mut self, waiter: &Waiter) -> Result<bool, Trouble> {
        Ok(match waiter.place {
            _ if waiter.free_looks >= FREE_LOOKS_MAX => false,
            Some(own) => own > 1,
            None => self.last_place().await? > 0,
        })
    }

    async fn take_free(&mut self, progress: &Progress) -> Result<Look, Trouble> {
        sql::note_write(progress);
        if self.write(REHEARSE).await?.is_some() {
            return self.look("GET_LOCK({name}, 0)").await;
        }
        sql::wait_for_table(progress).await;
        self.look(NOTHING).await
    }

    /// Waits a second for the next place, or for the lock. Only the lock counts as granted.
    async fn move_up(&mut self, waiter: &mut Waiter) -> Result<Look, Trouble> {
        let next = match waiter.place {
            Some(1) => return self.look("GET_LOCK({name}, 1)").await,
            Some(own) => own - 1,
            None => self.last_place().await? + 1,
        };
        let mut look = self.look(&format!("GET_LOCK({}, 1)", name_of(next))).await?;
        if std::mem::take(&mut look.is_granted) {
            waiter.free_looks = 0;
            self.leave(waiter.place.replace(next)).await?;
        }
        Ok(look)
    }

    /// 0 if nobody waits. It searches in the direction in which waiters move, so that it misses none.
    async fn last_place(&mut self) -> Result<u32, Trouble> {
        let case = |place| format!("WHEN IS_USED_LOCK({}) THEN {place} ", name_of(place));
        let cases: String = (1..PLACES).rev().map(case).collect();
        let last = self.ask(&format!("SELECT CASE {cases} ELSE 0 END")).await?;
        Ok(last.unwrap_or(0))
    }

    async fn leave(&mut self, place: Option<u32>) -> Result<(), Trouble> {
        if let Some(place) = place {
            self.ask::<u8>(&format!("DO RELEASE_LOCK({})", name_of(place)))
                .await?;
        }
        Ok(())
    }

    /// Whether that connection still writes its number, or the record of its run. A commit that waits for a replica
    /// keeps the lock even after its client has gone.
    ///
    /// Without the right PROCESS, an account sees only its own connections.
    async fn is_counting(&mut self, connection: u64) -> Result<bool, Trouble> {
        let statement = format!("{COUNTING} AND id = {connection}");
        match self.link.query(statement).await {
            Err(Error::Server(_forbidden)) => Ok(false),
            rows => Ok(!rows?.0.is_empty()),
        }
    }

    async fn look(&mut self, request: &str) -> Result<Look, Trouble> {
        let row = self.ask(&LOOK.replace("{request}", request)).await?;
        match row.unwrap_or((None::<u8>, None, true)) {
            (_, _, false) => Err(Trouble::Away("the server has become read-only".into())),
            (Some(got @ (0 | 1)), owner, _) => Ok(Look {
                is_granted: got == 1,
                owner,
            }),
            (Some(_), ..) => Err(Trouble::Refused(format!("{SHARED}; {NO_POOLER}"))),
            (None, ..) => Err(Trouble::Away("the server gave up waiting for the lock".into())),
        }
    }

    async fn ask<T: FromRow>(&mut self, statement: &str) -> Result<Option<T>, Trouble> {
        let statement = self.about_lock(statement);
        Ok(within(TRY_MAX, self.link.rows(statement)).await?.pop())
    }
}

/// The name of a lock has at most 64 characters.
fn name_of(place: u32) -> String {
    format!("CONCAT('fencegate:{place}:', LEFT(SHA2({{key}}, 256), 40))")
}

/// Further waiters contend for the last place, in no order.
const PLACES: u32 = 32;
const FREE_LOOKS_MAX: u32 = 2;
/// The first value is 1 if the request was granted, 0 if not, and 2 if this connection had the lock before.
const LOOK: &str =
    "SELECT IF(IS_USED_LOCK({name}) <=> CONNECTION_ID(), 2, {request}), IS_USED_LOCK({name}), {is_writable}";
const NOTHING: &str = "0";
/// It needs the table and the row, and changes nothing.
pub(super) const REHEARSE: &str = "UPDATE fencegate_locks SET epoch = epoch WHERE name = {key}";
const COUNTING: &str = "SELECT 1 FROM information_schema.processlist WHERE (info LIKE 'INSERT INTO fencegate_locks %' \
    OR info LIKE 'UPDATE fencegate_runs %')";
const SHARED: &str = "this new connection holds the lock already: a proxy shares it with others";

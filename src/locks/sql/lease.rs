//! A lock that is a row, and expires by the server's clock. It belongs to no connection, so it works behind a pooler,
//! and outlasts a restart of the server. [`super::lease_row`] has the statements. Waiters have no queue.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::database::{self, Database};
use super::lease_row::{self, LeaseRow};
use super::statements::{Access, StatementError, clock};
use super::{Member, Purpose, Session, TRY_MAX, note_write, patience, runs, wait_for_table, warn_if_ahead};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::holder::Holder;
use crate::locks::observer::LockState;
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::runs::StoredRuns;
use crate::locks::servers::{PATIENCE, first_answer, within};
use crate::locks::{ASK_AGAIN, LockClient, Number, RunsError, Taken, Trouble, random_id};

pub(in crate::locks) struct SqlLease<M: Member> {
    database: Database<M>,
    /// It changes with each release, because a release that arrives late must not end the next lease.
    holder: String,
    /// A claim has been sent since the last release.
    may_hold: bool,
    /// 0 until the lease is taken.
    token: u64,
}

/// The end of one try at a free lock.
enum Outcome {
    Taken(u64, Moment),
    /// Another client is between its two steps.
    Claimed,
    /// Another holder was counted first.
    Overtaken,
    Blocked,
}

impl<M: Member> SqlLease<M> {
    pub(in crate::locks) fn new(database: Database<M>) -> SqlLease<M> {
        SqlLease {
            database,
            holder: random_id(),
            may_hold: false,
            token: 0,
        }
    }

    async fn state(&mut self) -> Result<LockState, Trouble> {
        self.database
            .ask(async |session| database::state(session, Access::Write).await)
            .await
    }

    /// `last` is the last token, whose holder is gone.
    async fn try_after(&mut self, last: u64, progress: &Progress) -> Result<Outcome, Trouble> {
        let row = LeaseRow {
            holder: &self.holder,
            ttl: self.database.members.ttl,
        };
        self.may_hold = true;
        note_write(progress);
        let trying = self
            .database
            .ask(async |session| match claim_and_count(session, &row, last).await {
                Err(StatementError::Blocked) => Ok(Outcome::Blocked),
                outcome => outcome.map_err(Trouble::from),
            });
        timeout(TRY_MAX, trying)
            .await
            .map_err(|_late| progress.trouble())?
    }

    /// `None` if the lease has ended before it could be used.
    async fn begin(&mut self, token: u64, mut asked_at: Moment) -> Result<Option<Taken>, Trouble> {
        self.token = token;
        // A commit may have waited for a replica, or this process was paused.
        if boot_now().since(asked_at) > self.database.members.ttl / 10 {
            asked_at = match self.keep().await {
                Err(Trouble::Lost(_)) => return Ok(None),
                kept => kept?,
            };
        }
        Ok(Some(Taken::of(token, asked_at)))
    }
}

impl<M: Member> LockClient for SqlLease<M> {
    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        let began = Instant::now();
        // An earlier call may have taken the lease, and have lost its answer.
        self.release().await?;
        let mut has_waited = false;
        while wait || began.elapsed() < TRY_MAX {
            let LockState::Free(last) = self.state().await? else {
                if !wait {
                    return Ok(None);
                }
                progress.note(Obstacle::Holder);
                has_waited = true;
                sleep(ASK_AGAIN / 2).await;
                continue;
            };
            if std::mem::take(&mut has_waited) && self.database.members.all.len() > 1 {
                // Another host may have become the primary meanwhile.
                self.database.session = None;
                continue;
            }
            let last = last.and_then(Number::as_integer).unwrap_or(0);
            match self.try_after(last, progress).await? {
                Outcome::Taken(token, asked_at) => match self.begin(token, asked_at).await? {
                    Some(taken) => return Ok(Some(taken)),
                    None => self.release().await?,
                },
                Outcome::Overtaken => self.release().await?,
                Outcome::Claimed => {
                    progress.note(Obstacle::Claimed);
                    sleep(ASK_AGAIN / 5).await;
                }
                Outcome::Blocked => wait_for_table(progress).await,
            }
        }
        Err(progress.trouble())
    }

    /// A silent connection may be dead, or only slow. So new connections race with it.
    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let open = self.database.session.take().filter(|session| !session.is_cut());
        let Database { members, name, .. } = &self.database;
        let round_trip = open.as_ref().map(|session| session.about().round_trip);
        let head_start = (members.ttl / 10).clamp(ASK_AGAIN, PATIENCE) + round_trip.unwrap_or_default();
        let row = LeaseRow {
            holder: &self.holder,
            ttl: members.ttl,
        };
        let attempt = async |open: Option<M::Session>| {
            let mut session = match open {
                Some(session) => session,
                None => members.primary(name, Purpose::Statements).await?,
            };
            let asked_at = within(RENEWAL_MAX, renew(&mut session, &row, self.token)).await?;
            Ok((session, asked_at))
        };
        let attempts = [open, None, None].map(attempt);
        let (session, asked_at) = first_answer(attempts.into(), head_start).await?;
        self.database.session = Some(session);
        Ok(asked_at)
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        if !self.may_hold {
            return Ok(());
        }
        let row = LeaseRow {
            holder: &self.holder,
            ttl: self.database.members.ttl,
        };
        let releasing =
            async |session: &mut M::Session| within(patience(session), row.release(session)).await;
        match self.database.ask(releasing).await {
            // A user who may not write the table has no row in it.
            Err(Trouble::Refused(_)) if self.token == 0 => {}
            released => released?,
        }
        self.holder = random_id();
        self.may_hold = false;
        self.token = 0;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        self.database.ask(database::holder).await
    }

    async fn describe_holder(&mut self) -> Result<Option<Holder>, Trouble> {
        // A session without a token doesn't keep a lease out, and one that waits for it is not its holder.
        let holder = self.database.ask(database::describe_holder).await?;
        Ok(holder.filter(|holder| holder.token.is_some()))
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        self.database.ask(runs::load).await
    }

    async fn save_runs(&mut self, token: u64, text: &str) -> Result<(), RunsError> {
        let saving = async |session: &mut M::Session| runs::save(session, token, text).await;
        self.database.ask(saving).await
    }
}

async fn claim_and_count(
    session: &mut impl Session,
    row: &LeaseRow<'_>,
    last: u64,
) -> Result<Outcome, StatementError> {
    session.prepare_for_lease().await?;
    let now = clock(session).await?;
    let token = now.max(last.saturating_add(1));
    let asked_at = boot_now();
    if !row.claim(session, token).await? {
        return Ok(Outcome::Claimed);
    }
    if !lease_row::count(session, last, token).await? {
        return Ok(Outcome::Overtaken);
    }
    warn_if_ahead(token, now);
    Ok(Outcome::Taken(token, asked_at))
}

async fn renew(session: &mut impl Session, row: &LeaseRow<'_>, token: u64) -> Result<Moment, Trouble> {
    let asked_at = boot_now();
    match row.renew(session).await {
        Ok(true) => Ok(asked_at),
        // Only a primary may say that the lease is lost, and the read fails on any other server.
        Ok(false) => match database::holder(session).await? == Some(Number::of(token)) {
            true => Err(Trouble::Away("the server has not renewed the lease".into())),
            false => Err(Trouble::Lost(
                "its lease has run out, or another holder has it".into(),
            )),
        },
        Err(StatementError::Blocked) => Err(Trouble::Away(BLOCKED.into())),
        Err(error) => Err(error.into()),
    }
}

/// After this time, a renewal gives its connection up.
const RENEWAL_MAX: Duration = Duration::from_secs(8);
const BLOCKED: &str = "another session blocks the table fencegate_leases, as a dump that locks tables does; dump \
    with --single-transaction, or keep the lease in another database";

//! A lock in Redis: a key that expires, and a second key with the highest number so far. It lives on one
//! primary (a single server, behind Sentinel, or in a Cluster), or on most of several (Redlock).
//!
//! One script takes the lock and gives its number: the last number plus one, or the server's time in
//! microseconds if that is larger. So a server that lost the last numbers in a failover doesn't go back, as
//! far as the servers' clocks agree.

mod errors;
mod fan_out;
mod keys;
mod link;
mod monitors;
mod node;
mod observer;
mod primary;
mod redlock;
mod runs;
mod settings;
mod target;
mod url_error;
mod views;

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use tokio::time::sleep;

use self::keys::{Locker, Reply, Script};
use self::observer::RedisObserver;
use self::primary::Primary;
use self::redlock::Redlock;
use self::settings::Risks;
pub(crate) use self::target::sentinel_service;
use self::target::{Kind, Target};
pub(super) use self::url_error::RedisUrlError;
use super::naming::Naming;
use super::obstacle::{Obstacle, Progress};
use super::runs::StoredRuns;
use super::{Holder, LockClient, Number, RunsError, Service, Taken, Trouble};
use crate::base::{Moment, TokenFormat};
use crate::endpoint::lock_url::{Form, LockUrl};

pub(super) const SERVICE: Service = Service {
    schemes: &[
        "redis",
        "rediss",
        "redis-sentinel",
        "rediss-sentinel",
        "sentinel",
        "redis-cluster",
        "rediss-cluster",
        "valkey",
        "valkeys",
    ],
    port: 6379,
    form: Form::Name,
    naming: Naming::Exact,
    example: "redis://HOST:PORT/NAME",
    password: "REDISCLI_AUTH",
    open: |url, ttl, _| Ok(Box::new(RedisLock::new(url, ttl)?)),
    open_lease: None,
    observe: |url| Ok(Box::new(RedisObserver::new(url)?)),
    format: TokenFormat::Integer,
    follow: None,
    open_barrier: None,
};

/// The place of a lock's key.
pub(crate) struct RedisDatabase {
    /// Each is `HOST:PORT`, of a server or a Sentinel.
    pub(crate) hosts: Vec<String>,
    pub(crate) number: u32,
}

/// `None` if this is no valid URL of a lock in Redis.
pub(crate) fn redis_database(text: &str, name: Option<&str>) -> Option<RedisDatabase> {
    let service = super::service_of(text)
        .ok()
        .filter(|service| service.schemes == SERVICE.schemes)?;
    let url = LockUrl::of_lock(text, name, (service.port, service.form), &mut Vec::new()).ok()?;
    let target = Target::read(&url, HEDGE_DELAY_MIN).ok()?;
    Some(RedisDatabase {
        hosts: target.hosts,
        number: target.access.database,
    })
}

struct RedisLock {
    servers: Servers,
    locker: Locker,
    /// 0 until the lock is taken.
    number: u64,
}

/// The end of one try.
enum Outcome {
    /// The number, and the start of the lease.
    Taken(u64, Moment),
    Busy,
    /// Clients have split Redlock's votes, or the servers that didn't answer would have decided.
    NoMajority,
}

/// Where the locks of a URL live.
enum Servers {
    One(Box<Primary>),
    Most(Redlock),
}

impl Servers {
    fn new(target: &Target) -> Servers {
        match target.kind {
            Kind::Redlock => Servers::Most(Redlock::new(target)),
            _ => Servers::One(Box::new(Primary::new(target, &target.hosts))),
        }
    }
}

/// A renewal has less than a third of the ttl, and must fit a second try into that.
fn hedge_delay(ttl: Duration) -> Duration {
    (ttl / 20).clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
}

impl RedisLock {
    fn new(url: &LockUrl, ttl: Duration) -> Result<RedisLock, RedisUrlError> {
        let target = Target::read(url, hedge_delay(ttl))?;
        Ok(RedisLock {
            servers: Servers::new(&target),
            locker: Locker::new(&url.name, ttl, target.layout),
            number: 0,
        })
    }

    async fn try_it(&mut self) -> Result<Outcome, Trouble> {
        match &mut self.servers {
            Servers::Most(redlock) => redlock.take(&mut self.locker).await,
            Servers::One(primary) => Ok(match primary.run(Script::Take, &self.locker).await? {
                (Reply::Yes(number) | Reply::Restarted(number), sent_at) => Outcome::Taken(number, sent_at),
                (Reply::No(_) | Reply::Joined, _) => Outcome::Busy,
            }),
        }
    }

    fn warn_of(&self, risks: Risks) {
        if let Servers::One(primary) = &self.servers {
            primary.warn_of(risks);
        }
    }
}

impl LockClient for RedisLock {
    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        loop {
            let taken = self.try_it().await;
            // Cron mails each line of a job that it starts with `--try`, and Redis forgets by default. So
            // such a job hears of restarts only if it lasts until its first renewal.
            self.warn_of(if wait { Risks::All } else { Risks::WhileUp });
            match taken? {
                Outcome::Taken(number, sent_at) => {
                    self.number = number;
                    return Ok(Some(Taken::of(number, sent_at)));
                }
                Outcome::Busy if !wait => return Ok(None),
                Outcome::Busy => progress.note(Obstacle::Holder),
                Outcome::NoMajority => progress.note(Obstacle::NoMajority),
            }
            // Clients that all pause for the same time would get in each other's way again and again.
            let random = RandomState::new().hash_one(0) % 100;
            sleep(PAUSE + Duration::from_millis(random)).await;
            // After the pause, because the caller may try again.
            if !wait {
                return Err(progress.trouble());
            }
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        self.warn_of(Risks::All);
        let renewed = match &mut self.servers {
            Servers::Most(redlock) => redlock.keep(&self.locker, self.number).await?,
            Servers::One(primary) => match primary.run(Script::Keep(self.number), &self.locker).await? {
                (Reply::Yes(_), sent_at) => Some(sent_at),
                _ => None,
            },
        };
        renewed.ok_or_else(|| Trouble::Lost("the lock's key has run out, or another holder has it".into()))
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        match &mut self.servers {
            Servers::Most(redlock) => redlock.release(&self.locker).await?,
            Servers::One(primary) => primary.run(Script::Release, &self.locker).await.map(drop)?,
        }
        self.locker.change_id();
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let seen = observer::look(&mut self.servers, std::slice::from_ref(&self.locker.lock)).await?;
        Ok(seen.into_iter().flatten().find_map(|seen| seen.proven_number()))
    }

    async fn describe_holder(&mut self) -> Result<Option<Holder>, Trouble> {
        let mut seen = observer::look(&mut self.servers, std::slice::from_ref(&self.locker.lock)).await?;
        let seen = seen.pop().flatten();
        let seen =
            seen.ok_or_else(|| Trouble::Away("the servers don't agree on the lock's holder".into()))?;
        Ok(seen.is_locked().then(|| Holder {
            token: seen.proven_number(),
            ..Holder::default()
        }))
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        runs::load(&mut self.servers, &self.locker.lock).await
    }

    async fn save_runs(&mut self, token: u64, text: &str) -> Result<(), RunsError> {
        runs::save(&mut self.servers, &self.locker.lock, token, text).await
    }
}

/// The pause between two tries, while another client has the lock.
const PAUSE: Duration = Duration::from_millis(200);
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(100);
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(500);

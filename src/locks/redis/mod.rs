//! A lock in Redis: a key that expires, and a second key with the highest token so far. The lock lives on one primary
//! (a single server, behind Sentinel, or in a Cluster), or on a majority of independent servers (Redlock).
//!
//! One script acquires the lock and issues its token: the last token plus one, or the server's time in microseconds
//! if that is larger. So tokens don't go back when a failover loses the last ones, as far as the servers' clocks agree.

mod connection;
mod errors;
mod fan_out;
mod keys;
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

use async_trait::async_trait;
use tokio::time::sleep;

use self::keys::{LockScript, RedisLocker, ScriptReply};
use self::observer::RedisObserver;
use self::primary::PrimaryRouter;
use self::redlock::Redlock;
use self::settings::RiskScope;
pub(crate) use self::target::sentinel_service;
use self::target::{LockTopology, RedisTarget};
pub(super) use self::url_error::RedisUrlError;
use super::naming::NamingRule;
use super::runs::StoredRuns;
use super::wait_reason::{AcquireProgress, WaitReason};
use super::{Grant, LockClient, LockError, LockHolder, LockToken, RunsError, ServiceDescriptor};
use crate::base::{Moment, TokenFormat};
use crate::endpoint::lock_url::{LockUrl, LockUrlForm};

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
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
    form: LockUrlForm::Name,
    naming: NamingRule::Exact,
    example: "redis://HOST:PORT/NAME",
    password_hint: "REDISCLI_AUTH",
    open: |url, ttl, _| Ok(Box::new(RedisLock::new(url, ttl)?)),
    open_lease: None,
    observe: |url| Ok(Box::new(RedisObserver::new(url)?)),
    format: TokenFormat::Integer,
    follow: None,
    open_barrier: None,
};

/// The servers and the database that have a lock's key.
pub(crate) struct RedisDatabase {
    /// The `HOST:PORT` of each server or Sentinel.
    pub(crate) hosts: Vec<String>,
    pub(crate) number: u32,
}

/// The database that a lock's URL names. `None` if the text is no valid URL of a lock in Redis.
pub(crate) fn redis_database(text: &str, name: Option<&str>) -> Option<RedisDatabase> {
    let service = super::service_of(text)
        .ok()
        .filter(|service| service.schemes == SERVICE.schemes)?;
    let url = LockUrl::of_lock(text, name, (service.port, service.form), &mut Vec::new()).ok()?;
    let target = RedisTarget::read(&url, HEDGE_DELAY_MIN).ok()?;
    Some(RedisDatabase {
        hosts: target.hosts,
        number: target.config.database,
    })
}

struct RedisLock {
    servers: LockServers,
    locker: RedisLocker,
    /// The token. It is 0 until the lock is acquired.
    token: u64,
}

/// The result of one attempt to acquire the lock.
enum RedisAttempt {
    /// The token, and the start of the lease.
    Acquired(u64, Moment),
    Busy,
    /// Clients have split Redlock's votes, or the servers that didn't answer would have decided.
    NoMajority,
}

/// The servers that keep the locks of a URL: one primary, or those of Redlock.
enum LockServers {
    Primary(Box<PrimaryRouter>),
    Redlock(Redlock),
}

impl LockServers {
    fn new(target: &RedisTarget) -> LockServers {
        match target.topology {
            LockTopology::Redlock => LockServers::Redlock(Redlock::new(target)),
            _ => LockServers::Primary(Box::new(PrimaryRouter::new(target, &target.hosts))),
        }
    }
}

/// How long a request may be unanswered before a second attempt starts. Both attempts must fit into the time of a
/// renewal, which is less than a third of the ttl.
fn hedge_delay(ttl: Duration) -> Duration {
    (ttl / 20).clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
}

impl RedisLock {
    fn new(url: &LockUrl, ttl: Duration) -> Result<RedisLock, RedisUrlError> {
        let target = RedisTarget::read(url, hedge_delay(ttl))?;
        Ok(RedisLock {
            servers: LockServers::new(&target),
            locker: RedisLocker::new(&url.name, ttl, target.layout),
            token: 0,
        })
    }

    async fn try_acquire(&mut self) -> Result<RedisAttempt, LockError> {
        match &mut self.servers {
            LockServers::Redlock(redlock) => redlock.acquire(&mut self.locker).await,
            LockServers::Primary(primary) => {
                Ok(match primary.run(LockScript::Acquire, &self.locker).await? {
                    (ScriptReply::Yes(token) | ScriptReply::Restarted(token), sent_at) => {
                        RedisAttempt::Acquired(token, sent_at)
                    }
                    (ScriptReply::No(_) | ScriptReply::KeyWasSet, _) => RedisAttempt::Busy,
                })
            }
        }
    }

    fn warn_of(&self, risks: RiskScope) {
        if let LockServers::Primary(primary) = &self.servers {
            primary.warn_of(risks);
        }
    }
}

#[async_trait(?Send)]
impl LockClient for RedisLock {
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        loop {
            let attempt = self.try_acquire().await;
            // `hold --try` usually runs from cron, which mails all output. With its default settings, Redis loses its
            // data in a restart, so the warning about that would be mailed for each run. So with `--try`, that warning
            // is delayed until the first renewal.
            self.warn_of(if wait { RiskScope::All } else { RiskScope::WhileUp });
            match attempt? {
                RedisAttempt::Acquired(token, sent_at) => {
                    self.token = token;
                    return Ok(Some(Grant::of(token, sent_at)));
                }
                RedisAttempt::Busy if !wait => return Ok(None),
                RedisAttempt::Busy => progress.record(WaitReason::Holder),
                RedisAttempt::NoMajority => progress.record(WaitReason::NoMajority),
            }
            // The pause has jitter. Clients that all pause for the same time would collide again and again.
            let random = RandomState::new().hash_one(0) % 100;
            sleep(PAUSE + Duration::from_millis(random)).await;
            // A `--try` fails only after the pause, because the caller may retry at once.
            if !wait {
                return Err(progress.to_error());
            }
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        self.warn_of(RiskScope::All);
        let renewed = match &mut self.servers {
            LockServers::Redlock(redlock) => redlock.renew(&self.locker, self.token).await?,
            LockServers::Primary(primary) => {
                match primary.run(LockScript::Renew(self.token), &self.locker).await? {
                    (ScriptReply::Yes(_), sent_at) => Some(sent_at),
                    _ => None,
                }
            }
        };
        renewed.ok_or_else(|| LockError::Lost("the lock's key has run out, or another holder has it".into()))
    }

    async fn release(&mut self) -> Result<(), LockError> {
        match &mut self.servers {
            LockServers::Redlock(redlock) => redlock.release(&self.locker).await?,
            LockServers::Primary(primary) => {
                primary.run(LockScript::Release, &self.locker).await.map(drop)?
            }
        }
        self.locker.change_id();
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        let keys = observer::read_keys(&mut self.servers, std::slice::from_ref(&self.locker.lock)).await?;
        Ok(keys.into_iter().flatten().find_map(|keys| keys.proven_token()))
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        let mut keys =
            observer::read_keys(&mut self.servers, std::slice::from_ref(&self.locker.lock)).await?;
        let keys = keys.pop().flatten();
        let keys = keys
            .ok_or_else(|| LockError::Unavailable("the servers don't agree on the lock's holder".into()))?;
        Ok(keys.is_locked().then(|| LockHolder {
            token: keys.proven_token(),
            ..LockHolder::default()
        }))
    }

    async fn load_runs(&mut self) -> Result<StoredRuns, RunsError> {
        runs::load(&mut self.servers, &self.locker.lock).await
    }

    async fn save_runs(&mut self, token: u64, text: &str) -> Result<(), RunsError> {
        runs::save(&mut self.servers, &self.locker.lock, token, text).await
    }
}

/// The pause between two attempts while another client has the lock.
const PAUSE: Duration = Duration::from_millis(200);
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(100);
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(500);

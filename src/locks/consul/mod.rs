//! A lock in Consul, for `fencegate hold`: a key that a session has acquired. The lock's fencing token is a pair: the
//! index at which the key was created, and how often the key has been locked since then.
//!
//! The client reads the pair after it has acquired the lock, and uses it only if the key still belongs to its
//! session. So the pair can't be a successor's, because the key would then belong to the successor's session.
//!
//! A plain write to the key resets its lock count. The next holder then deletes the key and creates it again, because
//! its token may have been issued before.
//!
//! The session has no health check, which could end it early. It still ends at once when its agent's node leaves
//! the cluster. Consul then grants the key to no session for the *lock delay*, which is the ttl, up to a minute.

mod agents;
mod entry;
mod observer;
mod url_error;
mod version;

use std::time::Duration;

use async_trait::async_trait;
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use self::agents::{ConsulAgent, ConsulAgents};
use self::entry::{ConsulKey, LOCK_FLAGS, index_of, path_of};
use self::observer::ConsulObserver;
pub(super) use self::url_error::ConsulUrlError;
use super::hedging::REQUEST_TIMEOUT;
use super::holder::{HolderSince, LockHolder, host_and_pid, own_key_value};
use super::naming::NamingRule;
use super::wait_reason::{AcquireProgress, WaitReason};
use super::{Grant, LockClient, LockError, LockToken, OBSERVER_TTL, ServiceDescriptor};
use crate::base::clock::boot_now;
use crate::base::{Moment, TokenFormat};
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::{LockUrl, LockUrlForm};

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
    schemes: &["consul"],
    port: 8500,
    form: LockUrlForm::Name,
    naming: NamingRule::Exact,
    example: "consul://HOST:PORT/KEY",
    password_hint: "CONSUL_HTTP_TOKEN, or the file that CONSUL_HTTP_TOKEN_FILE names",
    open: |url, ttl, warnings| Ok(Box::new(ConsulLock::new(url, ttl, warnings)?)),
    open_lease: None,
    observe: |url| {
        Ok(Box::new(ConsulObserver::new(ConsulAgents::new(
            url,
            OBSERVER_TTL,
        )?)))
    },
    format: TokenFormat::Pair,
    follow: None,
    open_barrier: None,
};

/// A lock in Consul.
struct ConsulLock {
    agents: ConsulAgents,
    /// The path of the key in Consul's HTTP API.
    key: String,
    ttl: Duration,
    session: Option<String>,
    /// The client has sent a request to acquire the key, so the session may hold it.
    may_hold: bool,
    /// A session whose release has not finished yet, with its `may_hold`. The session is not used for anything else.
    releasing: Option<(String, bool)>,
}

/// The result of renewing the session and then reading the key.
struct SessionRenewal {
    /// When the renewal was sent. `None` if Consul doesn't know the session.
    sent_at: Option<Moment>,
    /// The key as it was read after the renewal. `index` is Consul's index at that read.
    entry: ConsulKey,
    index: u64,
}

/// The result of one attempt to acquire the key.
enum ConsulAttempt {
    Acquired(LockToken),
    Busy,
    /// The key is free, but the lock delay of the last holder is not over.
    Delayed,
}

impl ConsulLock {
    fn new(url: &LockUrl, ttl: Duration, warnings: &mut Vec<String>) -> Result<ConsulLock, ConsulUrlError> {
        if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
            return Err(ConsulUrlError::Ttl { ttl });
        }
        if ttl > LOCK_DELAY_MAX {
            warnings.push(format!(
                "if Consul's agent leaves its cluster, the lock lasts for only {LOCK_DELAY_MAX:?} more, and then two \
                 jobs can run at once; set --ttl {LOCK_DELAY_MAX:?} or less"
            ));
        }
        Ok(ConsulLock {
            agents: ConsulAgents::new(url, ttl)?,
            key: path_of(&url.name),
            ttl,
            session: None,
            may_hold: false,
            releasing: None,
        })
    }

    /// Returns the session's id. Creates a session if there is none.
    async fn session(&mut self) -> Result<String, LockError> {
        if let Some(session) = &self.session {
            return Ok(session.clone());
        }
        let seconds = |time: Duration| format!("{}s", time.as_millis().div_ceil(1000));
        let options = json!({
            "Name": format!("fencegate hold: {}", host_and_pid()),
            "TTL": seconds(self.ttl),
            "Behavior": "release",
            "LockDelay": seconds(self.ttl.min(LOCK_DELAY_MAX)),
            // `Checks` is for versions before 1.7.
            "Checks": [],
            "NodeChecks": [],
        });
        let response = self
            .agents
            .call("PUT", "/v1/session/create", &options.to_string())
            .await?;
        let value: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let id = value["ID"].as_str().map(str::to_owned);
        let id = id.ok_or_else(|| LockError::Refused("Consul opened no session".into()))?;
        self.session = Some(id.clone());
        let _may_be_slow = timeout(REQUEST_TIMEOUT, self.warn_of_consul_lock()).await;
        Ok(id)
    }

    /// Warns if `consul lock` uses this name. It locks `KEY/.lock` and not `KEY`, so it doesn't exclude `hold`.
    async fn warn_of_consul_lock(&self) {
        let path = format!("{}/.lock?stale", self.key.trim_end_matches('/'));
        let response = self.agents.call("GET", &path, "").await;
        if response.is_ok_and(|response| response.status() == StatusCode::OK) {
            warn(
                "this is probably not the lock that you mean: `consul lock` uses the key .lock below this name, and \
                 runs beside this job. To share its lock, add /.lock to the name, for all holders at once",
            );
        }
    }

    /// Renews the session, and then reads the key through the quorum. The read is needed because a replaced leader may
    /// still answer a renewal. If the read shows that the session holds the key, the session can only end after the
    /// read. So the lock delay can't have begun before the read.
    async fn renew_session(&self, session: &str) -> Result<SessionRenewal, LockError> {
        let renew = format!("/v1/session/renew/{session}");
        let read = self.read_path();
        let renewing = self.agents.renew(async |agent: &ConsulAgent| {
            let sent_at = boot_now();
            let renewed = agent.call("PUT", &renew, "").await?;
            let response = agent.call("GET", &read, "").await?;
            Ok(SessionRenewal {
                sent_at: (renewed.status() == StatusCode::OK).then_some(sent_at),
                entry: ConsulKey::one(&response)?,
                index: index_of(&response).unwrap_or(0),
            })
        });
        renewing.await
    }

    fn read_path(&self) -> String {
        format!("{}?consistent", self.key)
    }

    async fn read(&self) -> Result<ConsulKey, LockError> {
        ConsulKey::one(&self.agents.call("GET", &self.read_path(), "").await?)
    }

    /// Sends `acquire` or `release`.
    async fn write(&self, action: &str, session: &str) -> Result<(), LockError> {
        let path = format!("{}?{action}={session}&flags={LOCK_FLAGS}", self.key);
        self.agents.call("PUT", &path, &own_key_value()).await.map(drop)
    }

    /// Tries to acquire the key. `before` is the last read of the key, which showed it as free.
    async fn try_acquire(
        &mut self,
        session: &str,
        mut before: ConsulKey,
    ) -> Result<ConsulAttempt, LockError> {
        self.may_hold = true;
        loop {
            if before.is_semaphore() {
                return Err(LockError::Refused(
                    "the lock's key is a semaphore of `consul lock -n`, which has several holders; choose another name"
                        .into(),
                ));
            }
            self.write("acquire", session).await?;
            let entry = self.read().await?;
            if entry.session != session {
                // If a faster client has won, it has changed the key, even if it has released the key since.
                let is_untouched = entry.session.is_empty() && entry.modified == before.modified;
                return Ok(if is_untouched {
                    ConsulAttempt::Delayed
                } else {
                    ConsulAttempt::Busy
                });
            }
            let token = entry.token;
            let token =
                token.ok_or_else(|| LockError::Refused("Consul shows no token for the key".into()))?;
            if entry.has_new_token(&before) {
                return Ok(ConsulAttempt::Acquired(token));
            }
            // With `cas`, a late request can't delete a successor's key.
            let path = format!("{}?cas={}", self.key, entry.modified);
            self.agents.call("DELETE", &path, "").await?;
            before = self.read().await?;
        }
    }

    /// Waits until the key may be free, for a part of the ttl at most.
    async fn wait_for_change(&self, SessionRenewal { entry, index, .. }: &SessionRenewal) {
        let path = self.read_path();
        // A blocking query can't be used for the end of a lock delay, which changes no key, nor with index 0.
        let can_wait = *index > 0 && !entry.session.is_empty();
        if !can_wait
            || self
                .agents
                .blocking_query(&path, *index, self.ttl / 4)
                .await
                .is_err()
        {
            sleep(REQUEST_TIMEOUT / 4).await;
        }
    }
}

#[async_trait(?Send)]
impl LockClient for ConsulLock {
    async fn acquire(&mut self, wait: bool, progress: &AcquireProgress) -> Result<Option<Grant>, LockError> {
        let began = Instant::now();
        loop {
            let session = self.session().await?;
            let mut renewal = self.renew_session(&session).await?;
            let Some(mut sent_at) = renewal.sent_at else {
                self.session = None;
                continue;
            };
            let is_free = renewal.entry.session.is_empty() || renewal.entry.session == session;
            if is_free && progress.wait_reason() == WaitReason::Holder {
                progress.record(WaitReason::NoResponse);
            }
            let outcome = match is_free {
                true => {
                    self.try_acquire(&session, std::mem::take(&mut renewal.entry))
                        .await?
                }
                false => ConsulAttempt::Busy,
            };
            match outcome {
                ConsulAttempt::Acquired(token) => {
                    if boot_now().since(sent_at) > self.ttl / 3 {
                        sent_at = self.renew().await?;
                    }
                    return Ok(Some(Grant { token, sent_at }));
                }
                ConsulAttempt::Busy if wait => progress.record(WaitReason::Holder),
                ConsulAttempt::Busy => return self.release().await.map(|()| None),
                // Even `--try` waits for the lock delay. Otherwise no machine would run the job.
                ConsulAttempt::Delayed => {
                    warn("the last holder's session has ended; the lock is taken after Consul's lock delay");
                    progress.record(WaitReason::LockDelay);
                    if !wait && began.elapsed() > 2 * LOCK_DELAY_MAX {
                        return Err(progress.to_error());
                    }
                }
            }
            self.wait_for_change(&renewal).await;
        }
    }

    async fn renew(&mut self) -> Result<Moment, LockError> {
        let Some(session) = &self.session else {
            return Err(LockError::Lost("there is no session to renew".into()));
        };
        let renewal = self.renew_session(session).await?;
        match (renewal.sent_at, renewal.entry.session == *session) {
            (Some(sent_at), true) => Ok(sent_at),
            (Some(_), false) => Err(LockError::Lost(
                "the lock's key belongs to another session".into(),
            )),
            // A new leader answers a renewal before it knows all sessions.
            (None, true) => Err(LockError::Unavailable(
                "Consul has not renewed the session".into(),
            )),
            (None, false) => Err(LockError::Lost("the lock's session has ended".into())),
        }
    }

    async fn release(&mut self) -> Result<(), LockError> {
        if let Some(session) = self.session.take() {
            self.releasing = Some((session, std::mem::take(&mut self.may_hold)));
        }
        let Some((session, may_hold)) = self.releasing.clone() else {
            return Ok(());
        };
        // The end of a session that still has the key would begin the lock delay.
        if may_hold {
            self.write("release", &session).await?;
        }
        self.releasing = None;
        let path = format!("/v1/session/destroy/{session}");
        let _or_it_runs_out = timeout(REQUEST_TIMEOUT * 3 / 4, self.agents.call("PUT", &path, "")).await;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<LockToken>, LockError> {
        let entry = self.read().await?;
        Ok(entry.token.filter(|_| !entry.session.is_empty()))
    }

    async fn describe_holder(&mut self) -> Result<Option<LockHolder>, LockError> {
        let entry = self.read().await?;
        Ok((!entry.session.is_empty())
            .then(|| LockHolder::from_key_value(entry.token, &entry.value, HolderSince::Acquired)))
    }
}

/// The limits that Consul sets for a session's ttl and lock delay.
const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);

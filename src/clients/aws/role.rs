//! Caches the temporary S3 keys with which a gate signs its requests to the store. They belong to an AWS role. Requests
//! only read the cache, and a task of the server renews it.
//!
//! Creating a [`AwsRole`] fetches nothing, so a command that only reads the configuration has no side effect. Keys expire
//! by the wall clock, which goes on while a machine is suspended.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use aws_credential_types::Credentials;
use tokio::time::Instant;

use super::process::StderrMode;
use super::source::{ATTEMPT_MAX, KeysError, RoleSource};
use crate::base::backoff::Backoff;

#[derive(Debug)]
pub(crate) struct AwsRole {
    pub(crate) source: RoleSource,
    /// The cache. It is shared across a reload, so that requests under the old configuration get new keys too.
    state: OnceLock<Arc<ArcSwap<RoleState>>>,
}

#[derive(Default)]
struct RoleState {
    /// The last keys. They may have expired.
    cached: Option<CachedKeys>,
    /// Why the last attempt has failed.
    failure: Option<String>,
}

#[derive(Clone)]
struct CachedKeys {
    keys: Credentials,
    /// How long before their expiry the keys stop being used. A signed request still has to reach the store.
    margin: Duration,
}

/// Why a role has no valid keys.
#[derive(Debug, thiserror::Error)]
#[error("the gate has no valid keys for the store: {0}")]
pub(crate) struct NoKeysError(String);

/// When a role's keys are renewed next, on the wall clock and on the monotonic clock. The deadline that comes first
/// counts, because the wall clock can be set back.
pub(crate) struct RenewalDeadline(SystemTime, Instant);

impl AwsRole {
    pub(crate) fn new(source: RoleSource) -> AwsRole {
        let state = OnceLock::new();
        AwsRole { source, state }
    }

    /// Shares the cache of the role from before a reload. This must be the first use of `self`.
    pub(crate) fn continue_from(&self, before: &AwsRole) {
        self.state.get_or_init(|| Arc::clone(before.state()));
    }

    /// The keys for a signature.
    pub(crate) fn keys(&self, now: SystemTime) -> Result<Credentials, NoKeysError> {
        Ok(self.state().load().valid(now, 1)?.clone())
    }

    /// Checks that the keys last long enough for a request with a new, higher token. The margin is larger than that of
    /// [`AwsRole::keys`], because the gate takes time to switch to that token.
    pub(crate) fn check(&self, now: SystemTime) -> Result<(), NoKeysError> {
        self.state().load().valid(now, 2).map(drop)
    }

    pub(crate) fn has_had_keys(&self) -> bool {
        self.state().load().cached.is_some()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state().load().failure.is_some()
    }

    /// Fetches the keys once. After a failure the earlier keys stay. Calls must not overlap.
    pub(crate) async fn renew(&self) -> Result<(), KeysError> {
        // An attempt that hangs should leave time for another one.
        let limit = self.remaining_lifetime().filter(|left| !left.is_zero());
        let limit = limit.map_or(ATTEMPT_MAX, |left| (left / 2).clamp(ATTEMPT_MIN, ATTEMPT_MAX));
        let fetched = self.source.fetch(limit, StderrMode::Dropped).await;
        self.record_fetch(&fetched, SystemTime::now());
        fetched.map(drop)
    }

    /// The backoff for failed attempts. No pause is longer than 10 s.
    pub(crate) fn retry() -> Backoff {
        Backoff::new(2 * PAUSE_MIN, Duration::from_secs(6))
    }

    /// The time of the next attempt. After a failure, `retry` is the next pause of [`AwsRole::retry`].
    pub(crate) fn next_renewal(&self, retry: Option<Duration>) -> RenewalDeadline {
        let pause = pause(self.remaining_lifetime(), retry);
        RenewalDeadline(SystemTime::now() + pause, Instant::now() + pause)
    }

    /// The time until the last keys expire. `None` if there are none, or if they never expire.
    pub(crate) fn remaining_lifetime(&self) -> Option<Duration> {
        let end = self.state().load().cached.as_ref()?.keys.expiry()?;
        Some(end.duration_since(SystemTime::now()).unwrap_or_default())
    }

    fn record_fetch(&self, fetched: &Result<Credentials, KeysError>, now: SystemTime) {
        let cached = match fetched {
            Ok(keys) => {
                let life = keys.expiry().and_then(|end| end.duration_since(now).ok());
                let margin = (life.unwrap_or_default() / 16).min(MARGIN_MAX);
                let keys = keys.clone();
                Some(CachedKeys { keys, margin })
            }
            Err(_) => self.state().load().cached.clone(),
        };
        let failure = fetched.as_ref().err().map(ToString::to_string);
        self.state().store(Arc::new(RoleState { cached, failure }));
    }

    fn state(&self) -> &Arc<ArcSwap<RoleState>> {
        self.state.get_or_init(Arc::default)
    }
}

impl RoleState {
    /// The cached keys, if they last for `margins` times their margin.
    fn valid(&self, now: SystemTime, margins: u32) -> Result<&Credentials, NoKeysError> {
        let lasts = |cached: &&CachedKeys| {
            cached
                .keys
                .expiry()
                .is_none_or(|end| now + cached.margin * margins < end)
        };
        let why = || {
            NoKeysError(
                self.failure
                    .as_deref()
                    .unwrap_or("it is waiting for new ones")
                    .to_owned(),
            )
        };
        self.cached
            .as_ref()
            .filter(lasts)
            .map(|cached| &cached.keys)
            .ok_or_else(why)
    }
}

/// Never shows the keys.
impl std::fmt::Debug for RoleState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.failure.fmt(f)
    }
}

impl RenewalDeadline {
    /// Waits for the deadline. It polls the wall clock each second, because timers stop while a machine is suspended.
    pub(crate) async fn reached(&self) {
        while SystemTime::now() < self.0 && Instant::now() < self.1 {
            tokio::time::sleep_until(self.1.min(Instant::now() + Duration::from_secs(1))).await;
        }
    }
}

/// The pause before the next fetch. Keys are renewed before half of their lifetime. Jitter keeps several gates apart.
fn pause(left: Option<Duration>, retry: Option<Duration>) -> Duration {
    let pause = match retry {
        None => {
            let longest = left.map_or(PAUSE_MAX, |left| (left / 2).min(PAUSE_MAX));
            longest * 3 / 4 + Backoff::jittered(longest / 6)
        }
        Some(retry) => {
            let left = left.filter(|left| !left.is_zero());
            left.map_or(retry, |left| retry.min(left / 4))
        }
    };
    pause.max(PAUSE_MIN)
}

const ATTEMPT_MIN: Duration = Duration::from_secs(5);
const MARGIN_MAX: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// Keys without an expiry are fetched again too, because they may have been replaced at the source.
const PAUSE_MAX: Duration = Duration::from_mins(30);

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::{AwsRole, Credentials, Instant, KeysError, RenewalDeadline, RoleSource, pause};

    #[test]
    fn old_keys_serve_until_shortly_before_their_end_by_the_wall_clock() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let before = AwsRole::new(RoleSource::Process(vec![]));
        let role = AwsRole::new(RoleSource::Process(vec![]));
        role.continue_from(&before);
        assert!(role.check(at(0)).is_err());
        role.record_fetch(&Ok(Credentials::new("a", "s", None, Some(at(3600)), "")), at(0));
        role.record_fetch(&Err(KeysError::NoRole), at(1800));
        let serves = |seconds| {
            (
                before.check(at(seconds)).is_ok(),
                before.keys(at(seconds)).is_ok(),
            )
        };
        assert_eq!(
            [3589, 3590, 3595].map(serves),
            [(true, true), (false, true), (false, false)]
        );
        assert!(role.keys(at(3600)).unwrap_err().to_string().contains("no role"));
    }

    #[test]
    fn attempts_back_off_and_come_closer_near_the_end() {
        let ms = |left: Option<u64>, retry| pause(left.map(Duration::from_secs), retry).as_millis();
        assert!((1500..=2000).contains(&ms(Some(4), None)));
        assert!((1_350_000..=1_800_000).contains(&ms(None, None)));
        let mut retry = AwsRole::retry();
        let pauses = [(); 9].map(|()| ms(Some(0), Some(retry.next())));
        assert!(
            pauses[0] < 750 && (3000..10_000).contains(&pauses[8]),
            "{pauses:?}"
        );
        assert_eq!([ms(Some(8), Some(retry.next())), ms(Some(0), None)], [2000, 250]);
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_is_due_as_soon_as_one_clock_says_so() {
        let hour = Duration::from_hours(1);
        let began = Instant::now();
        RenewalDeadline(SystemTime::now(), began + hour).reached().await;
        RenewalDeadline(SystemTime::now() + hour, began).reached().await;
        assert!(began.elapsed().is_zero());
    }
}

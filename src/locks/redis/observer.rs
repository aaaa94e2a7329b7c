//! The gate's read-only client for locks in Redis. It runs no script, so a user with only read permissions is enough.
//! A lock has two keys: its own, with the holder's value, and the token key, with the last token.
//!
//! Other libraries lock the same key and don't update the token key. With such a holder, the lock's state is *unclear*:
//! it is not free, and the last token is not that holder's. But if such a library stores a string, its holder can be
//! mistaken for the holder of the last token. That can't happen if this process has read the lock since that token was
//! issued, and before the other library's holder came.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use super::connection::{RedisInfo, command, text};
use super::errors::check;
use super::fan_out::{QueuedRequestPolicy, fan_out};
use super::keys::{FIELD, slot, token_in, token_key};
use super::primary::{PrimaryRouter, SlotRequest, SlotResponse};
use super::redlock::Redlock;
use super::settings::RiskScope;
use super::target::RedisTarget;
use super::url_error::RedisUrlError;
use super::{LockServers, hedge_delay};
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::observer::{LockObserver, LockState, replica_error};
use crate::locks::{BoxFuture, LockError, LockToken, OBSERVER_TTL};
use crate::wire::resp::RespValue;

pub(super) struct RedisObserver {
    servers: LockServers,
    /// A hash of the URL. In [`is_first_value_for_token`], it keeps this service's locks apart from those of other services.
    service: u64,
}

/// The content of a lock's own key and of its token key, as read from one server.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct LockKeysSnapshot {
    key: LockKeyValue,
    /// The last token that was issued.
    last: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum LockKeyValue {
    Missing,
    /// The value of a string, or of our field in a hash.
    Text(Vec<u8>),
    /// A key of another type, such as Redisson's own hash.
    OtherType,
}

impl RedisObserver {
    pub(super) fn new(url: &LockUrl) -> Result<RedisObserver, RedisUrlError> {
        Ok(RedisObserver {
            servers: LockServers::new(&RedisTarget::read(url, hedge_delay(OBSERVER_TTL))?),
            service: HASHER.hash_one((&url.hosts, &url.database, &url.options)),
        })
    }

    fn state(&self, lock: &str, snapshot: &LockKeysSnapshot) -> LockState {
        let proven = snapshot.proven_token();
        let is_first =
            |token, value| is_first_value_for_token(HASHER.hash_one((self.service, lock)), token, value);
        match (&snapshot.key, snapshot.last) {
            (LockKeyValue::Missing, None) => LockState::Free(None),
            (LockKeyValue::Missing, Some(last)) => {
                is_first(last, None);
                LockState::Free(Some(LockToken::of(last)))
            }
            (LockKeyValue::Text(value), Some(last))
                if !is_of_redis_py(value) && is_first(last, Some(value)) =>
            {
                LockState::Held(proven.unwrap_or(LockToken::of(last)))
            }
            _ => proven.map_or(LockState::Unclear, LockState::Held),
        }
    }
}

impl LockObserver for RedisObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> BoxFuture<'a, Vec<LockState>> {
        Box::pin(async move {
            let all = read_keys(&mut self.servers, locks).await?;
            if let LockServers::Primary(primary) = &self.servers {
                primary.warn_of(RiskScope::All);
            }
            let state = |(lock, snapshot): (&String, Option<LockKeysSnapshot>)| {
                snapshot.map_or(LockState::Unclear, |snapshot| self.state(lock, &snapshot))
            };
            Ok(locks.iter().zip(all).map(state).collect())
        })
    }

    fn batch_max(&self) -> usize {
        1000
    }
}

impl LockKeysSnapshot {
    pub(super) fn is_locked(&self) -> bool {
        self.key != LockKeyValue::Missing
    }

    /// The holder's token, if the value of the lock's own key contains it.
    pub(super) fn proven_token(&self) -> Option<LockToken> {
        match &self.key {
            LockKeyValue::Text(value) => token_in(value).map(LockToken::of),
            LockKeyValue::Missing | LockKeyValue::OtherType => None,
        }
    }
}

/// Reads the keys of each lock. The result for a lock is `None` if the servers disagree, or if its cluster node fails.
pub(super) async fn read_keys(
    servers: &mut LockServers,
    locks: &[String],
) -> Result<Vec<Option<LockKeysSnapshot>>, LockError> {
    match servers {
        LockServers::Primary(primary) => read_on_primary(primary, locks).await,
        LockServers::Redlock(redlock) => read_on_majority(redlock, locks).await,
    }
}

async fn read_on_primary(
    primary: &mut PrimaryRouter,
    locks: &[String],
) -> Result<Vec<Option<LockKeysSnapshot>>, LockError> {
    for _ in 0..3 {
        let mut outcomes = primary
            .request(&requests_for(locks, primary.needs_one_slot))
            .await;
        if outcomes
            .iter()
            .flatten()
            .any(|(_, response)| primary.record_cross_slot_error(&response.replies[0]))
        {
            continue;
        }
        // A cluster node knows itself whether it may answer, so its role needs no check.
        let is_cluster = outcomes.iter().flatten().any(|(node, _)| node.is_in_cluster());
        let role = outcomes.remove(0);
        if !is_cluster && !is_from_primary(primary, role).await? {
            continue;
        }
        let all: Vec<_> = outcomes.into_iter().map(parse_snapshot).collect();
        let is_refused = |snapshot: &&Result<_, _>| matches!(snapshot, Err(LockError::Refused(_)));
        let error = all
            .iter()
            .find(is_refused)
            .or(all.first().filter(|_| all.iter().all(Result::is_err)));
        if let Some(Err(error)) = error {
            return Err(error.clone());
        }
        let mut all: Vec<_> = all.into_iter().map(Result::ok).collect();
        read_hashes(primary, locks, &mut all).await;
        return Ok(all);
    }
    Err(LockError::Unavailable(
        "the primary changes again and again".into(),
    ))
}

/// The requests for these locks, after one for the server's role. `MGET` reads both keys of a lock atomically. It
/// reports a key of another type as missing, so `EXISTS` follows.
fn requests_for(locks: &[String], needs_one_slot: bool) -> Vec<SlotRequest> {
    let role = SlotRequest {
        slot: locks.first().map_or(0, |lock| slot(lock)),
        commands: vec![command(&["INFO", "replication"])],
    };
    let keys = locks.iter().map(|lock| SlotRequest {
        slot: slot(lock),
        commands: vec![
            command(&["MGET", lock, &token_key(lock, needs_one_slot)]),
            command(&["EXISTS", lock]),
        ],
    });
    [role].into_iter().chain(keys).collect()
}

/// Reads the holders that use `redisson=true`, whose keys are hashes. It reads only keys that are no strings, so other
/// locks need neither this round trip nor the permission for `HGET`. Without a reply, the lock stays unclear.
async fn read_hashes(primary: &mut PrimaryRouter, locks: &[String], all: &mut [Option<LockKeysSnapshot>]) {
    let hashes = locks.iter().zip(all).filter_map(|(lock, snapshot)| {
        let snapshot = snapshot
            .as_mut()
            .filter(|snapshot| snapshot.key == LockKeyValue::OtherType)?;
        let slot = slot(lock);
        let commands = vec![command(&["HGET", lock, FIELD])];
        Some((SlotRequest { slot, commands }, snapshot))
    });
    let (requests, hashes): (Vec<_>, Vec<_>) = hashes.unzip();
    for (outcome, snapshot) in primary.request(&requests).await.into_iter().zip(hashes) {
        let Ok((node, response)) = outcome else { continue };
        match &response.replies[0] {
            RespValue::Text(value) if token_in(value).is_some() => {
                snapshot.key = LockKeyValue::Text(value.clone())
            }
            reply if reply.has_code("NOPERM") => warn(&format!("Redis at {} {NEEDS_HGET}", node.address)),
            _ => {}
        }
    }
}

/// Whether the replies came from the primary. Returns false if the Sentinels name another server.
async fn is_from_primary(primary: &mut PrimaryRouter, role: SlotResponse) -> Result<bool, LockError> {
    let (node, response) = role?;
    check(&node.address, &response.replies[0])?;
    let info = RedisInfo::of(&response.replies[0]);
    let is_replica = info.is("role", "slave");
    primary.record_replicas(&info);
    if is_replica && !primary.is_replaced(&node, 0).await {
        return Err(replica_error());
    }
    Ok(!is_replica && primary.is_still_primary(&node, 0).await?)
}

fn parse_snapshot(outcome: SlotResponse) -> Result<LockKeysSnapshot, LockError> {
    let (node, response) = outcome?;
    let values = &response.replies[0];
    let exists = &response.replies[1];
    check(&node.address, values)?;
    match exists.has_code("NOPERM") {
        true => warn(&format!("Redis at {} {NEEDS_EXISTS}", node.address)),
        false => check(&node.address, exists)?,
    }
    let [value, last] = values.list() else {
        return Err(LockError::Unavailable(format!(
            "{}: the answer to MGET makes no sense",
            node.address
        )));
    };
    let key = match value {
        RespValue::Text(value) => LockKeyValue::Text(value.clone()),
        _ if *exists == RespValue::Integer(1) => LockKeyValue::OtherType,
        _ => LockKeyValue::Missing,
    };
    let last = text(last).and_then(|last| last.parse().ok());
    Ok(LockKeysSnapshot { key, last })
}

async fn read_on_majority(
    redlock: &Redlock,
    locks: &[String],
) -> Result<Vec<Option<LockKeysSnapshot>>, LockError> {
    let asked: Arc<[String]> = locks.into();
    let mut pending = fan_out(
        &redlock.servers,
        QueuedRequestPolicy::Dropped,
        move |mut server| async move { read_on_primary(&mut server, &asked).await },
    );
    let mut all = Vec::new();
    let mut errors = Vec::new();
    while let Some(response) = pending.next().await {
        match response {
            Ok(snapshot) => all.push(snapshot),
            Err(error) => errors.push(error),
        }
        if all.len() >= redlock.majority() {
            pending.limit_wait(redlock.hedge_delay / 2);
        }
    }
    if all.len() < redlock.majority() {
        return Err(redlock.no_majority_error(errors));
    }
    let of_lock = |at: usize| all.iter().filter_map(|snapshot| snapshot[at].clone()).collect();
    Ok((0..locks.len())
        .map(|at| majority_snapshot(of_lock(at), redlock.majority()))
        .collect())
}

/// The key's value on which a majority agrees, with the highest token that a majority has reached. A holder writes its
/// token to a majority. Only a server that answered too late to be counted can have a higher token.
fn majority_snapshot(mut snapshot: Vec<LockKeysSnapshot>, majority: usize) -> Option<LockKeysSnapshot> {
    snapshot.sort_unstable();
    let most = snapshot
        .chunk_by(|a, b| a.key == b.key)
        .find(|same| same.len() >= majority)?;
    Some(most[most.len() - majority].clone())
}

/// Remembers the first value that a lock had while `last` was its last token, and returns whether `value` is that one.
/// If the token was seen with another value or with a free lock, the present holder has come without getting a token.
fn is_first_value_for_token(lock: u64, last: u64, value: Option<&Vec<u8>>) -> bool {
    /// For each lock, its last token and a hash of the first value. All observers of this process share this map.
    static FIRST: LazyLock<Mutex<HashMap<u64, (u64, u64)>>> = LazyLock::new(Mutex::default);
    let mut first = FIRST.lock();
    let present = (last, HASHER.hash_one(value));
    if first.len() >= REMEMBERED_MAX && !first.contains_key(&lock) {
        first.clear();
    }
    let first = first.entry(lock).or_insert(present);
    if first.0 != last {
        *first = present;
    }
    *first == present
}

/// Whether the value comes from redis-py's `Lock`. That class has long written a UUID of version 1 without dashes.
/// Such a UUID can be recognized by its recent timestamp.
fn is_of_redis_py(value: &[u8]) -> bool {
    let made_at = || {
        let uuid =
            u128::from_str_radix(str::from_utf8(value).ok().filter(|hex| hex.len() == 32)?, 16).ok()?;
        let ticks = (uuid >> 64 & 0xFFF) << 48 | (uuid >> 80 & 0xFFFF) << 32 | uuid >> 96;
        let seconds = u64::try_from(ticks / 10_000_000).ok()?.checked_sub(UUID_EPOCH)?;
        (uuid >> 76 & 0xF == 1 && uuid >> 62 & 3 == 2).then_some(Duration::from_secs(seconds))
    };
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    made_at().is_some_and(|made_at| made_at.abs_diff(now) < WEEK)
}

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
/// The most locks that [`is_first_value_for_token`] remembers. At this number it forgets them all.
const REMEMBERED_MAX: usize = 200_000;
/// The seconds from the start of a UUID's time, in 1582, to 1970.
const UUID_EPOCH: u64 = 12_219_292_800;
const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const NEEDS_EXISTS: &str =
    "refuses EXISTS, so a lock of Redisson looks free; with ACL SETUSER, give the user +exists";
const NEEDS_HGET: &str = "refuses HGET, so the token of a holder with redisson=true is unknown; with ACL SETUSER, give the user +hget";

#[cfg(test)]
mod tests {
    use super::{LockKeyValue, LockKeysSnapshot, majority_snapshot};

    fn parse_snapshot(is_held: bool, last: u64) -> LockKeysSnapshot {
        let key = if is_held {
            LockKeyValue::Text(b"a".into())
        } else {
            LockKeyValue::Missing
        };
        LockKeysSnapshot {
            key,
            last: Some(last),
        }
    }

    #[test]
    fn a_server_that_answered_late_does_not_change_the_holders_number() {
        let all = vec![
            parse_snapshot(true, 101),
            parse_snapshot(true, 105),
            parse_snapshot(true, 100),
        ];
        assert_eq!(majority_snapshot(all, 2), Some(parse_snapshot(true, 101)));
    }

    #[test]
    fn a_lock_is_free_only_if_most_servers_say_so() {
        assert_eq!(
            majority_snapshot(vec![parse_snapshot(true, 7), parse_snapshot(false, 7)], 2),
            None
        );
        let all = vec![
            parse_snapshot(true, 9),
            parse_snapshot(false, 8),
            parse_snapshot(false, 7),
        ];
        assert_eq!(majority_snapshot(all, 2), Some(parse_snapshot(false, 7)));
    }
}

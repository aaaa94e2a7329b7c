//! Reads the state of many locks. It runs no script, so a user who may only read is enough.
//!
//! Other libraries lock the same key and leave the number's key alone. Such a holder makes the lock unclear:
//! it is not free, and the last number is not that holder's. But a string key can be mistaken for the previous
//! holder's, unless this process has read the lock since that holder took it.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use super::errors::check;
use super::fan_out::{Unneeded, ask_each};
use super::keys::{FIELD, number_in, number_key, slot};
use super::link::{Info, command, text};
use super::primary::{Outcome, Primary, Question};
use super::redlock::Redlock;
use super::settings::Risks;
use super::target::Target;
use super::url_error::RedisUrlError;
use super::{Servers, hedge_delay};
use crate::clients::warnings::warn;
use crate::endpoint::lock_url::LockUrl;
use crate::locks::observer::{LockState, Observer, replica};
use crate::locks::{Doing, Number, OBSERVER_TTL, Trouble};
use crate::wire::resp::Value;

pub(super) struct RedisObserver {
    servers: Servers,
    /// Tells the locks of this service from those of others.
    service: u64,
}

/// The two keys of a lock, as a server has them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Seen {
    key: Key,
    last: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Key {
    Missing,
    /// A string, or our field of a hash.
    Text(Vec<u8>),
    /// Such as Redisson's own hash.
    OtherType,
}

impl RedisObserver {
    pub(super) fn new(url: &LockUrl) -> Result<RedisObserver, RedisUrlError> {
        Ok(RedisObserver {
            servers: Servers::new(&Target::read(url, hedge_delay(OBSERVER_TTL))?),
            service: HASHER.hash_one((&url.hosts, &url.database, &url.options)),
        })
    }

    fn state(&self, lock: &str, seen: &Seen) -> LockState {
        let proven = seen.proven_number();
        let is_first = |number, value| is_first_with(HASHER.hash_one((self.service, lock)), number, value);
        match (&seen.key, seen.last) {
            (Key::Missing, None) => LockState::Free(None),
            (Key::Missing, Some(last)) => {
                is_first(last, None);
                LockState::Free(Some(Number::of(last)))
            }
            (Key::Text(value), Some(last)) if !is_of_redis_py(value) && is_first(last, Some(value)) => {
                LockState::Held(proven.unwrap_or(Number::of(last)))
            }
            _ => proven.map_or(LockState::Unclear, LockState::Held),
        }
    }
}

impl Observer for RedisObserver {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let all = look(&mut self.servers, locks).await?;
            if let Servers::One(primary) = &self.servers {
                primary.warn_of(Risks::All);
            }
            let state = |(lock, seen): (&String, Option<Seen>)| {
                seen.map_or(LockState::Unclear, |seen| self.state(lock, &seen))
            };
            Ok(locks.iter().zip(all).map(state).collect())
        })
    }

    fn batch_max(&self) -> usize {
        1000
    }
}

impl Seen {
    pub(super) fn is_locked(&self) -> bool {
        self.key != Key::Missing
    }

    /// The holder's number, if it stands in the lock's key itself.
    pub(super) fn proven_number(&self) -> Option<Number> {
        match &self.key {
            Key::Text(value) => number_in(value).map(Number::of),
            Key::Missing | Key::OtherType => None,
        }
    }
}

/// The keys of each lock. `None` where the servers don't agree, or where one node of a cluster is in trouble.
pub(super) async fn look(servers: &mut Servers, locks: &[String]) -> Result<Vec<Option<Seen>>, Trouble> {
    match servers {
        Servers::One(primary) => look_at_one(primary, locks).await,
        Servers::Most(redlock) => look_at_most(redlock, locks).await,
    }
}

async fn look_at_one(primary: &mut Primary, locks: &[String]) -> Result<Vec<Option<Seen>>, Trouble> {
    for _ in 0..3 {
        let mut outcomes = primary.ask(&questions(locks, primary.needs_one_slot)).await;
        if outcomes
            .iter()
            .flatten()
            .any(|(_, answer)| primary.learns_of_slots(&answer.replies[0]))
        {
            continue;
        }
        // The node of a cluster knows itself whether it may answer.
        let is_cluster = outcomes.iter().flatten().any(|(node, _)| node.is_in_cluster());
        let role = outcomes.remove(0);
        if !is_cluster && !is_from_primary(primary, role).await? {
            continue;
        }
        let all: Vec<_> = outcomes.into_iter().map(seen).collect();
        let is_refused = |seen: &&Result<_, _>| matches!(seen, Err(Trouble::Refused(_)));
        let trouble = all
            .iter()
            .find(is_refused)
            .or(all.first().filter(|_| all.iter().all(Result::is_err)));
        if let Some(Err(trouble)) = trouble {
            return Err(trouble.clone());
        }
        let mut all: Vec<_> = all.into_iter().map(Result::ok).collect();
        read_hashes(primary, locks, &mut all).await;
        return Ok(all);
    }
    Err(Trouble::Away("the primary changes again and again".into()))
}

/// The first question is for the server's role. `MGET` reads both keys of a lock at one moment, but takes a
/// key of another type for a missing one.
fn questions(locks: &[String], needs_one_slot: bool) -> Vec<Question> {
    let role = Question {
        slot: locks.first().map_or(0, |lock| slot(lock)),
        commands: vec![command(&["INFO", "replication"])],
    };
    let keys = locks.iter().map(|lock| Question {
        slot: slot(lock),
        commands: vec![
            command(&["MGET", lock, &number_key(lock, needs_one_slot)]),
            command(&["EXISTS", lock]),
        ],
    });
    [role].into_iter().chain(keys).collect()
}

/// Finds the holders with `redisson=true`. It asks only about keys that are no strings, so other locks need
/// neither this round trip nor the right to it. Without an answer the lock stays unclear.
async fn read_hashes(primary: &mut Primary, locks: &[String], all: &mut [Option<Seen>]) {
    let hashes = locks.iter().zip(all).filter_map(|(lock, seen)| {
        let seen = seen.as_mut().filter(|seen| seen.key == Key::OtherType)?;
        let slot = slot(lock);
        let commands = vec![command(&["HGET", lock, FIELD])];
        Some((Question { slot, commands }, seen))
    });
    let (questions, hashes): (Vec<_>, Vec<_>) = hashes.unzip();
    for (outcome, seen) in primary.ask(&questions).await.into_iter().zip(hashes) {
        let Ok((node, answer)) = outcome else { continue };
        match &answer.replies[0] {
            Value::Text(value) if number_in(value).is_some() => seen.key = Key::Text(value.clone()),
            reply if reply.has_code("NOPERM") => warn(&format!("Redis at {} {NEEDS_HGET}", node.address)),
            _ => {}
        }
    }
}

/// False if the sentinels name another primary.
async fn is_from_primary(primary: &mut Primary, role: Outcome) -> Result<bool, Trouble> {
    let (node, answer) = role?;
    check(&node.address, &answer.replies[0])?;
    let facts = Info::of(&answer.replies[0]);
    let is_replica = facts.is("role", "slave");
    primary.note_replicas(&facts);
    if is_replica && !primary.is_replaced(&node, 0).await {
        return Err(replica());
    }
    Ok(!is_replica && primary.is_still_primary(&node, 0).await?)
}

fn seen(outcome: Outcome) -> Result<Seen, Trouble> {
    let (node, answer) = outcome?;
    let values = &answer.replies[0];
    let exists = &answer.replies[1];
    check(&node.address, values)?;
    match exists.has_code("NOPERM") {
        true => warn(&format!("Redis at {} {NEEDS_EXISTS}", node.address)),
        false => check(&node.address, exists)?,
    }
    let [value, last] = values.list() else {
        return Err(Trouble::Away(format!(
            "{}: the answer to MGET makes no sense",
            node.address
        )));
    };
    let key = match value {
        Value::Text(value) => Key::Text(value.clone()),
        _ if *exists == Value::Integer(1) => Key::OtherType,
        _ => Key::Missing,
    };
    let last = text(last).and_then(|last| last.parse().ok());
    Ok(Seen { key, last })
}

async fn look_at_most(redlock: &Redlock, locks: &[String]) -> Result<Vec<Option<Seen>>, Trouble> {
    let asked: Arc<[String]> = locks.into();
    let mut answers = ask_each(
        &redlock.servers,
        Unneeded::Dropped,
        move |mut server| async move { look_at_one(&mut server, &asked).await },
    );
    let mut all = Vec::new();
    let mut troubles = Vec::new();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(seen) => all.push(seen),
            Err(trouble) => troubles.push(trouble),
        }
        if all.len() >= redlock.majority() {
            answers.limit_wait(redlock.hedge_delay / 2);
        }
    }
    if all.len() < redlock.majority() {
        return Err(redlock.why_too_few(troubles));
    }
    let of_lock = |at: usize| all.iter().filter_map(|seen| seen[at].clone()).collect();
    Ok((0..locks.len())
        .map(|at| agreed(of_lock(at), redlock.majority()))
        .collect())
}

/// The key on which most servers agree, with the highest number that most servers have reached. A holder
/// writes its number to most servers, and only a server that answered too late to count can have a higher one.
fn agreed(mut seen: Vec<Seen>, majority: usize) -> Option<Seen> {
    seen.sort_unstable();
    let most = seen
        .chunk_by(|a, b| a.key == b.key)
        .find(|same| same.len() >= majority)?;
    Some(most[most.len() - majority].clone())
}

/// Notes the value that a lock has while `last` is its last number. False if that number was seen with another
/// value or with a free lock: then this holder has come without taking a number.
fn is_first_with(lock: u64, last: u64, value: Option<&Vec<u8>>) -> bool {
    /// For each lock, its last number and the first value. `watch` and `confirm` share them.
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

/// redis-py's `Lock` has long written a UUID of version 1 without dashes, which tells the time.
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
const REMEMBERED_MAX: usize = 200_000;
/// The seconds from the start of a UUID's time, in 1582, to 1970.
const UUID_EPOCH: u64 = 12_219_292_800;
const WEEK: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const NEEDS_EXISTS: &str =
    "refuses EXISTS, so a lock of Redisson looks free; with ACL SETUSER, give the user +exists";
const NEEDS_HGET: &str = "refuses HGET, so the token of a holder with redisson=true is unknown; with ACL SETUSER, give the user +hget";

#[cfg(test)]
mod tests {
    use super::{Key, Seen, agreed};

    fn seen(is_held: bool, last: u64) -> Seen {
        let key = if is_held {
            Key::Text(b"a".into())
        } else {
            Key::Missing
        };
        Seen {
            key,
            last: Some(last),
        }
    }

    #[test]
    fn a_server_that_answered_late_does_not_change_the_holders_number() {
        let all = vec![seen(true, 101), seen(true, 105), seen(true, 100)];
        assert_eq!(agreed(all, 2), Some(seen(true, 101)));
    }

    #[test]
    fn a_lock_is_free_only_if_most_servers_say_so() {
        assert_eq!(agreed(vec![seen(true, 7), seen(false, 7)], 2), None);
        let all = vec![seen(true, 9), seen(false, 8), seen(false, 7)];
        assert_eq!(agreed(all, 2), Some(seen(false, 7)));
    }
}

//! The data of a lock in Redis, and the Lua scripts that acquire, renew and release it atomically.
//!
//! A lock has two keys. The lock's own key expires, and has the holder's id and token. The token key stays, and has the
//! highest token so far. In a Redis Cluster, both must lie in the same hash slot.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;
use std::time::Duration;

use super::connection::{CommandWords, command};
use super::target::KeyLayout;
use crate::locks::random_id;
use crate::wire::resp::RespValue;

/// One client of a lock. While it holds the lock, the value of the lock's key is its id followed by its token.
#[derive(Clone)]
pub(super) struct RedisLocker {
    pub(super) lock: String,
    pub(super) ttl: Duration,
    id: String,
    layout: KeyLayout,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LockScript {
    Acquire,
    Renew(u64),
    /// For Redlock: renews the lock, stores its token, and sets the key on a server where it is missing.
    RenewOrSet(u64),
    Release,
}

/// The parsed reply of a script.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ScriptReply {
    /// This client holds the lock, with this token.
    Yes(u64),
    /// This client holds the lock, but the Redlock server was restarted recently and may have forgotten another holder.
    Restarted(u64),
    /// The key was missing, and [`LockScript::RenewOrSet`] has set it.
    KeyWasSet,
    No(OwnerHash),
}

/// A hash of another holder's value. It is the default if the key is missing, or if the script can't read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct OwnerHash(u64);

impl RedisLocker {
    pub(super) fn new(lock: &str, ttl: Duration, layout: KeyLayout) -> RedisLocker {
        RedisLocker {
            lock: lock.to_owned(),
            ttl,
            id: new_id(),
            layout,
        }
    }

    /// Chooses a new id, so that a release that reaches a server late can't delete this client's next lock.
    pub(super) fn change_id(&mut self) {
        self.id = new_id();
    }

    /// Builds the `EVAL` command. The scripts for renewal and release name only one key, so they also work while the
    /// key's slot moves to another node.
    ///
    /// `KEYS` has the lock's own key, and then the counters. `ARGV` has the client's id, the ttl in milliseconds, and
    /// the token. In place of the token, [`ACQUIRE`] gets 1 for Redlock and otherwise 0. With Redisson's layout,
    /// [`FIELD`] and the waiters' channel follow.
    pub(super) fn command(&self, script: LockScript, is_cluster: bool, is_redlock: bool) -> CommandWords {
        let (text, counters, argument) = match script {
            LockScript::Acquire => (ACQUIRE, self.counters(is_cluster), u64::from(is_redlock)),
            LockScript::Renew(token) => (RENEW, Vec::new(), token),
            LockScript::RenewOrSet(token) => (RENEW_OR_SET, self.counters(is_cluster), token),
            LockScript::Release => (RELEASE, Vec::new(), 0),
        };
        let (layout, more) = match self.layout {
            KeyLayout::Plain => (PLAIN, Vec::new()),
            KeyLayout::Redisson => (
                REDISSON,
                vec![FIELD.into(), redisson_name("redisson_lock__channel", &self.lock)],
            ),
        };
        let keys = (1 + counters.len()).to_string();
        let mut words = command(&["EVAL", &format!("{layout}{OWNER_CHECK}{text}"), &keys, &self.lock]);
        words.extend(counters);
        let ttl_ms = self.ttl.as_millis().to_string();
        words.extend([self.id.clone(), ttl_ms, argument.to_string()]);
        words.extend(more);
        words
    }

    /// The keys that store the last token. With Redisson's layout, they include the counter of its `RFencedLock`.
    /// Otherwise Redisson would go on issuing low tokens, which are stale after our first token. In a cluster, that
    /// counter is left out if it lies in another slot, because Redisson can't use a lock with such a name either.
    fn counters(&self, is_cluster: bool) -> Vec<String> {
        let mut counters = vec![token_key(&self.lock, is_cluster)];
        let of_redisson = redisson_name("redisson_lock_token", &self.lock);
        if self.layout == KeyLayout::Redisson && (!is_cluster || slot(&of_redisson) == slot(&self.lock)) {
            counters.push(of_redisson);
        }
        counters
    }
}

impl ScriptReply {
    pub(super) fn read(reply: &RespValue) -> Option<ScriptReply> {
        let word = |at: usize| reply.list().get(at)?.as_str();
        let token = || word(1)?.parse().ok();
        match word(0)? {
            "yes" => token().map(ScriptReply::Yes),
            "forgetful" => token().map(ScriptReply::Restarted),
            "joined" => Some(ScriptReply::KeyWasSet),
            "no" => Some(ScriptReply::No(OwnerHash::of(reply.list().get(1)))),
            _ => None,
        }
    }
}

impl OwnerHash {
    fn of(value: Option<&RespValue>) -> OwnerHash {
        match value {
            Some(RespValue::Text(value)) => {
                OwnerHash(BuildHasherDefault::<DefaultHasher>::new().hash_one(value))
            }
            _ => OwnerHash::default(),
        }
    }
}

/// The name of a key or a channel that Redisson keeps beside a lock.
fn redisson_name(prefix: &str, lock: &str) -> String {
    match lock.contains('{') {
        true => format!("{prefix}:{lock}"),
        false => format!("{prefix}:{{{lock}}}"),
    }
}

fn new_id() -> String {
    format!("{VALUE_PREFIX}{}:", random_id())
}

/// The token in the value of a lock's key, if a [`RedisLocker`] has written that value.
pub(super) fn token_in(value: &[u8]) -> Option<u64> {
    let after_prefix = str::from_utf8(value).ok()?.strip_prefix(VALUE_PREFIX)?;
    after_prefix.split_once(':')?.1.parse().ok()
}

/// The name of the key that stores the highest token so far. Its braces put it into the lock's cluster slot, unless the
/// lock's name has a closing brace itself.
pub(super) fn token_key(lock: &str, is_cluster: bool) -> String {
    let usual = format!("{{{lock}}}:fencing-token");
    if !is_cluster || slot(&usual) == slot(lock) {
        return usual;
    }
    // The suffix differs, because the lock `{a}` must not share its token with the lock `a`.
    match hash_tag(lock) {
        Some(_) => format!("{lock}:fencing-number"),
        None => format!("{{{}}}:fencing-number:{lock}", TAGS[usize::from(slot(lock))]),
    }
}

/// The key's cluster slot: CRC-16/XMODEM of its hash tag, or of the whole key if it has no tag.
pub(super) fn slot(key: &str) -> u16 {
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    let bytes = hash_tag(key).unwrap_or(key).bytes();
    bytes.fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(byte) << 8), shift)) % SLOTS
}

fn hash_tag(key: &str) -> Option<&str> {
    let (tag, _) = key.split_once('{')?.1.split_once('}')?;
    Some(tag).filter(|tag| !tag.is_empty())
}

/// For each slot, the lowest number that hashes to it. Such a number serves as a hash tag for that slot.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; usize::from(SLOTS)];
    // These numbers reach all slots.
    for tag in (0..110_000).rev() {
        tags[usize::from(slot(&tag.to_string()))] = tag;
    }
    tags
});
const SLOTS: u16 = 16384;
const VALUE_PREFIX: &str = "fencegate:";
/// The field that has the holder's value if the lock's key is a hash, as with `redisson=true`.
pub(super) const FIELD: &str = "fencegate";

/// The start of each script if the lock's key is a string. It reads `value`, and defines `put` and `wake`.
const PLAIN: &str = "
local value = redis.pcall('GET', KEYS[1])
local function put(new) redis.call('SET', KEYS[1], new, 'PX', ARGV[2]) end
local function wake() end";

/// The start of each script if the lock's key is a hash, as Redisson has it.
///
/// Without the field `mode`, an `RReadWriteLock` would treat the key as free. The first `PEXPIRE` fails early if the
/// user lacks that permission. Otherwise the script would leave a lock that never expires. Redisson's waiters sleep for
/// the rest of the ttl unless they get a message. In a cluster they may listen on a shard channel.
const REDISSON: &str = "
local value = redis.pcall('HGET', KEYS[1], ARGV[4])
if not value and redis.call('EXISTS', KEYS[1]) == 1 then return {'no'} end
local function put(new)
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
    redis.call('HSET', KEYS[1], ARGV[4], new, 'mode', 'write')
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
local function wake()
    redis.pcall('PUBLISH', ARGV[5], 0)
    redis.pcall('SPUBLISH', ARGV[5], 0)
end";

/// The second part of each script: it stops if another client holds the key. A key of another type counts as held.
const OWNER_CHECK: &str = "
if type(value) == 'table' then
    if string.find(value.err, 'WRONGTYPE') then return {'no'} end
    return value
end
if value and string.sub(value, 1, #ARGV[1]) ~= ARGV[1] then return {'no', string.sub(value, 1, 256)} end";

/// Acquires the lock, and issues the token. A repeated call returns the same token, because the first reply may have
/// been lost. `PEXPIRE` also proves at once that this user may renew. Lua's numbers are exact up to 2^53.
const ACQUIRE: &str = "
local answer = 'yes'
if ARGV[3] == '1' then
    local uptime = tonumber(string.match(redis.call('INFO', 'server'), 'uptime_in_seconds:(%d+)'))
    if uptime * 1000 <= math.max(tonumber(ARGV[2]), 60000) then answer = 'forgetful' end
end
if not value then
    local time = redis.call('TIME')
    local number = time[1] * 1000000 + time[2]
    for at = 2, #KEYS do
        local last = tonumber(redis.call('GET', KEYS[at]) or 0)
        if not (last and last < 2^53) then return redis.error_reply('BADNUMBER ' .. KEYS[at]) end
        number = math.max(number, last + 1)
    end
    number = string.format('%.0f', number)
    for at = 2, #KEYS do redis.call('SET', KEYS[at], number) end
    value = ARGV[1] .. number
    put(value)
end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return {answer, string.sub(value, #ARGV[1] + 1)}";

const RENEW: &str = "
if value ~= ARGV[1] .. ARGV[3] then return {'no'} end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return {'yes', ARGV[3]}";

const RENEW_OR_SET: &str = "
redis.call('PEXPIRE', KEYS[1], ARGV[2])
if value ~= ARGV[1] .. ARGV[3] then put(ARGV[1] .. ARGV[3]) end
for at = 2, #KEYS do
    if tonumber(ARGV[3]) > tonumber(redis.call('GET', KEYS[at]) or 0) then redis.call('SET', KEYS[at], ARGV[3]) end
end
return {value and 'yes' or 'joined', ARGV[3]}";

const RELEASE: &str = "
if value then
    redis.call('DEL', KEYS[1])
    wake()
end
return {'no'}";

#[cfg(test)]
mod tests {
    use super::{SLOTS, TAGS, slot, token_key};

    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!(slot("123456789"), 0x31C3);
        assert_eq!(slot("a{123456789}b{c}"), 0x31C3);
        assert!((0..SLOTS).all(|at| slot(&TAGS[usize::from(at)].to_string()) == at));
    }

    #[test]
    fn each_lock_has_a_token_key_of_its_own_in_its_slot() {
        let locks = ["a", "{a}", "{a}b", "a{b", "a}b", "{}a", "}{", "{{a}}"];
        let mut keys = locks.map(|lock| token_key(lock, true)).to_vec();
        for (lock, key) in locks.iter().zip(&keys) {
            assert_eq!(slot(lock), slot(key), "{lock}");
            assert_eq!(token_key(lock, false), format!("{{{lock}}}:fencing-token"));
        }
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), locks.len());
    }
}

//! The keys of a lock, the value of its holder, and the scripts that change them.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;
use std::time::Duration;

use super::connection::{CommandWords, command};
use super::target::KeyLayout;
use crate::locks::random_id;
use crate::wire::resp::RespValue;

/// One client that wants a lock. While it holds the lock, the lock's key has the value `ID` + `NUMBER`.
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
    /// Redlock: renews the lock, writes its number, and sets the key where it is missing.
    Spread(u64),
    Release,
}

/// What a script answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ScriptReply {
    /// The lock has this number.
    Yes(u64),
    /// The same, from a Redlock server that may have forgotten another's lock when it was restarted.
    Restarted(u64),
    /// The key was missing, and [`LockScript::Spread`] has set it.
    Joined,
    No(OwnerHash),
}

/// A hash of another client's value. It is the default if the key is missing, or if the script can't read it.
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

    /// A release that a server gets late must not end the next turn of this client.
    pub(super) fn change_id(&mut self) {
        self.id = new_id();
    }

    /// Keep and Release name only one key, so they also work while the key's slot moves to another node.
    pub(super) fn command(&self, script: LockScript, is_cluster: bool, is_redlock: bool) -> CommandWords {
        let (text, counters, argument) = match script {
            LockScript::Acquire => (ACQUIRE, self.counters(is_cluster), u64::from(is_redlock)),
            LockScript::Renew(token) => (RENEW, Vec::new(), token),
            LockScript::Spread(token) => (SPREAD, self.counters(is_cluster), token),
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

    /// The keys with the last number. If `RFencedLock` counted by itself, its tokens would all be stale after
    /// the first of ours. In a cluster it can't use a name whose counter lies in another slot.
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
            "joined" => Some(ScriptReply::Joined),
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

/// The number in the value of a lock's key, if a [`RedisLocker`] has written it.
pub(super) fn token_in(value: &[u8]) -> Option<u64> {
    let after_mark = str::from_utf8(value).ok()?.strip_prefix(VALUE_PREFIX)?;
    after_mark.split_once(':')?.1.parse().ok()
}

/// The key of the highest number so far. Its braces put it into the lock's slot of a cluster, unless the
/// lock's name has a closing brace itself.
pub(super) fn token_key(lock: &str, is_cluster: bool) -> String {
    let usual = format!("{{{lock}}}:fencing-token");
    if !is_cluster || slot(&usual) == slot(lock) {
        return usual;
    }
    // The end differs, because the lock `{a}` must not share its number with the lock `a`.
    match hash_tag(lock) {
        Some(_) => format!("{lock}:fencing-number"),
        None => format!("{{{}}}:fencing-number:{lock}", TAGS[usize::from(slot(lock))]),
    }
}

/// The slot of a cluster in which the key lies: CRC-16/XMODEM of its hash tag, or else of all of it.
pub(super) fn slot(key: &str) -> u16 {
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    let bytes = hash_tag(key).unwrap_or(key).bytes();
    bytes.fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(byte) << 8), shift)) % SLOTS
}

fn hash_tag(key: &str) -> Option<&str> {
    let (tag, _) = key.split_once('{')?.1.split_once('}')?;
    Some(tag).filter(|tag| !tag.is_empty())
}

/// For each slot, the lowest number that lies in it.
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
/// The field of a hash that has the holder's value.
pub(super) const FIELD: &str = "fencegate";

/// Each script begins with its layout, which reads `value` and defines `put` and `wake`.
const PLAIN: &str = "
local value = redis.pcall('GET', KEYS[1])
local function put(new) redis.call('SET', KEYS[1], new, 'PX', ARGV[2]) end
local function wake() end";

/// Without `mode`, an `RReadWriteLock` would take the key for free. The first `PEXPIRE` stops a user without that
/// right, who would leave a lock that never ends. Redisson's waiters sleep for the rest of the ttl unless they
/// get a message; in a cluster they may listen on a shard channel.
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

/// All scripts go on so. A key of another type is another holder's lock.
const OWNER_CHECK: &str = "
if type(value) == 'table' then
    if string.find(value.err, 'WRONGTYPE') then return {'no'} end
    return value
end
if value and string.sub(value, 1, #ARGV[1]) ~= ARGV[1] then return {'no', string.sub(value, 1, 256)} end";

/// A second call gives the same number, since the first answer may have been lost. `PEXPIRE` also shows
/// before the job begins that this user may renew. Lua counts exactly up to 2^53.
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

const SPREAD: &str = "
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

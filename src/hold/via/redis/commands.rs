//! Tracks the Redis commands that the job (the user's command that `hold` runs) sends on one connection to a gate.
//!
//! It classifies each command, so that `hold` can tell in the end whether the job's writes have reached the store. It
//! follows the connection's state: `MULTI`, `SELECT` and `CLIENT REPLY`. It also builds the `FENCE` commands that give
//! the gate the token.

use std::collections::HashSet;
use std::sync::LazyLock;

use super::effect::{effect, parts};
use super::words::{JobRedisCommand, key_of, uppercase_word};
use crate::hold::presented::PresentedTokens;
use crate::hold::verdict::{JobRequest, JobRequestTarget, RequestEffect};
use crate::hold::via::session::RelaySession;
use crate::wire::resp::addresses::AddressListing;

/// The state of a connection, as its commands show it.
#[derive(Default)]
pub(super) struct RedisCommandTracker {
    /// The commands that present the token; empty until they were sent.
    fence: String,
    /// `CLIENT REPLY OFF`
    replies_off: bool,
    /// `CLIENT REPLY SKIP`
    skips_next: bool,
    is_in_transaction: bool,
    /// The first write of the transaction.
    queued_write: Option<String>,
    /// The key of that first write. The `EXEC` may have to wait for its resource.
    queued_target: Option<JobRequestTarget>,
    /// The number in the last `SELECT`.
    database: u64,
}

/// The facts about a command that are needed when its reply comes.
#[derive(Clone, Copy, Default)]
pub(super) struct RedisCommandMeta {
    pub(super) kind: RedisCommandKind,
    /// The client wants no reply.
    pub(super) is_muted: bool,
    /// The token was sent before this command.
    pub(super) has_token: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RedisCommandKind {
    #[default]
    Plain,
    /// The command is malformed, or exceeds a limit that the gate has too. So it never reaches the store.
    Unreadable,
    /// A script or function, whose code can return any error.
    Script,
    /// A command whose reply lists servers.
    Listing(AddressListing),
    Multi,
    Exec,
    /// `DISCARD` or `QUIT`.
    Discard,
    Reset,
    Monitor,
    /// `SYNC` or `PSYNC`. The replication stream follows, and no more replies.
    Sync,
    /// A command that subscribes or unsubscribes. It gets an error, or one confirmation for each channel. The
    /// fields are the index of its name in [`SUBSCRIPTIONS`], which saves memory in a long pipeline, and the
    /// number of confirmations.
    Subscription(u8, u32),
}

impl RedisCommandTracker {
    /// The state of a connection that has already sent the [`token_commands`] of this token.
    pub(super) fn with_sent_token(presented: Option<&PresentedTokens>) -> RedisCommandTracker {
        RedisCommandTracker {
            fence: presented.map(token_commands).unwrap_or_default(),
            ..RedisCommandTracker::default()
        }
    }

    /// Appends the commands that present the token.
    pub(super) fn present(&mut self, presented: &PresentedTokens, out: &mut Vec<u8>) {
        self.fence = token_commands(presented);
        out.extend_from_slice(self.fence.as_bytes());
    }

    /// Whether the token must be sent before this command. A subscriber can't send `FENCE`, and its commands need
    /// no token.
    pub(super) fn lacks_token(&self, words: &[&[u8]]) -> bool {
        let needs_none = |name: String| {
            matches!(&*name, "PING" | "QUIT" | "RESET")
                || matches!(kind(&name, 0), RedisCommandKind::Subscription(..))
        };
        self.fence.is_empty() && !needs_none(uppercase_word(words, 0))
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }

    /// The selected database, if the next commands can be reported in bulk as a series (see `series.rs`). For that,
    /// the token must be sent, replies must be on, and no transaction may be open.
    pub(super) fn database_of_series(&self) -> Option<u64> {
        let is_usual =
            !(self.fence.is_empty() || self.replies_off || self.skips_next || self.is_in_transaction);
        is_usual.then_some(self.database)
    }

    /// The metadata for every command with this name. `None` unless such commands only read or write, and so can be
    /// part of a series.
    pub(super) fn meta_in_series(command: &JobRedisCommand<'_>) -> Option<RedisCommandMeta> {
        let name = uppercase_word(&command.words, 0);
        let (request, meta) = RedisCommandTracker::default().request(&name, command);
        let fits = matches!(meta.kind, RedisCommandKind::Plain | RedisCommandKind::Script)
            && matches!(request.effect, RequestEffect::Read | RequestEffect::Write(_))
            && !DEPEND_ON_ARGUMENTS.contains(&&*name);
        fits.then_some(RedisCommandMeta {
            has_token: true,
            ..meta
        })
    }

    pub(super) fn request_in_series(command: &JobRedisCommand<'_>) -> JobRequest {
        RedisCommandTracker::default()
            .request(&uppercase_word(&command.words, 0), command)
            .0
    }

    /// Reports a command, or the start of one, and appends the bytes for the gate to `out`.
    pub(super) fn forward(
        &mut self,
        command: &JobRedisCommand<'_>,
        out: &mut Vec<u8>,
        session: &RelaySession<'_, RedisCommandMeta>,
    ) {
        let Some((request, meta)) = self.translate(command, out) else {
            return;
        };
        let is_write = request.effect.fingerprint().is_some();
        session.begin_request(request, meta);
        if is_write && session.port.is_strict {
            parts(command, self.database, |part| session.report_part(part));
        }
    }

    /// Appends the bytes for the gate to `out`, and emulates `CLIENT REPLY`. Returns the request if a reply will come.
    fn translate(
        &mut self,
        command: &JobRedisCommand<'_>,
        out: &mut Vec<u8>,
    ) -> Option<(JobRequest, RedisCommandMeta)> {
        let JobRedisCommand { words, is_whole, .. } = command;
        let mut bytes = command.bytes;
        let name = uppercase_word(words, 0);
        let second = uppercase_word(words, 1);
        if (&*name, &*second, words.len(), *is_whole) == ("CLIENT", "REPLY", 3, true) {
            match &*uppercase_word(words, 2) {
                // In a transaction each form gets the same error, so the harmless one is forwarded.
                _ if self.is_in_transaction => bytes = b"CLIENT REPLY ON\r\n",
                "ON" => (self.replies_off, self.skips_next) = (false, false),
                how @ ("OFF" | "SKIP") => {
                    self.replies_off |= how == "OFF";
                    self.skips_next = !self.replies_off;
                    return None;
                }
                _ => {}
            }
        }
        if (&*name, &*second) == ("REPLCONF", "ACK") {
            out.extend_from_slice(bytes);
            return None;
        }
        let (request, meta) = self.request(&name, command);
        // Tell the gate if the client won't see the reply to its own token. The gate then treats a wrong token more
        // strictly.
        let has_token = name == "FENCE" || (&*name, &*second) == ("CLIENT", "SETNAME");
        let is_silent = has_token && meta.is_muted && !self.is_in_transaction;
        if is_silent {
            out.extend_from_slice(SKIP.as_bytes());
        }
        out.extend_from_slice(bytes);
        if meta.kind == RedisCommandKind::Reset && *is_whole {
            out.extend_from_slice(self.fence.as_bytes());
        }
        (!is_silent).then_some((request, meta))
    }

    fn request(&mut self, name: &str, command: &JobRedisCommand<'_>) -> (JobRequest, RedisCommandMeta) {
        let words = &command.words;
        let kind =
            AddressListing::of(words).map_or_else(|| kind(name, words.len()), RedisCommandKind::Listing);
        let (mut what, mut is_write) = describe(words);
        let (effect, mut target) = effect(name, command, is_write);
        let is_skipped = std::mem::take(&mut self.skips_next);
        if kind == RedisCommandKind::Reset {
            self.replies_off = false;
            self.database = 0;
        } else if name == "SELECT" {
            self.database = uppercase_word(words, 1).parse().unwrap_or(self.database);
        }
        if matches!(name, "EXEC" | "DISCARD" | "RESET") {
            self.is_in_transaction = false;
            target = self.queued_target.take();
            if let (Some(write), RedisCommandKind::Exec) = (self.queued_write.take(), kind) {
                what = format!("EXEC of {write}");
                is_write = true;
            }
        } else if kind == RedisCommandKind::Multi {
            self.is_in_transaction = true;
        } else if self.is_in_transaction && is_write && self.queued_write.is_none() {
            self.queued_write = Some(what.clone());
            self.queued_target.clone_from(&target);
        }
        let is_muted =
            (is_skipped || self.replies_off) && !matches!(kind, RedisCommandKind::Subscription(..));
        let meta = RedisCommandMeta {
            kind,
            is_muted,
            has_token: !self.fence.is_empty(),
        };
        (JobRequest::new(what, is_write).with(effect, target), meta)
    }
}

/// The commands that give the gate the token. They get no reply; if the gate refuses the token, it refuses all
/// later writes.
pub(super) fn token_commands(presented: &PresentedTokens) -> String {
    let token = presented.token();
    format!(
        "{SKIP}FENCE REPORT ON\r\n{ASK_FOR_OUTAGES}{SKIP}FENCE {token} {}\r\n",
        presented.labels()
    )
}

fn kind(name: &str, words: usize) -> RedisCommandKind {
    if let Some(index) = SUBSCRIPTIONS
        .iter()
        .position(|known| known.eq_ignore_ascii_case(name))
    {
        return RedisCommandKind::Subscription(index as u8, words.max(2) as u32 - 1);
    }
    match name {
        "MULTI" => RedisCommandKind::Multi,
        "EXEC" => RedisCommandKind::Exec,
        "DISCARD" | "QUIT" => RedisCommandKind::Discard,
        "RESET" => RedisCommandKind::Reset,
        "MONITOR" => RedisCommandKind::Monitor,
        "SYNC" | "PSYNC" => RedisCommandKind::Sync,
        _ if name.starts_with("EVAL") || name.starts_with("FCALL") => RedisCommandKind::Script,
        _ => RedisCommandKind::Plain,
    }
}

/// Describes a command by its name and first key, and says whether it may be a write. The description has no value.
pub(super) fn describe(words: &[&[u8]]) -> (String, bool) {
    let mut name = uppercase_word(words, 0);
    // `EVALSHA` is described as `EVAL`. After a connection reset, a write is matched with its repetition by this
    // description, and a client may repeat `EVALSHA` as `EVAL`.
    if name == "EVALSHA" {
        name = "EVAL".into();
    }
    let is_write = !name.is_empty()
        && !name.ends_with("_RO")
        && !READS.contains(&*name)
        && AddressListing::of(words).is_none();
    let what = match key_of(&name, words).filter(|_| is_write) {
        Some(key) => format!("{name} {}", String::from_utf8_lossy(&key[..key.len().min(400)])),
        None => name,
    };
    (what, is_write)
}

pub(super) const SUBSCRIPTIONS: [&str; 6] = [
    "subscribe",
    "unsubscribe",
    "psubscribe",
    "punsubscribe",
    "ssubscribe",
    "sunsubscribe",
];
/// With some arguments, these commands get no reply, list servers, or wait for data. So they are never in a series.
const DEPEND_ON_ARGUMENTS: [&str; 3] = ["REPLCONF", "CLUSTER", "XREADGROUP"];
/// Asks the gate to send a push message with the reason before it closes the connection in an outage.
pub(super) const ASK_FOR_OUTAGES: &str = "CLIENT REPLY SKIP\r\nFENCE REPORT OUTAGES\r\n";
const SKIP: &str = "CLIENT REPLY SKIP\r\n";
/// The commands that change no key. All others count as writes.
static READS: LazyLock<HashSet<&str>> = LazyLock::new(|| {
    "AUTH HELLO CLIENT COMMAND SELECT PING ECHO QUIT RESET MONITOR MULTI EXEC DISCARD WATCH UNWATCH WAIT WAITAOF INFO \
     TIME ROLE DBSIZE KEYS SCAN RANDOMKEY SYNC PSYNC REPLCONF PUBLISH SPUBLISH PUBSUB SUBSCRIBE UNSUBSCRIBE PSUBSCRIBE \
     PUNSUBSCRIBE SSUBSCRIBE SUNSUBSCRIBE EXISTS TYPE TTL PTTL EXPIRETIME PEXPIRETIME DUMP TOUCH OBJECT MEMORY GET MGET \
     GETRANGE SUBSTR STRLEN LCS GETBIT BITCOUNT BITPOS HGET HMGET HGETALL HKEYS HVALS HLEN HEXISTS HSTRLEN HRANDFIELD \
     HSCAN HTTL HPTTL HEXPIRETIME HPEXPIRETIME LINDEX LLEN LPOS LRANGE SCARD SDIFF SINTER SINTERCARD SUNION SISMEMBER \
     SMISMEMBER SMEMBERS SRANDMEMBER SSCAN ZCARD ZCOUNT ZDIFF ZINTER ZINTERCARD ZUNION ZLEXCOUNT ZMSCORE ZSCORE \
     ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN \
     PFCOUNT GEODIST GEOHASH GEOPOS GEOSEARCH XLEN XRANGE XREVRANGE XREAD XPENDING XINFO JSON.GET JSON.MGET \
     ASKING READONLY READWRITE"
        .split(' ')
        .collect()
});

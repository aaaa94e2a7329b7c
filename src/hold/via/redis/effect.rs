//! Classifies a Redis command that the user's command sends under `hold --strict`: whether it reads, writes or only
//! sets the connection up. A write also gets a fingerprint, by which a repetition of a failed write is recognised.

use sha1::{Digest, Sha1};

use super::words::{JobRedisCommand, key_of, uppercase_word};
use crate::hold::verdict::{JobRequestTarget, RequestEffect, WriteFingerprint, WritePart};

/// The effect of a command and its first key. `may_write` is false for the commands that are known to change no key.
pub(super) fn effect(
    name: &str,
    command: &JobRedisCommand<'_>,
    may_write: bool,
) -> (RequestEffect, Option<JobRequestTarget>) {
    let words = &command.words;
    let has = |wanted: &str| {
        words
            .iter()
            .any(|word| word.eq_ignore_ascii_case(wanted.as_bytes()))
    };
    let fingerprint = || fingerprint(name, command);
    let key = || {
        Some(JobRequestTarget::named(
            key_of(name, words).unwrap_or(name.as_bytes()),
        ))
    };
    match name {
        "" | "QUIT" | "RESET" | "FENCE" | "EXEC" | "DISCARD" | "UNWATCH" | "COMMAND" => {
            (RequestEffect::None, None)
        }
        "CLIENT" if matches!(&*uppercase_word(words, 1), "LIST" | "INFO" | "KILL") => {
            (RequestEffect::Read, None)
        }
        "AUTH" | "HELLO" | "CLIENT" | "SELECT" | "MULTI" | "ASKING" | "READONLY" | "READWRITE" => {
            (RequestEffect::SetupRequest, None)
        }
        "WATCH" => (RequestEffect::SetupRequest, key()),
        "PUBLISH" | "SPUBLISH" => (RequestEffect::Write(fingerprint()), None),
        "FUNCTION" | "ACL"
            if matches!(
                &*uppercase_word(words, 1),
                "LOAD" | "DELETE" | "FLUSH" | "RESTORE" | "SETUSER" | "DELUSER"
            ) =>
        {
            (RequestEffect::Write(fingerprint()), None)
        }
        // These count as reads. Libraries send them by themselves, and they change no data.
        "CONFIG" | "CLUSTER" | "SENTINEL" | "SCRIPT" | "FUNCTION" | "ACL" | "MODULE" | "SLOWLOG"
        | "LATENCY" | "LASTSAVE" => (RequestEffect::Read, None),
        "SORT" | "GEORADIUS" | "GEORADIUSBYMEMBER" if !has("STORE") && !has("STOREDIST") => {
            (RequestEffect::Read, key())
        }
        "BLPOP" | "BRPOP" | "BLMOVE" | "BRPOPLPUSH" | "BLMPOP" | "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" => {
            (RequestEffect::Pop(fingerprint()), key())
        }
        "XREADGROUP" if has("BLOCK") => (RequestEffect::Pop(fingerprint()), key()),
        _ if may_write => (RequestEffect::Write(fingerprint()), key()),
        _ => (RequestEffect::Read, key()),
    }
}

/// Passes the parts of a write to `on_part`, as far as it has arrived. `database` is the connection's selected database.
pub(super) fn parts(command: &JobRedisCommand<'_>, database: u64, mut on_part: impl FnMut(WritePart<'_>)) {
    let name = uppercase_word(&command.words, 0);
    let script = hash_of_script(&name, command);
    on_part(WritePart::Head(WriteFingerprint::of((
        database,
        script.as_deref().unwrap_or(name.as_bytes()),
    ))));
    on_part(WritePart::Data(&command.data(script.is_some())));
    if command.is_whole {
        on_part(WritePart::End);
    }
}

fn fingerprint(name: &str, command: &JobRedisCommand<'_>) -> WriteFingerprint {
    match hash_of_script(name, command) {
        Some(hash) => WriteFingerprint::of((hash, WriteFingerprint::of_start(command.arguments))),
        None => WriteFingerprint::of_start(command.bytes),
    }
}

/// The SHA-1 of a command's script. It is the same for `EVAL` and `EVALSHA`, because a client may repeat either as the
/// other, for example if the server has lost the script.
fn hash_of_script(name: &str, command: &JobRedisCommand<'_>) -> Option<Vec<u8>> {
    let second = command.words.get(1)?;
    match name {
        "EVAL" => Some(
            Sha1::digest(second)
                .iter()
                .flat_map(|byte| format!("{byte:02x}").into_bytes())
                .collect(),
        ),
        "EVALSHA" => Some(second.to_ascii_lowercase()),
        _ => None,
    }
}

//! What a command of Redis means for `--strict`.

use sha1::{Digest, Sha1};

use super::words::{Command, key_of, upper};
use crate::hold::verdict::{Effect, Fingerprint, Part, Target};

/// The effect of a command and its first key. `may_write` is false for the commands that are known to change no key.
pub(super) fn effect(name: &str, command: &Command<'_>, may_write: bool) -> (Effect, Option<Target>) {
    let words = &command.words;
    let has = |wanted: &str| {
        words
            .iter()
            .any(|word| word.eq_ignore_ascii_case(wanted.as_bytes()))
    };
    let fingerprint = || fingerprint(name, command);
    let key = || Some(Target::named(key_of(name, words).unwrap_or(name.as_bytes())));
    match name {
        "" | "QUIT" | "RESET" | "FENCE" | "EXEC" | "DISCARD" | "UNWATCH" | "COMMAND" => (Effect::None, None),
        "CLIENT" if matches!(&*upper(words, 1), "LIST" | "INFO" | "KILL") => (Effect::Read, None),
        "AUTH" | "HELLO" | "CLIENT" | "SELECT" | "MULTI" | "ASKING" | "READONLY" | "READWRITE" => {
            (Effect::Prelude, None)
        }
        "WATCH" => (Effect::Prelude, key()),
        "PUBLISH" | "SPUBLISH" => (Effect::Write(fingerprint()), None),
        "FUNCTION" | "ACL"
            if matches!(
                &*upper(words, 1),
                "LOAD" | "DELETE" | "FLUSH" | "RESTORE" | "SETUSER" | "DELUSER"
            ) =>
        {
            (Effect::Write(fingerprint()), None)
        }
        // Libraries try these by themselves, and they change no data.
        "CONFIG" | "CLUSTER" | "SENTINEL" | "SCRIPT" | "FUNCTION" | "ACL" | "MODULE" | "SLOWLOG"
        | "LATENCY" | "LASTSAVE" => (Effect::Read, None),
        "SORT" | "GEORADIUS" | "GEORADIUSBYMEMBER" if !has("STORE") && !has("STOREDIST") => {
            (Effect::Read, key())
        }
        "BLPOP" | "BRPOP" | "BLMOVE" | "BRPOPLPUSH" | "BLMPOP" | "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" => {
            (Effect::Pop(fingerprint()), key())
        }
        "XREADGROUP" if has("BLOCK") => (Effect::Pop(fingerprint()), key()),
        _ if may_write => (Effect::Write(fingerprint()), key()),
        _ => (Effect::Read, key()),
    }
}

/// Tells the parts of a write, as far as it has come. `database` is the number that the connection has selected.
pub(super) fn parts(command: &Command<'_>, database: u64, mut tell: impl FnMut(Part<'_>)) {
    let name = upper(&command.words, 0);
    let script = hash_of_script(&name, command);
    tell(Part::Head(Fingerprint::of((
        database,
        script.as_deref().unwrap_or(name.as_bytes()),
    ))));
    tell(Part::Data(&command.data(script.is_some())));
    if command.is_whole {
        tell(Part::End);
    }
}

fn fingerprint(name: &str, command: &Command<'_>) -> Fingerprint {
    match hash_of_script(name, command) {
        Some(hash) => Fingerprint::of((hash, Fingerprint::of_start(command.arguments))),
        None => Fingerprint::of_start(command.bytes),
    }
}

/// A client repeats an `EVALSHA` as `EVAL` if the server may have lost the script, and the other way round.
fn hash_of_script(name: &str, command: &Command<'_>) -> Option<Vec<u8>> {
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

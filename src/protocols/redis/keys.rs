//! The keys that a Redis command reads or changes. The rules map these keys to resources.
//!
//! The server's command table usually shows which arguments are keys. For other commands, the gate asks the server with
//! `COMMAND INFO` and `COMMAND GETKEYS`.

use smallvec::SmallVec;

use super::control::{ControlConnection, ControlError};
use super::tables;
use crate::decide::rules::redis::{CommandKey, CommandSpec, KeyAccess, KeyLookup};
use crate::wire::resp::RespValue;

/// The keys of a command, and whether it may change each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CommandKeys {
    /// The keys are the words at these places.
    At(SmallVec<(usize, KeyAccess), 4>),
    /// The server has returned the keys. The flag says whether the command may change the key.
    Named(Vec<(Vec<u8>, bool)>),
    /// The server knows of no keys, but the command could touch any.
    Unknown,
    /// The command may name keys, and the server doesn't say which.
    NotReported,
}

impl CommandKeys {
    /// The keys of a whole command, if its entry in the table tells them.
    pub(crate) fn from_table(entry: &CommandSpec, words: &[&[u8]]) -> Option<CommandKeys> {
        match entry.find_keys(words, words.len()) {
            KeyLookup::Keys(places) => Some(CommandKeys::At(places)),
            KeyLookup::Unclear | KeyLookup::Later => None,
        }
    }

    /// Whether no key is known.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            CommandKeys::At(places) => places.is_empty(),
            CommandKeys::Named(keys) => keys.is_empty(),
            CommandKeys::Unknown | CommandKeys::NotReported => true,
        }
    }

    /// Whether the command could touch any key.
    #[must_use]
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, CommandKeys::Unknown | CommandKeys::NotReported)
    }

    /// Each key of a command with these words. A command that is not a write changes none.
    pub(crate) fn of<'w>(
        &'w self,
        words: &'w [&'w [u8]],
        write: bool,
    ) -> impl Iterator<Item = CommandKey<'w>> + Clone {
        let (places, named): (&[_], &[_]) = match self {
            CommandKeys::At(places) => (places, &[]),
            CommandKeys::Named(keys) => (&[], keys),
            CommandKeys::Unknown | CommandKeys::NotReported => (&[], &[]),
        };
        let places = places
            .iter()
            .map(|(at, access)| (words[*at], *access == KeyAccess::Write));
        let named = named.iter().map(|(name, changes)| (&name[..], *changes));
        places.chain(named).map(move |(name, changes)| CommandKey {
            name,
            write: write && changes,
        })
    }
}

/// Asks the server for the keys of a complete command, when the table can't tell them. The command is not executed.
///
/// # Errors
/// [`ControlError`].
pub(crate) async fn query_keys(
    control: &ControlConnection,
    words: &[&[u8]],
) -> Result<CommandKeys, ControlError> {
    // The table lists a renamed command only under its original name. `COMMAND INFO` finds it by its new one.
    let info = control.exchange(&[b"COMMAND", b"INFO", words[0]]).await?;
    if !matches!(info, RespValue::List(_)) {
        return Ok(CommandKeys::NotReported);
    }
    let entry = tables::read_one(&info);
    let Some(command) = entry
        .as_ref()
        .and_then(|entry| entry.resolve(words.get(1).copied()))
    else {
        return Ok(CommandKeys::Unknown);
    };
    match command.find_keys(words, words.len()) {
        KeyLookup::Keys(places) => Ok(CommandKeys::At(places)),
        // A name alone has no keys, and Redis 7.0 refuses `COMMAND GETKEYS` for it.
        _ if words.len() == 1 => Ok(CommandKeys::Unknown),
        _ if command.flags.movable || !command.specs.is_empty() => {
            query_movable_keys(control, command, words).await
        }
        // The table gives only a range of key positions, which the gate can't apply. The server would use the same
        // range.
        _ if command.range.0 != 0 => Ok(CommandKeys::NotReported),
        // The server knows of no keys, and `COMMAND GETKEYS` would show the command's words in its logs.
        _ => Ok(CommandKeys::Unknown),
    }
}

async fn query_movable_keys(
    control: &ControlConnection,
    command: &CommandSpec,
    words: &[&[u8]],
) -> Result<CommandKeys, ControlError> {
    // Servers before version 7 have neither key specifications nor `GETKEYSANDFLAGS`.
    let queries: [&[u8]; 2] = [b"GETKEYSANDFLAGS", b"GETKEYS"];
    for query in queries.into_iter().skip(usize::from(command.specs.is_empty())) {
        let reply = control
            .exchange(&[&[&b"COMMAND"[..], query], words].concat())
            .await?;
        if let Some(mut keys) = read_keys(&reply) {
            if command.is_write_without_written_keys(keys.iter().map(|(_, changes)| *changes)) {
                keys.iter_mut().for_each(|(_, changes)| *changes = true);
            }
            return Ok(CommandKeys::Named(keys));
        }
        // The server would refuse the call: it has too few words, or fits no description. The client gets that error.
        let says = |start: &[u8]| matches!(&reply, RespValue::Error(text) if text.starts_with(start));
        if says(b"ERR Invalid number of arguments") || command.is_described_fully() && says(b"ERR Invalid ") {
            return Ok(CommandKeys::Unknown);
        }
    }
    Ok(CommandKeys::NotReported)
}

/// Each key, and whether the command may change it. A key counts as changed unless it has the flag `RO`.
fn read_keys(reply: &RespValue) -> Option<Vec<(Vec<u8>, bool)>> {
    let key = |entry: &RespValue| match entry.list() {
        [name, flags, ..] => {
            let reads = flags.list().iter().any(|flag| flag.text() == Some(b"RO"));
            Some((name.text()?.to_vec(), !reads))
        }
        _ => Some((entry.text()?.to_vec(), true)),
    };
    matches!(reply, RespValue::List(_)).then(|| reply.list().iter().map(key).collect())?
}

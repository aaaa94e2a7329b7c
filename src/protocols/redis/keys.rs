//! The keys of a command, and how the server is asked for those that its table can't tell.

use smallvec::SmallVec;

use super::control::{Control, ControlError};
use super::tables;
use crate::decide::rules::redis::{Access, Command, Key, Touched};
use crate::wire::resp::Value;

/// The keys of a command, and whether it may change each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Keys {
    /// The keys are the words at these places.
    At(SmallVec<[(usize, Access); 4]>),
    /// The server has told the keys.
    Told(Vec<(Vec<u8>, bool)>),
    /// The server knows of no keys, but the command could touch any.
    Unknown,
    /// The command may name keys, and the server doesn't say which.
    Withheld,
}

impl Keys {
    /// The keys of a whole command, if its entry in the table tells them.
    pub fn told_by(entry: &Command, words: &[&[u8]]) -> Option<Keys> {
        match entry.touched(words, words.len()) {
            Touched::Keys(places) => Some(Keys::At(places)),
            Touched::Unclear | Touched::Later => None,
        }
    }

    /// Whether no key is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Keys::At(places) => places.is_empty(),
            Keys::Told(keys) => keys.is_empty(),
            Keys::Unknown | Keys::Withheld => true,
        }
    }

    /// Whether the command could touch any key.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self, Keys::Unknown | Keys::Withheld)
    }

    /// Each key of a command with these words. A command that is not a write changes none.
    pub fn of<'w>(&'w self, words: &'w [&'w [u8]], write: bool) -> impl Iterator<Item = Key<'w>> + Clone {
        let (places, told): (&[_], &[_]) = match self {
            Keys::At(places) => (places, &[]),
            Keys::Told(keys) => (&[], keys),
            Keys::Unknown | Keys::Withheld => (&[], &[]),
        };
        let places = places
            .iter()
            .map(|(at, access)| (words[*at], *access == Access::Write));
        let told = told.iter().map(|(name, changes)| (&name[..], *changes));
        places.chain(told).map(move |(name, changes)| Key {
            name,
            write: write && changes,
        })
    }
}

/// The keys of a whole command that the table lacks, or whose keys it can't tell. The server does not execute the command.
///
/// # Errors
/// [`ControlError`].
pub async fn ask_for_keys(control: &Control, words: &[&[u8]]) -> Result<Keys, ControlError> {
    // The table has a renamed command only under its first name. This question finds it by its new one.
    let info = control.exchange(&[b"COMMAND", b"INFO", words[0]]).await?;
    if !matches!(info, Value::List(_)) {
        return Ok(Keys::Withheld);
    }
    let entry = tables::read_one(&info);
    let Some(command) = entry
        .as_ref()
        .and_then(|entry| entry.called(words.get(1).copied()))
    else {
        return Ok(Keys::Unknown);
    };
    match command.touched(words, words.len()) {
        Touched::Keys(places) => Ok(Keys::At(places)),
        // A name alone has no keys, and Redis 7.0 refuses `COMMAND GETKEYS` for it.
        _ if words.len() == 1 => Ok(Keys::Unknown),
        _ if command.flags.movable || !command.specs.is_empty() => {
            ask_for_movable_keys(control, command, words).await
        }
        // The server would only use the same range, which the gate can't follow.
        _ if command.range.0 != 0 => Ok(Keys::Withheld),
        // The server knows of no keys, and the question would show the command's words in its logs.
        _ => Ok(Keys::Unknown),
    }
}

async fn ask_for_movable_keys(
    control: &Control,
    command: &Command,
    words: &[&[u8]],
) -> Result<Keys, ControlError> {
    // Servers before version 7 have neither key specifications nor the first question.
    let questions: [&[u8]; 2] = [b"GETKEYSANDFLAGS", b"GETKEYS"];
    for question in questions.into_iter().skip(usize::from(command.specs.is_empty())) {
        let answer = control
            .exchange(&[&[&b"COMMAND"[..], question], words].concat())
            .await?;
        if let Some(mut keys) = read_keys(&answer) {
            if command.understates(keys.iter().map(|(_, changes)| *changes)) {
                keys.iter_mut().for_each(|(_, changes)| *changes = true);
            }
            return Ok(Keys::Told(keys));
        }
        // The server would refuse the call: it has too few words, or fits no description. The client gets that error.
        let says = |start: &[u8]| matches!(&answer, Value::Error(text) if text.starts_with(start));
        if says(b"ERR Invalid number of arguments") || command.is_described_fully() && says(b"ERR Invalid ") {
            return Ok(Keys::Unknown);
        }
    }
    Ok(Keys::Withheld)
}

/// Each key, and whether the command may change it: always, unless it has flags which say that it is only read.
fn read_keys(answer: &Value) -> Option<Vec<(Vec<u8>, bool)>> {
    let key = |entry: &Value| match entry.list() {
        [name, flags, ..] => {
            let reads = flags.list().iter().any(|flag| flag.text() == Some(b"RO"));
            Some((name.text()?.to_vec(), !reads))
        }
        _ => Some((entry.text()?.to_vec(), true)),
    };
    matches!(answer, Value::List(_)).then(|| answer.list().iter().map(key).collect())?
}

//! Finds the keys of the Redis commands that name keys among their options, such as `SORT … STORE key`.
//!
//! The server's key specifications are not enough for these, and its reply to `COMMAND GETKEYS` can be wrong too. Both
//! can mistake a key or a value for the name of an option, or miss a repeated option. So this file parses the options
//! in the same way as the command itself.

use super::{KeyAccess, KeyPositions};

/// The options of one command.
pub(super) struct CommandOptions {
    /// The key that stands before the options.
    first_key: Option<(usize, KeyAccess)>,
    /// The index of the first option.
    from: usize,
    known: &'static [(&'static str, OptionArguments)],
}

/// What follows the name of an option.
#[derive(Clone, Copy)]
enum OptionArguments {
    /// This many words that are not keys.
    Values(usize),
    /// A key that the command overwrites.
    Destination,
    /// Keys, and then as many ids, up to the end of the command.
    KeysAndIds,
    /// Keys up to the end of the command. The first key is then an empty word.
    Keys,
}

use OptionArguments::{Destination, Keys, KeysAndIds, Values};

impl CommandOptions {
    /// The options of the command with this name, if it is one of these commands.
    pub(super) fn of(name: &str) -> Option<CommandOptions> {
        let (first_key, from, known) = match name {
            "sort" => (Some((1, KeyAccess::Read)), 2, SORT),
            "georadius" => (Some((1, KeyAccess::Read)), 6, GEORADIUS),
            "georadiusbymember" => (Some((1, KeyAccess::Read)), 5, GEORADIUS),
            // With COPY the key is unchanged on this server, but it is written on the target server.
            "migrate" => (Some((3, KeyAccess::Write)), 6, MIGRATE),
            "xreadgroup" => (None, 1, XREADGROUP),
            _ => return None,
        };
        Some(CommandOptions {
            first_key,
            from,
            known,
        })
    }

    /// The keys of a whole command. If a destination is named several times, all of them count.
    pub(super) fn keys(&self, words: &[&[u8]]) -> KeyPositions {
        let mut keys: KeyPositions = self
            .first_key
            .into_iter()
            .filter(|(at, _)| *at < words.len())
            .collect();
        // An unknown option of a newer server may have values. After it, any word could be the name of an option.
        let mut knows_all_options = true;
        let mut at = self.from;
        while let Some(word) = words.get(at) {
            at += 1;
            let Some((name, follows)) = self
                .known
                .iter()
                .find(|(name, _)| is_keyword(word, name.as_bytes()))
            else {
                knows_all_options = false;
                continue;
            };
            let rest = &words[at..];
            let (count, values) = match *follows {
                Values(values) => (0, values),
                Destination => (rest.len().min(1), 1),
                Keys | KeysAndIds
                    if !knows_all_options && rest.iter().any(|word| is_keyword(word, name.as_bytes())) =>
                {
                    return with_written_keys(keys, at, rest.len());
                }
                KeysAndIds => return with_written_keys(keys, at, rest.len().div_ceil(2)),
                Keys => {
                    keys.retain(|(at, _)| !knows_all_options || !words[*at].is_empty());
                    return with_written_keys(keys, at, rest.len());
                }
            };
            keys = with_written_keys(keys, at, count);
            if knows_all_options {
                at += values;
            }
        }
        keys
    }
}

fn with_written_keys(mut keys: KeyPositions, first: usize, count: usize) -> KeyPositions {
    keys.extend((first..first + count).map(|at| (at, KeyAccess::Write)));
    keys
}

/// Whether the server reads this word as the keyword. It compares them as C strings, which end at a NUL.
pub(super) fn is_keyword(word: &[u8], keyword: &[u8]) -> bool {
    let parts = word.split_at_checked(keyword.len());
    parts.is_some_and(|(start, rest)| matches!(rest, [] | [0, ..]) && start.eq_ignore_ascii_case(keyword))
}

const SORT: &[(&str, OptionArguments)] = &[
    ("store", Destination),
    ("by", Values(1)),
    ("get", Values(1)),
    ("limit", Values(2)),
    ("asc", Values(0)),
    ("desc", Values(0)),
    ("alpha", Values(0)),
];

const GEORADIUS: &[(&str, OptionArguments)] = &[
    ("store", Destination),
    ("storedist", Destination),
    ("count", Values(1)),
    ("any", Values(0)),
    ("asc", Values(0)),
    ("desc", Values(0)),
    ("withcoord", Values(0)),
    ("withdist", Values(0)),
    ("withhash", Values(0)),
];

const MIGRATE: &[(&str, OptionArguments)] = &[
    ("keys", Keys),
    ("auth", Values(1)),
    ("auth2", Values(2)),
    ("copy", Values(0)),
    ("replace", Values(0)),
];

const XREADGROUP: &[(&str, OptionArguments)] = &[
    ("streams", KeysAndIds),
    ("group", Values(2)),
    ("count", Values(1)),
    ("block", Values(1)),
    ("claim", Values(1)),
    ("noack", Values(0)),
];

//! The command table of a Redis server, from its reply to `COMMAND`: which commands write, and which of their words
//! (arguments) are keys. The rules match these keys. If the server doesn't describe them, they are reported as unknown
//! and never guessed. If its description can be read in two ways, the keys of both readings count.

mod key_spec;
mod options;

use std::collections::HashMap;

use smallvec::SmallVec;

use self::key_spec::add_positions;
use self::options::{CommandOptions, is_keyword};

/// All commands of a server.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommandTable {
    /// The commands with short names, which are most of them: see [`packed`].
    short: HashMap<u64, CommandSpec, foldhash::fast::FixedState>,
    long: CommandsByName,
}

/// Commands by their names in lower case.
type CommandsByName = HashMap<Box<[u8]>, CommandSpec>;

/// A command, or a subcommand.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommandSpec {
    /// The name in lower case. A subcommand has the name of its command before its own, as `config set`.
    pub(crate) name: Box<str>,
    /// The command's flags.
    pub(crate) flags: CommandFlags,
    /// Where the keys stand. Servers before version 7 don't say it.
    pub(crate) specs: Box<[KeySpec]>,
    /// The places of the first and the last key, and the step between keys. Servers before version 7 say only
    /// this. All three are 0 if the command has no keys.
    pub(crate) range: (i64, i64, i64),
    /// The subcommands.
    pub(crate) subcommands: CommandsByName,
    /// The key's position and use in every call, if the command has exactly one key and never blocks.
    pub(crate) single_key: Option<SingleKeyCommand>,
}

/// A command that has exactly one key, always in the same place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SingleKeyCommand {
    /// The index of the word that is the key.
    pub(crate) key: usize,
    /// Whether the command counts as a write.
    pub(crate) write: bool,
    /// Whether the command may change the key.
    pub(crate) changes: bool,
}

/// The flags of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommandFlags {
    /// The command may change data.
    pub(crate) write: bool,
    /// The command never changes data.
    pub(crate) readonly: bool,
    /// The command may wait for other clients.
    pub(crate) blocking: bool,
    /// The command can have more keys than `range` says.
    pub(crate) movable: bool,
}

/// Where some keys of a command stand, and how the command uses them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeySpec {
    /// Where the search for the keys begins.
    pub(crate) begin: BeginSearch,
    /// Which words are keys, counted from there.
    pub(crate) find: FindKeys,
    /// How the command uses the keys.
    pub(crate) access: KeyAccess,
    /// Whether there may be more keys than the server can describe.
    pub(crate) incomplete: bool,
}

/// Where the search for keys begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BeginSearch {
    /// At the word with this index.
    Index(i64),
    /// After this keyword. The search for it starts at the given index. If that is negative, it counts from
    /// the end, and the search goes backwards.
    Keyword(Box<[u8]>, i64),
    /// The server can't describe where the search begins.
    Unknown,
}

/// Which words are keys, counted from where the search begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FindKeys {
    /// All keys up to the last one.
    Range {
        /// The place of the last key. If it is negative, it counts from the end of the command.
        last: i64,
        /// The step from key to key.
        step: i64,
        /// If `last` is negative: 2 means that only the first half of the words can be keys, 3 the first
        /// third. 0 and 1 mean all.
        limit: i64,
    },
    /// As many keys as one of the words says.
    Count {
        /// The place of the word with the number.
        count_at: i64,
        /// The place of the first key.
        first: i64,
        /// The step from key to key.
        step: i64,
    },
    /// The server can't describe which words are keys.
    Unknown,
}

/// How a command uses a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyAccess {
    /// The command only reads it.
    Read,
    /// The command may change it.
    Write,
    /// The word is not a key.
    None,
}

/// The keys of a command: the index of each, and how it is used.
type KeyPositions = SmallVec<(usize, KeyAccess), 4>;

/// The result of [`CommandSpec::find_keys`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KeyLookup {
    /// These words are the keys.
    Keys(KeyPositions),
    /// The keys are unknown.
    Unclear,
    /// More of the command has to arrive before its keys are known.
    Later,
}

impl CommandTable {
    /// Adds a command.
    pub(crate) fn add(&mut self, command: CommandSpec) {
        match packed(command.name.as_bytes()) {
            Some(name) => self.short.insert(name, command),
            None => self.long.insert(command.name.as_bytes().into(), command),
        };
    }

    /// The number of commands.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.short.len() + self.long.len()
    }

    /// Whether there are no commands.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Finds a command by its first two words. If it has subcommands, the second word must name one of them.
    #[inline]
    #[must_use]
    pub(crate) fn find(&self, first: &[u8], second: Option<&[u8]>) -> Option<&CommandSpec> {
        self.find_top_level(first)?.resolve(second)
    }

    /// Whether there is a command with this first word.
    #[must_use]
    pub(crate) fn knows(&self, first: &[u8]) -> bool {
        self.find_top_level(first).is_some()
    }

    #[inline]
    /// Finds a command by its first word, without looking for a subcommand.
    fn find_top_level(&self, name: &[u8]) -> Option<&CommandSpec> {
        match packed(name) {
            Some(name) => self.short.get(&name),
            None => look_up(&self.long, name),
        }
    }
}

/// A name of up to eight bytes as a number, in lower case. Numbers are found faster than texts. `None` for a name that
/// ends with a NUL, because its number would equal that of the name without the NUL.
#[inline]
fn packed(name: &[u8]) -> Option<u64> {
    if name.len() > 8 || matches!(name, [] | [.., 0]) {
        return None;
    }
    let bytes = name.iter().rev();
    Some(bytes.fold(0, |number, byte| {
        number << 8 | u64::from(byte.to_ascii_lowercase())
    }))
}

fn look_up<'t>(commands: &'t CommandsByName, name: &[u8]) -> Option<&'t CommandSpec> {
    const NAME_BYTES_MAX: usize = 64;
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let lower: SmallVec<u8, NAME_BYTES_MAX> = name.iter().map(u8::to_ascii_lowercase).collect();
    commands.get(&lower[..])
}

impl CommandSpec {
    /// The command itself or, if it has subcommands, the one that the second word names.
    #[inline]
    pub(crate) fn resolve(&self, second: Option<&[u8]>) -> Option<&CommandSpec> {
        match second {
            Some(second) if !self.subcommands.is_empty() => look_up(&self.subcommands, second),
            _ => Some(self),
        }
    }

    /// Whether the command counts as a write. It does if the server says so. It also does if the server
    /// doesn't call it a read, and it may change some key.
    #[must_use]
    pub(crate) fn writes(&self) -> bool {
        let changes = |spec: &KeySpec| spec.access == KeyAccess::Write;
        let has_undescribed_keys = self.specs.is_empty() && (self.flags.movable || self.range.0 > 0);
        // Servers before version 7 flag these neither as reads nor as writes.
        let is_known_read = matches!(&*self.name, "watch" | "spublish" | "ssubscribe" | "sunsubscribe");
        self.flags.write
            || !self.flags.readonly
                && (self.specs.iter().any(changes) || has_undescribed_keys && !is_known_read)
    }

    /// Whether the command runs a script or a function that may write. The table doesn't say what a script
    /// does.
    #[must_use]
    pub(crate) fn is_script(&self) -> bool {
        // A renamed script command is recognized by its shape: it has no write flag, and an argument gives the number
        // of its keys.
        let is_counted = |spec: &KeySpec| matches!(spec.find, FindKeys::Count { .. });
        let looks_like_script =
            !self.flags.write && !self.specs.is_empty() && self.specs.iter().all(is_counted);
        matches!(&*self.name, "eval" | "evalsha" | "fcall") || self.writes() && looks_like_script
    }

    /// The key of every call, if the command always has exactly one. [`CommandSpec::find_keys`] then finds this key in
    /// each call.
    #[must_use]
    pub(crate) fn one_key(&self) -> Option<SingleKeyCommand> {
        let write = self.writes();
        let (at, last, step, access) = match &self.specs[..] {
            _ if self.options().is_some() => return None,
            [] if self.flags.movable || self.script_keys().is_some() => return None,
            [] => {
                let (first, last, step) = self.range;
                (first, last - first, step, KeyAccess::Write)
            }
            [only] if write && only.incomplete => return None,
            [only] => match (&only.begin, only.find) {
                (BeginSearch::Index(at), FindKeys::Range { last, step, .. }) => {
                    (*at, last, step, only.access)
                }
                (_, _) => return None,
            },
            [_, _, ..] => return None,
        };
        let has_one =
            last == 0 && step > 0 && at > 0 && access != KeyAccess::None && self.subcommands.is_empty();
        has_one.then_some(SingleKeyCommand {
            key: usize::try_from(at).ok()?,
            write,
            changes: self.flags.write || write && access == KeyAccess::Write,
        })
    }

    /// Which words are keys, in a command of `count` words. `words` are those that have arrived.
    #[must_use]
    pub(crate) fn find_keys(&self, words: &[&[u8]], count: usize) -> KeyLookup {
        if let Some(options) = self.options() {
            return match words.len() == count {
                true => KeyLookup::Keys(options.keys(words)),
                false => KeyLookup::Later,
            };
        }
        let mut keys = KeyPositions::new();
        let found = if !self.specs.is_empty() {
            self.find_described(words, count, &mut keys)
        } else if let Some(spec) = self.script_keys() {
            spec.find(words, count, self.writes(), &mut keys)
        } else if self.flags.movable {
            Err(KeyLookup::Unclear)
        } else if matches!(&*self.name, "config set" | "config") {
            check_eviction_config(words, count)
        } else {
            self.find_in_range(words, count, &mut keys)
        };
        if let Err(unknown) = found {
            return unknown;
        }
        if self.is_write_without_written_keys(keys.iter().map(|(_, access)| *access == KeyAccess::Write)) {
            keys.iter_mut().for_each(|(_, access)| *access = KeyAccess::Write);
        }
        KeyLookup::Keys(keys)
    }

    /// Whether the server calls the command a write, but reports every key of a call as only read. All keys then count
    /// as written. `changes` says for each key whether the server reports it as written.
    pub(crate) fn is_write_without_written_keys(&self, mut changes: impl Iterator<Item = bool>) -> bool {
        self.flags.write && !changes.any(|changes| changes)
    }

    /// Whether the key specifications find the keys of each call that is well formed.
    pub(crate) fn is_described_fully(&self) -> bool {
        let is_whole = |spec: &KeySpec| {
            !spec.incomplete && spec.begin != BeginSearch::Unknown && spec.find != FindKeys::Unknown
        };
        !self.specs.is_empty() && self.specs.iter().all(is_whole)
    }

    fn options(&self) -> Option<CommandOptions> {
        self.flags.movable.then(|| CommandOptions::of(&self.name))?
    }

    /// Finds the keys by the key specifications.
    fn find_described(
        &self,
        words: &[&[u8]],
        count: usize,
        keys: &mut KeyPositions,
    ) -> Result<(), KeyLookup> {
        let writes = self.writes();
        for spec in self.specs.iter().filter(|spec| spec.access != KeyAccess::None) {
            if writes && spec.incomplete {
                return Err(KeyLookup::Unclear);
            }
            match spec.find(words, count, writes, keys) {
                // A command that only reads may leave out a key that can't be found.
                Err(KeyLookup::Unclear) if !writes => {}
                found => found?,
            }
        }
        if !writes {
            keys.iter_mut().for_each(|(_, access)| *access = KeyAccess::Read);
        }
        Ok(())
    }

    /// Finds the keys as servers before version 7 describe them.
    fn find_in_range(&self, words: &[&[u8]], count: usize, keys: &mut KeyPositions) -> Result<(), KeyLookup> {
        let (first, last, step) = self.range;
        if first <= 0 {
            return Ok(());
        }
        let last = if last < 0 { count as i64 + last } else { last };
        let access = match self.writes() {
            true => KeyAccess::Write,
            false => KeyAccess::Read,
        };
        add_positions((first, last, step), access, (words.len(), count), keys)
    }

    /// The keys of a script, for servers before version 7. They don't describe them.
    fn script_keys(&self) -> Option<KeySpec> {
        let access = match &*self.name {
            "eval" | "evalsha" | "fcall" => KeyAccess::Write,
            "eval_ro" | "evalsha_ro" | "fcall_ro" => KeyAccess::Read,
            _ => return None,
        };
        Some(KeySpec {
            begin: BeginSearch::Index(2),
            find: FindKeys::Count {
                count_at: 0,
                first: 1,
                step: 1,
            },
            access,
            incomplete: false,
        })
    }
}

/// Reports the keys as unknown for a `CONFIG SET` that changes the memory limit or its policy. The command names no
/// key, but it can make the server evict any key. Before version 7, the table has only `config`, and no `config set`.
fn check_eviction_config(words: &[&[u8]], count: usize) -> Result<(), KeyLookup> {
    let evicts = |name: &&[u8]| is_keyword(name, b"maxmemory") || is_keyword(name, b"maxmemory-policy");
    match words {
        _ if words.len() < count => Err(KeyLookup::Later),
        [_, how, pairs @ ..] if is_keyword(how, b"set") && pairs.iter().step_by(2).any(evicts) => {
            Err(KeyLookup::Unclear)
        }
        _ => Ok(()),
    }
}

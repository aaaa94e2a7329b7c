//! Reads a job's file, which holds the options of `fencegate hold -f` and `fencegate verify -f`. The job is the user's
//! command that `hold` runs under a lock. The file has the same syntax as a gate's configuration: YAML, with
//! environment variables in its values.
//!
//! The caller knows the keys, and reads each with the [`JobFile`] method for its type of value. Variables are replaced
//! only then, so an unset variable in an unused key is no error. No error message quotes a text that may be a URL or a
//! word of the command, because these can hold secrets.

mod command;
mod env_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use self::env_file::read_env_file;
use super::diagnostics::ErrorDiagnostics;
use super::key::ValueKind;
use super::kinds::{AnyNumber, PlacedValue, WithPlace};
use super::problem::{ConfigError, ConfigProblem, FilePosition};
use super::reader::{ConfigItem, ConfigReader};
use super::shape::KeyDefinition;
use super::tree::{self, YamlEntry, YamlNode, YamlValue};
use super::values::{File, Flag, Text};
use super::{expand, read_text};

/// A job's file, and the problems that were found in it so far.
pub(crate) struct JobFile {
    reader: ConfigReader,
    entries: Arc<[YamlEntry]>,
    /// The position of the top-level map.
    at: FilePosition,
}

/// One entry of the key `lock`.
pub(crate) struct JobLockEntry {
    pub(crate) url: PlacedValue<String>,
    pub(crate) names: Vec<PlacedValue<String>>,
    pub(crate) lock_name: Option<PlacedValue<String>>,
}

crate::section! {
    /// A lock service, with the names of its locks.
    struct JobLockKeys = "a lock" {
        /// The URL of the lock, or of its service.
        url: WithPlace<Text>,
        /// The names in that service.
        name: AnyNumber<WithPlace<Text>>,
        /// The name that the gate gets.
        lock_name: super::Optional<WithPlace<Text>>,
    }
}

impl JobFile {
    /// Parses the file, and reports each top-level key that is not in `names`. A key may have `-` in place of `_`.
    pub(crate) fn open(path: &Path, names: &[&'static str]) -> Result<JobFile, ConfigError> {
        let mut reader = ConfigReader {
            file: path.into(),
            home: std::env::var_os("HOME"),
            ..ConfigReader::default()
        };
        let text = text_of_file(path, WHAT)?;
        let root = tree::read_needing(&text, "lock and command", &mut reader.problems);
        match root.and_then(|root| Some((top_entries(&mut reader, root.clone(), names)?, root.at))) {
            Some((entries, at)) => Ok(JobFile { reader, entries, at }),
            None => Err(problems_of(path, reader.problems)),
        }
    }

    /// The position of a key, if the file has it.
    pub(crate) fn place(&self, key: &str) -> Option<FilePosition> {
        self.entry(key).map(|entry| entry.at)
    }

    /// Reports a problem. Without a position, the problem is about the whole file.
    pub(crate) fn problem(&mut self, at: Option<FilePosition>, message: impl Into<String>) {
        self.reader.problem(at.unwrap_or(self.at), message);
    }

    /// Fails with all problems that were reported.
    pub(crate) fn check(&mut self) -> Result<(), ConfigError> {
        match self.reader.problems.is_empty() {
            true => Ok(()),
            false => Err(problems_of(
                &self.reader.file,
                std::mem::take(&mut self.reader.problems),
            )),
        }
    }

    /// Reads a flag. Returns the key's position if the flag is `true`.
    pub(crate) fn enabled_flag(&mut self, key: &str) -> Option<FilePosition> {
        self.read(key, |reader, item| Flag::read(reader, item)?.then_some(item.at))
    }

    /// Reads a value that must be one of `words`.
    pub(crate) fn word(&mut self, key: &str, words: &[String]) -> Option<PlacedValue<String>> {
        let words: Vec<_> = words.iter().map(|word| (word.as_str(), word)).collect();
        self.read(key, |reader, item| {
            let value = reader.choose(item, &words)?.clone();
            Some(PlacedValue { at: item.at, value })
        })
    }

    /// Reads a single text.
    pub(crate) fn one(&mut self, key: &str) -> Option<PlacedValue<String>> {
        self.read(key, WithPlace::<Text>::read)
    }

    pub(crate) fn path(&mut self, key: &str) -> Option<PlacedValue<PathBuf>> {
        self.read(key, WithPlace::<File>::read)
    }

    /// Reads one value, or a list of values.
    pub(crate) fn several(&mut self, key: &str) -> Vec<PlacedValue<String>> {
        let read = |reader: &mut ConfigReader, item: &ConfigItem<'_>| {
            let value = |entry: &ConfigItem<'_>| {
                WithPlace::<Text>::read(reader, &entry.expecting("one value, or a list"))
            };
            Some(one_or_list(item).iter().filter_map(value).collect())
        };
        self.read(key, read).unwrap_or_default()
    }

    /// Reads pairs of a name and a URL, and returns each as `NAME=URL`. In the file, the value is `NAME=URL`, a map
    /// from names to URLs, or a list of these.
    pub(crate) fn pairs(&mut self, key: &str) -> Vec<PlacedValue<String>> {
        let read = |reader: &mut ConfigReader, item: &ConfigItem<'_>| {
            let entries = one_or_list(item);
            Some(entries.iter().flat_map(|entry| pairs(reader, entry)).collect())
        };
        self.read(key, read).unwrap_or_default()
    }

    /// Reads the locks. Each is a URL, or a map with a URL and the names of its locks.
    pub(crate) fn locks(&mut self, key: &str) -> Vec<JobLockEntry> {
        let read = |reader: &mut ConfigReader, item: &ConfigItem<'_>| {
            let entries = match item.node.value {
                YamlValue::List(_) => reader.entries(item, "a list")?,
                _ => vec![item.clone()],
            };
            Some(entries.iter().filter_map(|entry| lock(reader, entry)).collect())
        };
        self.read(key, read).unwrap_or_default()
    }

    /// Reads the program and its arguments. `set_later` names the variables that `hold` sets only when the command
    /// starts.
    pub(crate) fn command(&mut self, key: &str, set_later: &[&str]) -> Vec<PlacedValue<String>> {
        let Some(mut entry) = self.entry(key).cloned() else {
            return Vec::new();
        };
        command::prepare(&mut entry.node, set_later, &mut self.reader.problems);
        let read = |reader: &mut ConfigReader, item: &ConfigItem<'_>| {
            let words = reader.entries(item, "a list of the program and its arguments")?;
            let word = |word: &ConfigItem<'_>| {
                let value = reader.text(word, "one value")?.to_owned();
                Some(PlacedValue { at: word.at, value })
            };
            Some(words.iter().filter_map(word).collect())
        };
        self.read_entry(entry, read).unwrap_or_default()
    }

    fn entry(&self, key: &str) -> Option<&YamlEntry> {
        self.entries.iter().find(|entry| *entry.key == *key)
    }

    /// Reads the value of a key with `read`. `None` if the file lacks the key, or if a problem was reported.
    fn read<T>(
        &mut self,
        key: &str,
        read: impl FnOnce(&mut ConfigReader, &ConfigItem<'_>) -> Option<T>,
    ) -> Option<T> {
        self.read_entry(self.entry(key)?.clone(), read)
    }

    fn read_entry<T>(
        &mut self,
        mut entry: YamlEntry,
        read: impl FnOnce(&mut ConfigReader, &ConfigItem<'_>) -> Option<T>,
    ) -> Option<T> {
        let environment = |name: &str| std::env::var(name).ok();
        expand::expand_value(&mut entry.node, &environment, &mut self.reader.problems);
        let item = ConfigItem::new(&entry.node, entry.at, entry.key.to_string());
        read(&mut self.reader, &item)
    }
}

/// Detects a job's file that was given in place of a gate's configuration. Returns the position of its key `command`.
pub(super) fn job_key_position(root: &YamlNode) -> Option<FilePosition> {
    let YamlValue::Map(entries) = &root.value else {
        return None;
    };
    let place = |key: &str| Some(entries.iter().find(|entry| *entry.key == *key)?.at);
    place("command").filter(|_| place("listeners").is_none())
}

/// The top-level entries, with `_` in place of `-` in their keys. `None` if the file is not a job's file at all.
fn top_entries(
    reader: &mut ConfigReader,
    mut root: YamlNode,
    names: &[&'static str],
) -> Option<Arc<[YamlEntry]>> {
    if let YamlValue::Map(entries) = &mut root.value {
        if let Some(entry) = entries.iter().find(|entry| *entry.key == *"listeners") {
            let message = "this is the configuration of a gate, which `fencegate serve -c` reads; \
                           -f needs a job's file, with lock and command";
            reader.problem(entry.at, message);
            return None;
        }
        normalize_keys(reader, Arc::make_mut(entries), names);
    }
    let keys = names
        .iter()
        .map(|name| KeyDefinition::new::<AnyNumber<Text>>(name, &[], None, None));
    let map = reader.open(
        &ConfigItem::new(&root, root.at, String::new()),
        WHAT,
        keys.collect(),
    )?;
    Some(map.entries.into())
}

/// Replaces `-` by `_` in the known keys, and reports a key that the file has in two spellings.
fn normalize_keys(reader: &mut ConfigReader, entries: &mut [YamlEntry], names: &[&str]) {
    for name in names {
        let mut spellings = entries
            .iter_mut()
            .filter(|entry| entry.key.replace('-', "_") == *name);
        let Some(first) = spellings.next() else { continue };
        first.key = (*name).into();
        for other in spellings {
            other.key = (*name).into();
            let message = format!("the key {name:?} is here twice; the first is at {}", first.at);
            reader.problem(other.at, message);
        }
    }
}

fn one_or_list<'t>(item: &ConfigItem<'t>) -> Vec<ConfigItem<'t>> {
    let entry = |node: &'t YamlNode| ConfigItem::new(node, node.at, item.path.clone());
    match &item.node.value {
        YamlValue::List(nodes) => nodes.iter().map(entry).collect(),
        _ => vec![item.clone()],
    }
}

/// Reads one `NAME=URL` or one map of them. A problem doesn't quote the map's key, which may be a misplaced URL.
fn pairs(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Vec<PlacedValue<String>> {
    let YamlValue::Map(entries) = &item.node.value else {
        return Vec::from_iter(WithPlace::<Text>::read(
            reader,
            &item.expecting("a map, as { NAME: URL }"),
        ));
    };
    let pair = |entry: &YamlEntry| {
        let url = ConfigItem::new(&entry.node, entry.at, format!("each value in {}", item.path));
        let url = reader.text(&url, "a URL, after a colon and a space")?;
        Some(PlacedValue {
            at: entry.at,
            value: format!("{}={url}", entry.key),
        })
    };
    entries.iter().filter_map(pair).collect()
}

fn lock(reader: &mut ConfigReader, item: &ConfigItem<'_>) -> Option<JobLockEntry> {
    if !matches!(item.node.value, YamlValue::Map(_)) {
        return Some(JobLockEntry {
            url: WithPlace::<Text>::read(reader, &item.expecting("a URL, or a map with url and name"))?,
            names: Vec::new(),
            lock_name: None,
        });
    }
    let keys = JobLockKeys::read(reader, item)?;
    if keys.name.len() > 1 && keys.lock_name.is_some() {
        let predicate = "is for one lock; give each name an entry of its own";
        reader.problem_at_key(&keys.places, "lock_name", predicate);
    }
    Some(JobLockEntry {
        url: keys.url,
        names: keys.name,
        lock_name: keys.lock_name,
    })
}

/// Reads a file as text. `what` is the file's name in a problem.
fn text_of_file(path: &Path, what: &str) -> Result<String, ConfigError> {
    read_text(path, what).map_err(|(at, message)| {
        let file = path.display().to_string();
        ConfigError(vec![ConfigProblem { file, at, message }])
    })
}

fn problems_of(path: &Path, found: ErrorDiagnostics) -> ConfigError {
    ConfigError(found.in_order(&path.display().to_string(), "problems"))
}

/// What error messages call the file.
const WHAT: &str = "the job's file";

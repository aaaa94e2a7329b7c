//! Reads a job's file: the same YAML, variables and spellings as in the gate's configuration. The caller knows the
//! keys, and asks for each by its shape. Variables are replaced only then, so a key that is never asked for needs none.
//!
//! No problem shows a text that may be a URL or a word of the command.

mod command;
mod env_file;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use self::env_file::read_env_file;
use super::findings::Errors;
use super::key::Kind;
use super::kinds::{AnyNumber, Placed, WithPlace};
use super::problem::{At, Problem, Problems};
use super::reader::{Item, Reader};
use super::shape::Key;
use super::tree::{self, Entry, Node, Value};
use super::values::{File, Flag, Text};
use super::{expand, read_text};

/// A job's file, and the problems that were found in it so far.
pub(crate) struct JobFile {
    reader: Reader,
    entries: Arc<[Entry]>,
    /// The start of the keys.
    at: At,
}

/// One entry of the key `lock`.
pub(crate) struct LockEntry {
    pub(crate) url: Placed<String>,
    pub(crate) names: Vec<Placed<String>>,
    pub(crate) lock_name: Option<Placed<String>>,
}

crate::section! {
    /// A lock service, with the names of its locks.
    struct LockKeys = "a lock" {
        /// The URL of the lock, or of its service.
        url: WithPlace<Text>,
        /// The names in that service.
        name: AnyNumber<WithPlace<Text>>,
        /// The name that the gate gets.
        lock_name: super::Optional<WithPlace<Text>>,
    }
}

impl JobFile {
    /// Reports each key that is none of `names`. A key may have `-` in place of `_`.
    pub(crate) fn open(path: &Path, names: &[&'static str]) -> Result<JobFile, Problems> {
        let mut reader = Reader {
            file: path.into(),
            home: std::env::var_os("HOME"),
            ..Reader::default()
        };
        let text = text_of_file(path, WHAT)?;
        let root = tree::read_needing(&text, "lock and command", &mut reader.problems);
        match root.and_then(|root| Some((top_entries(&mut reader, root.clone(), names)?, root.at))) {
            Some((entries, at)) => Ok(JobFile { reader, entries, at }),
            None => Err(problems_of(path, reader.problems)),
        }
    }

    /// The place of a key, if the file has it.
    pub(crate) fn place(&self, key: &str) -> Option<At> {
        self.entry(key).map(|entry| entry.at)
    }

    /// Reports what is wrong. Without a place, it is about the whole file.
    pub(crate) fn problem(&mut self, at: Option<At>, message: impl Into<String>) {
        self.reader.problem(at.unwrap_or(self.at), message);
    }

    /// Fails with all problems that were reported.
    pub(crate) fn check(&mut self) -> Result<(), Problems> {
        match self.reader.problems.is_empty() {
            true => Ok(()),
            false => Err(problems_of(
                &self.reader.file,
                std::mem::take(&mut self.reader.problems),
            )),
        }
    }

    /// The place of a key that is `true`.
    pub(crate) fn switch(&mut self, key: &str) -> Option<At> {
        self.read(key, |reader, item| Flag::read(reader, item)?.then_some(item.at))
    }

    pub(crate) fn word(&mut self, key: &str, words: &[String]) -> Option<Placed<String>> {
        let words: Vec<_> = words.iter().map(|word| (word.as_str(), word)).collect();
        self.read(key, |reader, item| {
            let value = reader.choose(item, &words)?.clone();
            Some(Placed { at: item.at, value })
        })
    }

    pub(crate) fn one(&mut self, key: &str) -> Option<Placed<String>> {
        self.read(key, WithPlace::<Text>::read)
    }

    pub(crate) fn path(&mut self, key: &str) -> Option<Placed<PathBuf>> {
        self.read(key, WithPlace::<File>::read)
    }

    /// One value, or a list.
    pub(crate) fn several(&mut self, key: &str) -> Vec<Placed<String>> {
        let read = |reader: &mut Reader, item: &Item<'_>| {
            let value =
                |entry: &Item<'_>| WithPlace::<Text>::read(reader, &entry.as_what("one value, or a list"));
            Some(one_or_list(item).iter().filter_map(value).collect())
        };
        self.read(key, read).unwrap_or_default()
    }

    /// Each as `NAME=URL`. The file has them so or as a map, alone or in a list.
    pub(crate) fn pairs(&mut self, key: &str) -> Vec<Placed<String>> {
        let read = |reader: &mut Reader, item: &Item<'_>| {
            let entries = one_or_list(item);
            Some(entries.iter().flat_map(|entry| pairs(reader, entry)).collect())
        };
        self.read(key, read).unwrap_or_default()
    }

    /// URLs, or maps with a URL and its names.
    pub(crate) fn locks(&mut self, key: &str) -> Vec<LockEntry> {
        let read = |reader: &mut Reader, item: &Item<'_>| {
            let entries = match item.node.value {
                Value::List(_) => reader.entries(item, "a list")?,
                _ => vec![item.clone()],
            };
            Some(entries.iter().filter_map(|entry| lock(reader, entry)).collect())
        };
        self.read(key, read).unwrap_or_default()
    }

    /// The program and its arguments. `set_later` are the variables that only the running command gets.
    pub(crate) fn command(&mut self, key: &str, set_later: &[&str]) -> Vec<Placed<String>> {
        let Some(mut entry) = self.entry(key).cloned() else {
            return Vec::new();
        };
        command::prepare(&mut entry.node, set_later, &mut self.reader.problems);
        let read = |reader: &mut Reader, item: &Item<'_>| {
            let words = reader.entries(item, "a list of the program and its arguments")?;
            let word = |word: &Item<'_>| {
                let value = reader.text(word, "one value")?.to_owned();
                Some(Placed { at: word.at, value })
            };
            Some(words.iter().filter_map(word).collect())
        };
        self.read_entry(entry, read).unwrap_or_default()
    }

    fn entry(&self, key: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| *entry.key == *key)
    }

    /// `None` if the file lacks the key, or if a problem was reported.
    fn read<T>(&mut self, key: &str, read: impl FnOnce(&mut Reader, &Item<'_>) -> Option<T>) -> Option<T> {
        self.read_entry(self.entry(key)?.clone(), read)
    }

    fn read_entry<T>(
        &mut self,
        mut entry: Entry,
        read: impl FnOnce(&mut Reader, &Item<'_>) -> Option<T>,
    ) -> Option<T> {
        let environment = |name: &str| std::env::var(name).ok();
        expand::expand_value(&mut entry.node, &environment, &mut self.reader.problems);
        let item = Item::new(&entry.node, entry.at, entry.key.to_string());
        read(&mut self.reader, &item)
    }
}

/// The place of the key that shows a job's file where a gate's configuration was expected.
pub(super) fn sign_of_job(root: &Node) -> Option<At> {
    let Value::Map(entries) = &root.value else {
        return None;
    };
    let place = |key: &str| Some(entries.iter().find(|entry| *entry.key == *key)?.at);
    place("command").filter(|_| place("listeners").is_none())
}

/// The keys at the top, each in its clean spelling. `None` if this is no job's file at all.
fn top_entries(reader: &mut Reader, mut root: Node, names: &[&'static str]) -> Option<Arc<[Entry]>> {
    if let Value::Map(entries) = &mut root.value {
        if let Some(entry) = entries.iter().find(|entry| *entry.key == *"listeners") {
            let message = "this is the configuration of a gate, which `fencegate serve -c` reads; \
                           -f needs a job's file, with lock and command";
            reader.problem(entry.at, message);
            return None;
        }
        respell_keys(reader, Arc::make_mut(entries), names);
    }
    let keys = names
        .iter()
        .map(|name| Key::new::<AnyNumber<Text>>(name, &[], None, None));
    let map = reader.open(&Item::new(&root, root.at, String::new()), WHAT, keys.collect())?;
    Some(map.entries.into())
}

fn respell_keys(reader: &mut Reader, entries: &mut [Entry], names: &[&str]) {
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

fn one_or_list<'t>(item: &Item<'t>) -> Vec<Item<'t>> {
    let entry = |node: &'t Node| Item::new(node, node.at, item.path.clone());
    match &item.node.value {
        Value::List(nodes) => nodes.iter().map(entry).collect(),
        _ => vec![item.clone()],
    }
}

/// A problem doesn't name the map's key, which may be a misplaced URL.
fn pairs(reader: &mut Reader, item: &Item<'_>) -> Vec<Placed<String>> {
    let Value::Map(entries) = &item.node.value else {
        return Vec::from_iter(WithPlace::<Text>::read(
            reader,
            &item.as_what("a map, as { NAME: URL }"),
        ));
    };
    let pair = |entry: &Entry| {
        let url = Item::new(&entry.node, entry.at, format!("each value in {}", item.path));
        let url = reader.text(&url, "a URL, after a colon and a space")?;
        Some(Placed {
            at: entry.at,
            value: format!("{}={url}", entry.key),
        })
    };
    entries.iter().filter_map(pair).collect()
}

fn lock(reader: &mut Reader, item: &Item<'_>) -> Option<LockEntry> {
    if !matches!(item.node.value, Value::Map(_)) {
        return Some(LockEntry {
            url: WithPlace::<Text>::read(reader, &item.as_what("a URL, or a map with url and name"))?,
            names: Vec::new(),
            lock_name: None,
        });
    }
    let keys = LockKeys::read(reader, item)?;
    if keys.name.len() > 1 && keys.lock_name.is_some() {
        let predicate = "is for one lock; give each name an entry of its own";
        reader.problem_at_key(&keys.places, "lock_name", predicate);
    }
    Some(LockEntry {
        url: keys.url,
        names: keys.name,
        lock_name: keys.lock_name,
    })
}

/// A problem calls the file `what`.
fn text_of_file(path: &Path, what: &str) -> Result<String, Problems> {
    read_text(path, what).map_err(|(at, message)| {
        let file = path.display().to_string();
        Problems(vec![Problem { file, at, message }])
    })
}

fn problems_of(path: &Path, found: Errors) -> Problems {
    Problems(found.in_order(&path.display().to_string(), "problems"))
}

const WHAT: &str = "the job's file";

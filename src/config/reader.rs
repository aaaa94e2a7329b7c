//! The [`ConfigReader`], which walks through the parsed YAML tree of a configuration. It collects all problems and warnings,
//! so that the user sees them together. It also records each value with defaults filled in, so that the admin address
//! can show the configuration, and a reload can compare it.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value as Json;

use super::client::ListenerAccess;
use super::diagnostics::{ErrorDiagnostics, WarningDiagnostics};
use super::hint::{self, KnownProtocols};
use super::memory_limits::MemoryLimits;
use super::problem::FilePosition;
use super::regex_cache::RegexCache;
use super::shape::KeyDefinition;
use super::tree::{YamlEntry, YamlNode, YamlValue};
use super::url_options::UrlTls;
use crate::decide::rules::{LockMappings, RuleMode};

/// One value that is about to be read: the value of a key, or an entry of a list.
#[derive(Clone, Debug)]
pub struct ConfigItem<'t> {
    pub(super) node: &'t YamlNode,
    /// The position of its key.
    pub(super) at: FilePosition,
    /// Its path, as `listeners[0].bind`.
    pub(super) path: String,
    /// Describes the expected value in a problem. With `None`, the description of the key's kind is used.
    pub(super) what: Option<String>,
}

impl<'t> ConfigItem<'t> {
    /// The value `node` of the key at position `at`.
    pub(super) fn new(node: &'t YamlNode, at: FilePosition, path: String) -> ConfigItem<'t> {
        let what = None;
        ConfigItem { node, at, path, what }
    }

    /// A copy of this item for which a problem says "must be `what`".
    pub(super) fn expecting(&self, what: impl Into<String>) -> ConfigItem<'t> {
        let what = Some(what.into());
        ConfigItem { what, ..self.clone() }
    }

    /// How many keys it has, if it is a map.
    pub(crate) fn entry_count(&self) -> usize {
        match &self.node.value {
            YamlValue::Map(entries) => entries.len(),
            _ => 0,
        }
    }
}

/// The path of a key in the map at `path`, as `listeners[0].bind`.
pub(super) fn key_path(path: &str, name: &str) -> String {
    match path {
        "" => name.to_owned(),
        path => format!("{path}.{name}"),
    }
}

/// A YAML map whose keys were checked against those of its section.
#[derive(Debug)]
pub struct KeyMap<'t> {
    pub(super) entries: &'t [YamlEntry],
    /// The positions of its keys.
    pub places: KeyPlaces,
}

impl KeyMap<'_> {
    pub(super) fn entry(&self, name: &str) -> Option<&YamlEntry> {
        self.entries.iter().find(|entry| *entry.key == *name)
    }
}

/// The positions of a map's keys and values, for problems that are found after the keys were read.
#[derive(Clone, Debug)]
pub struct KeyPlaces {
    path: String,
    what: &'static str,
    /// The position of the map's own key, or of the map itself if it is an entry of a list.
    pub at: FilePosition,
    /// Each key that the user wrote, with its position and the position of its value.
    keys: Arc<[(Arc<str>, FilePosition, FilePosition)]>,
}

impl KeyPlaces {
    fn find(&self, name: &str) -> Option<&(Arc<str>, FilePosition, FilePosition)> {
        self.keys.iter().find(|(key, ..)| **key == *name)
    }

    /// Whether the user wrote the key.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// The first of these keys that the user wrote.
    #[must_use]
    pub fn first_of<'n>(&self, names: &[&'n str]) -> Option<&'n str> {
        names.iter().copied().find(|name| self.has(name))
    }

    /// The position of the key, or of the map if the key was left out.
    #[must_use]
    pub fn key(&self, name: &str) -> FilePosition {
        self.find(name).map_or(self.at, |(_, at, _)| *at)
    }

    /// The position of the key's value, or of the map if the key was left out.
    #[must_use]
    pub fn value(&self, name: &str) -> FilePosition {
        self.find(name).map_or(self.at, |(.., at)| *at)
    }

    /// The path of one of its keys, as `listeners[0].bind`.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        key_path(&self.path, name)
    }

    /// The map's name in messages: its path, or a description for the top-level map.
    #[must_use]
    pub fn name(&self) -> &str {
        match self.path.is_empty() {
            true => self.what,
            false => &self.path,
        }
    }
}

/// The state while one configuration is read: its problems so far, and the values that later keys depend on.
#[derive(Debug, Default)]
pub struct ConfigReader {
    pub(super) problems: ErrorDiagnostics,
    pub(super) warnings: WarningDiagnostics,
    /// The entries of `locks`, which are read before the listeners.
    pub(super) guards: Arc<LockMappings>,
    /// The top-level limits, which are read before the listeners too.
    pub(super) memory: MemoryLimits,
    /// The `mode` of the listener that is being read.
    pub(super) listener_mode: RuleMode,
    pub(super) shared_values: Arc<super::SharedValues>,
    /// Each value that was read, with its path. See [`assemble`].
    pub(super) shown: Vec<(String, Json)>,
    /// The known protocols, for a hint about a key that belongs to another protocol.
    pub(super) protocols: KnownProtocols,
    /// The canonical text of the current key's values, for display. The map's keys are the addresses of the nodes.
    pub(super) canonical_spellings: HashMap<usize, String>,
    pub(super) regex_cache: RegexCache,
    /// The TLS options in the backend's URL of the listener that is being read.
    pub(super) url_tls: UrlTls,
    /// `upstream.password_file` of the listener that is being read.
    pub(super) own_password: Option<super::OwnPassword>,
    /// The `drain_timeout` of each rule, by listener name and rule name.
    pub(super) drain_timeouts: HashMap<String, HashMap<Arc<str>, Duration>>,
    /// The clients that may use the listener that is being read.
    pub(super) access: ListenerAccess,
    /// The configuration's file.
    pub(super) file: PathBuf,
    /// The value of `HOME`.
    pub(super) home: Option<OsString>,
    /// Whether the configuration is read for a command that opens neither the stored marks nor the log. Such a command
    /// may have another home folder and another working folder than the gate.
    pub(super) is_for_client: bool,
}

impl ConfigReader {
    /// Reports an error at this position. The message should also say how to correct it.
    pub fn problem(&mut self, at: FilePosition, message: impl Into<String>) {
        self.problems.add(at, message.into());
    }

    /// Reports a key that doesn't fit the others. The message is the key's path, followed by `predicate`.
    pub(crate) fn problem_at_key(&mut self, places: &KeyPlaces, name: &str, predicate: &str) {
        self.problem(places.key(name), format!("{} {predicate}", places.path(name)));
    }

    /// Reports an error in a key's value.
    pub(crate) fn problem_at_value(&mut self, places: &KeyPlaces, name: &str, message: &str) {
        self.problem(places.value(name), format!("{}: {message}", places.path(name)));
    }

    /// Warns of a value that is allowed, but risky.
    pub fn warn(&mut self, at: FilePosition, message: impl Into<String>) {
        self.warnings.add(at, message.into());
    }

    /// Records the canonical spelling of a value. The admin address shows it, and a reload compares it.
    pub(crate) fn set_canonical_spelling(&mut self, item: &ConfigItem<'_>, clean: impl Into<String>) {
        self.canonical_spellings
            .insert(std::ptr::from_ref(item.node).addr(), clean.into());
    }

    /// Records a default that follows from other keys, if the user wrote no value.
    pub fn imply(&mut self, places: &KeyPlaces, name: &str, value: impl Into<Json>) {
        if !places.has(name) {
            self.shown.push((places.path(name), value.into()));
        }
    }

    /// Removes the recorded values of these keys, because they have no effect in this configuration.
    pub(super) fn remove_from_shown(&mut self, places: &KeyPlaces, names: &[&str]) {
        let paths: Vec<String> = names.iter().map(|name| places.path(name)).collect();
        self.shown.retain(|(path, _)| !paths.contains(path));
    }

    /// Reads a single value. Anything else is a problem.
    pub(super) fn text<'t>(&mut self, item: &ConfigItem<'t>, what: &str) -> Option<&'t str> {
        match &item.node.value {
            YamlValue::Text(text) => Some(text),
            YamlValue::Bad => None,
            other => {
                let what = item.what.as_deref().unwrap_or(what);
                let is = describe(other);
                let mut message = format!("{} must be {what}, and this is {is}", item.path);
                if what == "a folder" && matches!(other, YamlValue::Nothing) {
                    message += "; in YAML a lone ~ is empty too, and \"~\" is the home folder";
                } else if matches!(other, YamlValue::Map(entries) if entries.iter().any(is_bare_key)) {
                    message += "; put a text that begins with { in quotes";
                } else if matches!(other, YamlValue::List(_))
                    && item.path.contains(".match.")
                    && !item.path.ends_with(']')
                {
                    message += "; write one rule for each entry";
                }
                self.problem(item.node.at, message);
                None
            }
        }
    }

    /// Reads one of these words in any letter case, and returns what it means.
    pub(super) fn choose<T: Copy>(&mut self, item: &ConfigItem<'_>, words: &[(&str, T)]) -> Option<T> {
        let all: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        self.position_among(item, &all).map(|at| words[at].1)
    }

    fn position_among(&mut self, item: &ConfigItem<'_>, words: &[&str]) -> Option<usize> {
        let what = format!("one of {}", words.join(", "));
        let text = self.text(item, &what)?;
        let Some(at) = words.iter().position(|word| word.eq_ignore_ascii_case(text)) else {
            let hint = hint::suggestion(text, words.iter().copied());
            let message = format!("{}: {text:?} is not known; it must be {what}{hint}", item.path);
            self.problem(item.node.at, message);
            return None;
        };
        if words[at] != text {
            self.set_canonical_spelling(item, words[at]);
        }
        Some(at)
    }

    /// Reads the entries of a list. Anything else, or an empty list, is a problem.
    pub(super) fn entries<'t>(&mut self, item: &ConfigItem<'t>, what: &str) -> Option<Vec<ConfigItem<'t>>> {
        match &item.node.value {
            YamlValue::List(nodes) if repeated_names(nodes) > REPEATED_NAMES_MAX => {
                let message = format!(
                    "{}: more than {REPEATED_NAMES_MAX} entries have the name of an earlier one; give each its own name",
                    item.path
                );
                self.problem(item.at, message);
                None
            }
            YamlValue::List(nodes) if !nodes.is_empty() => {
                let entry = |(index, node): (usize, &'t YamlNode)| {
                    ConfigItem::new(node, node.at, format!("{}[{index}]", item.path)).expecting("one value")
                };
                Some(nodes.iter().enumerate().map(entry).collect())
            }
            YamlValue::List(_) => {
                let message = format!("{} is an empty list; it needs at least one entry", item.path);
                self.problem(item.at, message);
                None
            }
            _ => {
                self.report_wrong_kind(item, &item.path, what);
                None
            }
        }
    }

    /// Opens a map that can have these keys. Reports unknown keys, and required ones that are not there.
    pub fn open<'t>(
        &mut self,
        item: &ConfigItem<'t>,
        what: &'static str,
        keys: Vec<KeyDefinition>,
    ) -> Option<KeyMap<'t>> {
        let YamlValue::Map(entries) = &item.node.value else {
            let whole = if item.path.is_empty() { what } else { &item.path };
            self.report_wrong_kind(item, whole, "a map of keys");
            return None;
        };
        let place = |entry: &YamlEntry| (entry.key.clone(), entry.at, entry.node.at);
        let places = KeyPlaces {
            path: item.path.clone(),
            what,
            at: item.at,
            keys: entries.iter().map(place).collect(),
        };
        let mut follows_url = false;
        for entry in entries.iter() {
            let is_known = keys.iter().any(|key| *key.name == *entry.key);
            let is_anchor = item.path.is_empty() && entry.key.starts_with("x-");
            // YAML can split an unquoted URL into keys. Such a key may be part of a password, so the message omits it.
            let is_from_url =
                follows_url && is_bare_key(entry) || entry.key.contains('@') || entry.key.contains("://");
            follows_url =
                is_from_url || matches!(&entry.node.value, YamlValue::Text(text) if text.contains("://"));
            if !is_known && !is_anchor && is_from_url {
                let hint =
                    "if it is part of a URL, put the URL in quotes, with a space after its key's colon";
                self.problem(entry.at, format!("unknown key in {}; {hint}", places.name()));
            } else if !is_known && !is_anchor && !self.problems.is_truncated() {
                let hint = hint::for_unknown_key(&self.protocols, what, &keys, &entry.key);
                let path = places.path(&entry.key);
                self.problem(entry.at, format!("unknown key {path:?}{hint}"));
            }
        }
        for key in keys.iter().filter(|key| key.required && !places.has(key.name)) {
            self.missing(&places, key);
        }
        Some(KeyMap { entries, places })
    }

    /// Reports that the item must be `what`, unless it has a problem already. `name` is the item's name in the message.
    pub(super) fn report_wrong_kind(&mut self, item: &ConfigItem<'_>, name: &str, what: &str) {
        if !matches!(item.node.value, YamlValue::Bad) {
            let is = describe(&item.node.value);
            self.problem(item.node.at, format!("{name} must be {what}, and this is {is}"));
        }
    }

    /// Reports that a key is not there.
    fn missing(&mut self, places: &KeyPlaces, key: &KeyDefinition) {
        let message = format!("{} lacks the key {:?}: {}", places.name(), key.name, key.text);
        self.problem(places.at, message);
    }

    /// Unwraps `made`, the result of processing a key's value. An error is reported at the position of that value.
    pub fn made<T>(&mut self, places: &KeyPlaces, name: &str, made: Result<T, String>) -> Option<T> {
        made.map_err(|message| self.problem_at_value(places, name, &message))
            .ok()
    }

    /// Reports a missing key that is optional in general, but that the other keys of this map make necessary.
    pub fn lacks(&mut self, places: &KeyPlaces, keys: &[KeyDefinition], name: &str) {
        if let Some(key) = keys.iter().find(|key| key.name == name) {
            self.missing(places, key);
        }
    }
}

/// The most entries of a list that may repeat an earlier name. YAML aliases can repeat a rule a hundred thousand
/// times, so such a list is refused before its entries are read.
const REPEATED_NAMES_MAX: usize = 100;

/// How many entries of a list have the `name` of an earlier one.
fn repeated_names(nodes: &[YamlNode]) -> usize {
    let keys = nodes.iter().flat_map(|node| match &node.value {
        YamlValue::Map(entries) => &entries[..],
        _ => &[],
    });
    let mut seen = HashSet::new();
    keys.filter(|entry| &*entry.key == "name")
        .filter(|entry| matches!(&entry.node.value, YamlValue::Text(name) if !seen.insert(name)))
        .count()
}

/// Whether the entry is a key without a value, as YAML reads `{name}`.
fn is_bare_key(entry: &YamlEntry) -> bool {
    matches!(entry.node.value, YamlValue::Nothing)
}

/// Describes a value for a problem, as "a list" in "this is a list".
fn describe(value: &YamlValue) -> &'static str {
    match value {
        YamlValue::Nothing => "empty",
        YamlValue::Text(_) => "a single value",
        YamlValue::List(_) => "a list",
        YamlValue::Map(entries) if entries.is_empty() => "an empty map",
        YamlValue::Map(_) => "a map",
        YamlValue::Bad => "not readable",
    }
}

/// Builds one JSON document from the recorded values. For example, `listeners[0].bind` goes into the first listener.
pub(super) fn assemble(shown: &[(String, Json)]) -> Json {
    let mut whole = Json::Object(serde_json::Map::new());
    for (path, value) in shown {
        let mut place = &mut whole;
        for part in path.split('.') {
            let (name, index) = match part.split_once('[') {
                Some((name, index)) => (name, index.trim_end_matches(']').parse::<usize>().ok()),
                None => (part, None),
            };
            place = &mut place[name];
            if let Some(index) = index {
                if !place.is_array() {
                    *place = Json::Array(Vec::new());
                }
                let list = place.as_array_mut().expect("it was made a list above");
                list.resize_with(list.len().max(index + 1), || Json::Object(serde_json::Map::new()));
                place = &mut list[index];
            }
        }
        *place = value.clone();
    }
    whole
}

/// The entries of a list that [`assemble`] has made. A list that is left out has none.
pub(super) fn entries(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

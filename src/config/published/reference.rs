//! Generates the Markdown reference of all configuration keys (`fencegate schema --as reference`), with one table for
//! each map of the configuration.
//!
//! The protocols share most of their keys, and the page describes each key only once. A map that equals an earlier
//! one gets no table; its key links to the earlier table. If a table shares only some keys, one row lists them and
//! links to their description.

use std::collections::HashMap;
use std::fmt::Write;

use crate::config::dialects::lacks;
use crate::config::listener::{ProtocolEntry, keys_of};
use crate::config::reader::key_path;
use crate::config::root_keys;
use crate::config::shape::{KeyDefinition, ValueShape, nested_section};

/// The reference page, in Markdown.
#[must_use]
pub fn reference<S>(protocols: &[&ProtocolEntry<S>]) -> String {
    let mut tables = ReferenceTables::default();
    tables.add_chapter("At the top".into(), None, &root_keys());
    let mut links = Vec::new();
    for one in protocols {
        let title = format!("A listener with `protocol: {}`", one.word);
        links.push(link(one.word, &title));
        let keys = keys_of(one.word, one.about, one.keys);
        tables.add_chapter(title, Some(one.word), &keys);
    }
    let mut out = format!(
        "{OPENING}\nThe keys of a listener depend on its protocol: {}.\n",
        links.join(", ")
    );
    let mut described = HashMap::new();
    for table in &tables.0 {
        table.write(&mut out, &mut described);
    }
    out
}

/// The tables, in the order of the page.
#[derive(Default)]
struct ReferenceTables(Vec<ReferenceTable>);

struct ReferenceTable {
    title: String,
    /// The key paths of all maps that have these rows. The title is the first path. A chapter's table has no path.
    paths: Vec<String>,
    rows: Vec<ReferenceRow>,
}

#[derive(PartialEq, Eq, Hash)]
struct ReferenceRow {
    key: &'static str,
    /// The Markdown of the cells after the key's name.
    cells: String,
}

impl ReferenceTables {
    /// Adds a chapter: a table of these keys, followed by the tables of their nested maps.
    fn add_chapter(&mut self, title: String, protocol: Option<&str>, keys: &[KeyDefinition]) {
        let at = self.0.len();
        let rows = self.rows("", protocol, keys);
        let paths = Vec::new();
        self.0.insert(at, ReferenceTable { title, paths, rows });
    }

    /// Adds the table of a map, unless an equal table exists. Returns the title of the new or the existing table.
    fn add_map(&mut self, path: String, protocol: Option<&str>, keys: &[KeyDefinition]) -> String {
        let at = self.0.len();
        let rows = self.rows(&path, protocol, keys);
        if let Some(equal) = self.0.iter_mut().find(|table| table.rows == rows) {
            if !equal.paths.contains(&path) {
                equal.paths.push(path);
            }
            return equal.title.clone();
        }
        let mark = protocol.map(|word| format!(" ({word})")).unwrap_or_default();
        let title = format!("`{path}`{mark}");
        let paths = vec![path];
        self.0.insert(at, ReferenceTable { title, paths, rows });
        self.0[at].title.clone()
    }

    /// The rows for these keys. For each key with a nested map, this also adds that map's table.
    fn rows(&mut self, path: &str, protocol: Option<&str>, keys: &[KeyDefinition]) -> Vec<ReferenceRow> {
        let row = |key: &KeyDefinition| {
            let mut value = describe_shape(&key.shape);
            if let Some((_, inner)) = nested_section(&key.shape) {
                value = link(&value, &self.add_map(key_path(path, key.name), protocol, &inner));
            }
            let cells = format!("{value} | {} | {}", default(key), key.text);
            ReferenceRow { key: key.name, cells }
        };
        let is_own = |key: &&KeyDefinition| !protocol.is_some_and(|word| lacks(word, key.name));
        keys.iter().filter(is_own).map(row).collect()
    }
}

impl ReferenceTable {
    /// Writes the table. `described` has the rows that are on the page already, each with the title of its table.
    fn write<'t>(&'t self, out: &mut String, described: &mut HashMap<&'t ReferenceRow, &'t str>) {
        self.write_heading(out);
        out.push_str("\n| key | value | default | |\n| --- | --- | --- | --- |\n");
        let shared = self
            .rows
            .iter()
            .filter_map(|row| Some((*described.get(row)?, row.key)));
        for (title, keys) in grouped(shared) {
            let _ = writeln!(out, "| {} | | | See {}. |", listed(&keys), link(title, title));
        }
        for row in &self.rows {
            described.entry(row).or_insert_with(|| {
                let _ = writeln!(out, "| `{}` | {} |", row.key, row.cells);
                &self.title
            });
        }
    }

    fn write_heading(&self, out: &mut String) {
        let _ = match &self.paths[..] {
            [] => writeln!(out, "\n## {}", self.title),
            [_] => writeln!(out, "\n### {}", self.title),
            [_, others @ ..] => writeln!(out, "\n### {}\n\nAlso for {}.", self.title, listed(others)),
        };
    }
}

/// Groups the keys by title. The groups are in the order in which the titles first appear.
fn grouped<'t>(pairs: impl Iterator<Item = (&'t str, &'t str)>) -> Vec<(&'t str, Vec<&'t str>)> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (title, key) in pairs {
        match groups.iter_mut().find(|(known, _)| *known == title) {
            Some((_, keys)) => keys.push(key),
            None => groups.push((title, vec![key])),
        }
    }
    groups
}

/// A link to a heading of this page. GitHub and mdBook both name a heading in this way.
fn link(text: &str, title: &str) -> String {
    let mut name = title.to_lowercase().replace(' ', "-");
    name.retain(|c| c.is_alphanumeric() || "-_".contains(c));
    format!("[{text}](#{name})")
}

fn listed(words: &[impl AsRef<str>]) -> String {
    let words: Vec<String> = words.iter().map(|word| format!("`{}`", word.as_ref())).collect();
    words.join(", ")
}

fn default(key: &KeyDefinition) -> String {
    match (key.required, key.default) {
        (true, _) => "*required*".to_owned(),
        (false, Some("{}") | None) => String::new(),
        (false, Some(default)) => format!("`{default}`"),
    }
}

fn describe_shape(of: &ValueShape) -> String {
    match of {
        ValueShape::Scalar(what, ..) => (*what).to_owned(),
        ValueShape::Words(words) => listed(words),
        ValueShape::List { entry: inner, .. } => match &**inner {
            ValueShape::Scalar(_, several, _) => format!("a list of {several}"),
            _ => "a list of maps".to_owned(),
        },
        ValueShape::OneOrMore(inner) => format!("{}, or a list", describe_shape(inner)),
        ValueShape::Pairs => "names and their values".to_owned(),
        ValueShape::Section(..) => "a map".to_owned(),
        ValueShape::Either(value, _) => format!("{}, or a map", describe_shape(value)),
        ValueShape::Listeners => "a list of maps".to_owned(),
    }
}

const OPENING: &str = "# Every key of the configuration\n\n\
    This page is made by the program: `fencegate schema --as reference` prints it. You can leave out every key that isn't marked as \
    *required*. [Writing rules](rules.md) says how to write durations, sizes, addresses and paths. In values, `${NAME}` and `${NAME:-default}` \
    stand for environment variables.\n";

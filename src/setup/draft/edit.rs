//! Changes the lists and maps of a file that people have edited. All other lines stay as they are, with their comments.
//!
//! YAML has many spellings, and an alias can carry a change to a second place. So each change can also be made to the
//! file's values, and the caller compares the results.

use saphyr_parser::{Event, Marker, Parser};
use serde_json::Value;

use super::Yaml;

/// A change of one list or map.
pub(crate) struct Change {
    pub(super) list: List,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy)]
pub(super) enum List {
    /// It is made if the file lacks it.
    Locks,
    Listeners,
    /// Those of the listener with this index.
    Rules(usize),
    /// The keys of that listener's `upstream`.
    Upstream(usize),
}

pub(super) enum Kind {
    Append(Vec<Yaml>),
    Prepend(Vec<Yaml>),
    Remove(usize),
    /// For a map that lacks this key.
    AddKey(&'static str, String),
}

/// A value of the file, and where it begins and ends. The places count bytes.
struct Node {
    start: usize,
    end: usize,
    text: Option<String>,
    /// The items of a list. A map has each key before its value.
    children: Vec<Node>,
}

impl Change {
    /// The changed text. `None` if the list is spelled in a way that can't be changed.
    pub(crate) fn in_text(&self, text: &str) -> Option<String> {
        let root = Node::read(text)?;
        let list = match self.list {
            List::Locks => root.value("locks"),
            List::Listeners => root.value("listeners"),
            List::Rules(index) => root.value("listeners")?.children.get(index)?.value("rules"),
            List::Upstream(index) => root.value("listeners")?.children.get(index)?.value("upstream"),
        };
        let (from, to, new) = match (list, &self.kind) {
            (Some(map), Kind::AddKey(key, value)) => first_key(text, map, key, value)?,
            (Some(list), _) if text[list.start..].starts_with('[') => self.in_brackets(list)?,
            (Some(list), _) => self.in_lines(text, list)?,
            (None, Kind::Append(locks)) if matches!(self.list, List::Locks) => {
                first_locks(text, &root, locks)?
            }
            (None, _) => return None,
        };
        let new = if text.contains("\r\n") {
            new.replace('\n', "\r\n")
        } else {
            new
        };
        Some([&text[..from], &new, &text[to..]].concat())
    }

    /// The same change of the values that a file has.
    pub(crate) fn in_values(&self, file: &mut Value) {
        let list = match self.list {
            List::Locks => &mut file["locks"],
            List::Listeners => &mut file["listeners"],
            List::Rules(index) => &mut file["listeners"][index]["rules"],
            List::Upstream(index) => &mut file["listeners"][index]["upstream"],
        };
        let mut items = list.as_array().cloned().unwrap_or_default();
        match &self.kind {
            Kind::Append(new) => items.extend(new.iter().map(Yaml::as_written)),
            Kind::Prepend(new) => drop(items.splice(0..0, new.iter().map(Yaml::as_written))),
            Kind::Remove(index) => drop(items.remove(*index)),
            Kind::AddKey(key, value) => return list[key] = Yaml::from(&**value).as_written(),
        }
        *list = items.into();
    }

    fn in_brackets(&self, list: &Node) -> Option<(usize, usize, String)> {
        let inline = |items: &[Yaml]| {
            let texts: Vec<_> = items.iter().map(Yaml::without_comments).collect();
            texts.join(", ")
        };
        Some(match (&self.kind, list.children.last()) {
            (Kind::Append(new), Some(last)) => (last.end, last.end, format!(", {}", inline(new))),
            (Kind::Append(new) | Kind::Prepend(new), _) => {
                (list.start + 1, list.start + 1, inline(new) + ", ")
            }
            (Kind::Remove(index), _) => {
                let next = list.children.get(index + 1)?;
                (list.children[*index].start, next.start, String::new())
            }
            (Kind::AddKey(..), _) => return None,
        })
    }

    fn in_lines(&self, text: &str, list: &Node) -> Option<(usize, usize, String)> {
        let index = match self.kind {
            Kind::Append(_) => list.children.len().checked_sub(1)?,
            Kind::Prepend(_) => 0,
            Kind::Remove(index) => index,
            Kind::AddKey(..) => return None,
        };
        let (start, end, indent) = lines_of_item(text, list.children.get(index)?)?;
        let lines = |items: &[Yaml]| indented(&Yaml::List(items.to_vec()), indent);
        Some(match &self.kind {
            Kind::Append(new) if text[..end].ends_with('\n') => (end, end, lines(new)),
            Kind::Append(new) => (end, end, format!("\n{}", lines(new))),
            Kind::Prepend(new) => {
                let start = before_comments(text, start);
                (start, start, lines(new))
            }
            Kind::Remove(_) => {
                let comments = text[start..end].lines().filter(|line| is_comment(line));
                (start, end, comments.flat_map(|line| [line, "\n"]).collect())
            }
            Kind::AddKey(..) => return None,
        })
    }
}

/// A new key, before the first one of the map.
fn first_key(text: &str, map: &Node, key: &str, value: &str) -> Option<(usize, usize, String)> {
    let at = map.children.first()?.start;
    let after = match text[map.start..].starts_with('{') {
        true => ", ".to_owned(),
        false => format!("\n{}", " ".repeat(at - line_start(text, at))),
    };
    Some((
        at,
        at,
        format!("{key}: {}{after}", Yaml::from(value).without_comments()),
    ))
}

/// The key `locks`, before the listeners.
fn first_locks(text: &str, root: &Node, locks: &[Yaml]) -> Option<(usize, usize, String)> {
    let key = root.entry("listeners")?[0].start;
    let locks = Yaml::List(locks.to_vec());
    if text[root.start..].starts_with('{') {
        return Some((key, key, format!("locks: {}, ", locks.without_comments())));
    }
    let line = line_start(text, key);
    let start = before_comments(text, line);
    Some((
        start,
        start,
        indented(&Yaml::Map(vec![("locks", locks)]), key - line),
    ))
}

/// Where the lines of an item begin and end, and how far its dash is indented.
fn lines_of_item(text: &str, item: &Node) -> Option<(usize, usize, usize)> {
    let mut start = line_start(text, item.start);
    while !text[start..].trim_start_matches(' ').starts_with('-') {
        start = line_start(text, start.checked_sub(1)?);
    }
    let depth = |line: &str| line.len() - line.trim_start_matches(' ').len();
    let indent = depth(&text[start..]);
    let (mut at, mut end) = (start, start);
    for line in text[start..].split_inclusive('\n') {
        let is_inside = at == start || at < item.end || depth(line) > indent;
        at += line.len();
        match is_inside {
            _ if line.trim().is_empty() => {}
            true => end = at,
            false if is_comment(line) => {}
            false => break,
        }
    }
    Some((start, end, indent))
}

/// The start of the comments that stand right above the line at `start`. They belong to that line.
fn before_comments(text: &str, start: usize) -> usize {
    let above = text[..start].split_inclusive('\n').rev();
    start
        - above
            .take_while(|line| is_comment(line))
            .map(str::len)
            .sum::<usize>()
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#')
}

fn line_start(text: &str, at: usize) -> usize {
    text[..at].rfind('\n').map_or(0, |end| end + 1)
}

fn indented(value: &Yaml, indent: usize) -> String {
    let lines = value.lines().into_iter();
    lines.map(|line| " ".repeat(indent) + &line + "\n").collect()
}

impl Node {
    /// The first document that has a map.
    fn read(text: &str) -> Option<Node> {
        let after_mark = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut lines = vec![text.len() - after_mark.len()];
        lines.extend(text.match_indices('\n').map(|(at, _)| at + 1));
        let place = |marker: Marker| {
            let line = lines.get(marker.line().saturating_sub(1)).copied();
            let line = line.unwrap_or(text.len());
            let sign = text[line..].char_indices().nth(marker.col());
            sign.map_or(text.len(), |(at, _)| line + at)
        };
        let mut open: Vec<Node> = Vec::new();
        for event in Parser::new_from_str(after_mark) {
            let (event, span) = event.ok()?;
            let mut node = Node {
                start: place(span.start),
                end: place(span.end),
                text: None,
                children: Vec::new(),
            };
            match event {
                Event::SequenceStart(..) | Event::MappingStart(..) => {
                    open.push(node);
                    continue;
                }
                Event::SequenceEnd | Event::MappingEnd => {
                    let bracket = node.start;
                    node = open.pop()?;
                    node.end = match text[node.start..].starts_with(['[', '{']) {
                        true => bracket + 1,
                        false => node.children.last().map_or(node.start, |last| last.end),
                    };
                }
                Event::Scalar(value, ..) => node.text = Some(value.into()),
                Event::Alias(_) => {}
                _ => continue,
            }
            match open.last_mut() {
                Some(parent) => parent.children.push(node),
                None if node.children.is_empty() => {}
                None => return Some(node),
            }
        }
        None
    }

    /// A key of a map, and its value.
    fn entry(&self, key: &str) -> Option<&[Node]> {
        let mut entries = self.children.chunks_exact(2);
        entries.find(|entry| entry[0].text.as_deref() == Some(key))
    }

    fn value(&self, key: &str) -> Option<&Node> {
        Some(&self.entry(key)?[1])
    }
}

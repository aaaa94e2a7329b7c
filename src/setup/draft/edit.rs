//! Edits the text of an existing YAML configuration, for `init --add`. People have edited that file too,
//! so all other lines stay as they are, with their comments.
//!
//! A text edit can go wrong: YAML can write one value in many ways, and an alias can make an edit apply in a second
//! place. So each edit can also be applied to the parsed values, and the caller checks that both results agree.

use saphyr_parser::{Event, Marker, Parser};
use serde_json::Value;

use super::Yaml;

/// An edit of one list or map in the configuration.
pub(crate) struct ConfigEdit {
    pub(super) list: EditedList,
    pub(super) kind: EditKind,
}

#[derive(Clone, Copy)]
pub(super) enum EditedList {
    /// The list `locks`. It is created if the file lacks it.
    Locks,
    Listeners,
    /// The `rules` of the listener with this index.
    Rules(usize),
    /// The map `upstream` of the listener with this index.
    Upstream(usize),
}

pub(super) enum EditKind {
    Append(Vec<Yaml>),
    Prepend(Vec<Yaml>),
    Remove(usize),
    /// Adds a key and its value to a map. The map must not have that key yet.
    AddKey(&'static str, String),
}

/// A YAML value, with the byte offsets at which it begins and ends in the text.
struct SpannedNode {
    start: usize,
    end: usize,
    /// The text of a scalar. `None` for any other node.
    text: Option<String>,
    /// The items of a list. For a map, keys and values alternate.
    children: Vec<SpannedNode>,
}

impl ConfigEdit {
    /// Applies the edit to the file's text. `None` if the list is written in a way that this code can't edit.
    pub(crate) fn apply_to_text(&self, text: &str) -> Option<String> {
        let root = SpannedNode::read(text)?;
        let list = match self.list {
            EditedList::Locks => root.value("locks"),
            EditedList::Listeners => root.value("listeners"),
            EditedList::Rules(index) => root.value("listeners")?.children.get(index)?.value("rules"),
            EditedList::Upstream(index) => root.value("listeners")?.children.get(index)?.value("upstream"),
        };
        let (from, to, new) = match (list, &self.kind) {
            (Some(map), EditKind::AddKey(key, value)) => insert_first_key(text, map, key, value)?,
            (Some(list), _) if text[list.start..].starts_with('[') => self.edit_flow_list(list)?,
            (Some(list), _) => self.edit_block_list(text, list)?,
            (None, EditKind::Append(locks)) if matches!(self.list, EditedList::Locks) => {
                insert_locks_section(text, &root, locks)?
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

    /// Applies the edit to the file's parsed values.
    pub(crate) fn apply_to_values(&self, file: &mut Value) {
        let list = match self.list {
            EditedList::Locks => &mut file["locks"],
            EditedList::Listeners => &mut file["listeners"],
            EditedList::Rules(index) => &mut file["listeners"][index]["rules"],
            EditedList::Upstream(index) => &mut file["listeners"][index]["upstream"],
        };
        let mut items = list.as_array().cloned().unwrap_or_default();
        match &self.kind {
            EditKind::Append(new) => items.extend(new.iter().map(Yaml::to_json_value)),
            EditKind::Prepend(new) => drop(items.splice(0..0, new.iter().map(Yaml::to_json_value))),
            EditKind::Remove(index) => drop(items.remove(*index)),
            EditKind::AddKey(key, value) => return list[key] = Yaml::from(&**value).to_json_value(),
        }
        *list = items.into();
    }

    /// Edits a list of the form `[a, b]`. Returns the byte range to replace, and the new text.
    fn edit_flow_list(&self, list: &SpannedNode) -> Option<(usize, usize, String)> {
        let inline = |items: &[Yaml]| {
            let texts: Vec<_> = items.iter().map(Yaml::to_flow_text).collect();
            texts.join(", ")
        };
        Some(match (&self.kind, list.children.last()) {
            (EditKind::Append(new), Some(last)) => (last.end, last.end, format!(", {}", inline(new))),
            (EditKind::Append(new) | EditKind::Prepend(new), _) => {
                (list.start + 1, list.start + 1, inline(new) + ", ")
            }
            (EditKind::Remove(index), _) => {
                let next = list.children.get(index + 1)?;
                (list.children[*index].start, next.start, String::new())
            }
            (EditKind::AddKey(..), _) => return None,
        })
    }

    /// Edits a list whose items begin with dashes. Returns the byte range to replace, and the new text.
    fn edit_block_list(&self, text: &str, list: &SpannedNode) -> Option<(usize, usize, String)> {
        let index = match self.kind {
            EditKind::Append(_) => list.children.len().checked_sub(1)?,
            EditKind::Prepend(_) => 0,
            EditKind::Remove(index) => index,
            EditKind::AddKey(..) => return None,
        };
        let (start, end, indent) = lines_of_item(text, list.children.get(index)?)?;
        let lines = |items: &[Yaml]| indented(&Yaml::List(items.to_vec()), indent);
        Some(match &self.kind {
            EditKind::Append(new) if text[..end].ends_with('\n') => (end, end, lines(new)),
            EditKind::Append(new) => (end, end, format!("\n{}", lines(new))),
            EditKind::Prepend(new) => {
                let start = before_comments(text, start);
                (start, start, lines(new))
            }
            EditKind::Remove(_) => {
                let comments = text[start..end].lines().filter(|line| is_comment(line));
                (start, end, comments.flat_map(|line| [line, "\n"]).collect())
            }
            EditKind::AddKey(..) => return None,
        })
    }
}

/// Inserts a key before the first key of the map. Returns the byte range to replace, and the new text.
fn insert_first_key(text: &str, map: &SpannedNode, key: &str, value: &str) -> Option<(usize, usize, String)> {
    let at = map.children.first()?.start;
    let after = match text[map.start..].starts_with('{') {
        true => ", ".to_owned(),
        false => format!("\n{}", " ".repeat(at - line_start(text, at))),
    };
    Some((
        at,
        at,
        format!("{key}: {}{after}", Yaml::from(value).to_flow_text()),
    ))
}

/// Inserts the key `locks` before the key `listeners`. Returns the byte range to replace, and the new text.
fn insert_locks_section(text: &str, root: &SpannedNode, locks: &[Yaml]) -> Option<(usize, usize, String)> {
    let key = root.entry("listeners")?[0].start;
    let locks = Yaml::List(locks.to_vec());
    if text[root.start..].starts_with('{') {
        return Some((key, key, format!("locks: {}, ", locks.to_flow_text())));
    }
    let line = line_start(text, key);
    let start = before_comments(text, line);
    Some((
        start,
        start,
        indented(&Yaml::Map(vec![("locks", locks)]), key - line),
    ))
}

/// The byte offsets at which the lines of a list item begin and end, and the indentation of its dash.
fn lines_of_item(text: &str, item: &SpannedNode) -> Option<(usize, usize, usize)> {
    let mut start = line_start(text, item.start);
    while !text[start..].trim_start_matches(' ').starts_with('-') {
        start = line_start(text, start.checked_sub(1)?);
    }
    let depth = |line: &str| line.len() - line.trim_start_matches(' ').len();
    let indent = depth(&text[start..]);
    let mut at = start;
    let mut end = start;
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

/// The offset of the comment lines right above the line at `start`. Those comments describe that line, so new text
/// goes above the comments.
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

impl SpannedNode {
    /// Parses the text, and returns the root of its first document that has any entries.
    fn read(text: &str) -> Option<SpannedNode> {
        let after_bom = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut lines = vec![text.len() - after_bom.len()];
        lines.extend(text.match_indices('\n').map(|(at, _)| at + 1));
        let offset_of = |marker: Marker| {
            let line = lines.get(marker.line().saturating_sub(1)).copied();
            let line = line.unwrap_or(text.len());
            let character = text[line..].char_indices().nth(marker.col());
            character.map_or(text.len(), |(at, _)| line + at)
        };
        let mut open: Vec<SpannedNode> = Vec::new();
        for event in Parser::new_from_str(after_bom) {
            let (event, span) = event.ok()?;
            let mut node = SpannedNode {
                start: offset_of(span.start),
                end: offset_of(span.end),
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

    /// The two nodes of a map's entry: this key, and its value.
    fn entry(&self, key: &str) -> Option<&[SpannedNode; 2]> {
        let (entries, _) = self.children.as_chunks();
        entries.iter().find(|[name, _]| name.text.as_deref() == Some(key))
    }

    fn value(&self, key: &str) -> Option<&SpannedNode> {
        Some(&self.entry(key)?[1])
    }
}

#[cfg(test)]
mod tests {
    use super::{ConfigEdit, EditKind, EditedList};

    #[test]
    fn a_new_key_fits_each_spelling_of_a_map() {
        let edit = ConfigEdit {
            list: EditedList::Upstream(0),
            kind: EditKind::AddKey("file", "/a".into()),
        };
        for (before, after) in [
            ("{ url: u } # ü\n", "{ file: \"/a\", url: u } # ü\n"),
            (
                "\n    # ü\n    url: u\n",
                "\n    # ü\n    file: \"/a\"\n    url: u\n",
            ),
            ("\r\n     url: u\r\n", "\r\n     file: \"/a\"\r\n     url: u\r\n"),
            ("{\n    url: u,\n  }", "{\n    file: \"/a\", url: u,\n  }"),
        ] {
            let whole = |upstream| format!("listeners:\n- name: lake\n  upstream: {upstream}");
            assert_eq!(edit.apply_to_text(&whole(before)), Some(whole(after)));
        }
    }
}

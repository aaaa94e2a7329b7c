//! Parses YAML text into a tree in which every node knows its line and column. This is the first step of reading a
//! configuration.
//!
//! All scalars stay text: `no`, `010` and `1e3` are not converted, and each key decides how to read its value. Tags
//! and second documents are refused. An alias shares the nodes of its anchor, but counts in full towards the size
//! limits, so that a small file can't expand to a huge configuration.

use std::collections::HashMap;
use std::sync::Arc;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, StrInput};

use super::diagnostics::ErrorDiagnostics;
use super::problem::FilePosition;
use super::syntax;

/// A YAML value with its position in the file.
#[derive(Clone, Debug)]
pub(super) struct YamlNode {
    pub(super) at: FilePosition,
    pub(super) value: YamlValue,
}

#[derive(Clone, Debug)]
pub(super) enum YamlValue {
    /// A key without a value, or `null`.
    Nothing,
    Text(Arc<str>),
    List(Arc<[YamlNode]>),
    Map(Arc<[YamlEntry]>),
    /// An invalid value, for which a problem was reported already.
    Bad,
}

impl YamlNode {
    /// Converts the tree to JSON. Each scalar becomes a string.
    pub(super) fn as_json(&self) -> serde_json::Value {
        match &self.value {
            YamlValue::Nothing | YamlValue::Bad => serde_json::Value::Null,
            YamlValue::Text(text) => (**text).into(),
            YamlValue::List(items) => items.iter().map(YamlNode::as_json).collect(),
            YamlValue::Map(entries) => entries
                .iter()
                .map(|entry| (&*entry.key, entry.node.as_json()))
                .collect(),
        }
    }
}

/// One key of a map, with its value.
#[derive(Clone, Debug)]
pub(super) struct YamlEntry {
    pub(super) key: Arc<str>,
    pub(super) at: FilePosition,
    pub(super) node: YamlNode,
}

/// An error after which parsing can't continue.
type FatalYamlError = (FilePosition, String);

/// Parses the default of a key. All its nodes get the position of the map that lacks the key.
pub(super) fn parse_default(text: &str, at: FilePosition) -> YamlNode {
    fn place(node: &mut YamlNode, at: FilePosition) {
        node.at = at;
        match &mut node.value {
            YamlValue::List(items) => Arc::make_mut(items).iter_mut().for_each(|item| place(item, at)),
            YamlValue::Map(entries) => Arc::make_mut(entries)
                .iter_mut()
                .for_each(|entry| place(&mut entry.node, at)),
            YamlValue::Nothing | YamlValue::Text(_) | YamlValue::Bad => {}
        }
    }
    // Each rule has several defaults, and most are one word, which needs no parser.
    if text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    {
        let value = scalar(text, ScalarStyle::Plain);
        return YamlNode { at, value };
    }
    let mut node = read(text, &mut ErrorDiagnostics::default()).expect("a default is YAML");
    place(&mut node, at);
    node
}

/// Parses a gate's configuration. `None` if the text is not YAML, or is too large.
pub(super) fn read(text: &str, found: &mut ErrorDiagnostics) -> Option<YamlNode> {
    read_needing(text, "listeners", found)
}

/// Parses any YAML file. If the file is empty, the error says that it needs `keys`.
pub(super) fn read_needing(text: &str, keys: &str, found: &mut ErrorDiagnostics) -> Option<YamlNode> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut reader = TreeReader {
        text,
        parser: Parser::new_from_str(text),
        end: end_of(text),
        anchors: HashMap::new(),
        size: TreeSize::default(),
        found,
    };
    let root = check_punctuation(text).and_then(|()| reader.document(keys));
    root.map_err(|(at, message)| found.add(at, message)).ok()
}

struct TreeReader<'t> {
    text: &'t str,
    parser: Parser<'t, StrInput<'t>>,
    /// The last position of the text. If the last line has no line feed, the parser counts one line too many.
    end: FilePosition,
    anchors: HashMap<usize, (YamlNode, TreeSize)>,
    /// The size of all nodes that were read so far.
    size: TreeSize,
    found: &'t mut ErrorDiagnostics,
}

/// The size of a tree, with aliases counted in full.
#[derive(Clone, Copy, Default)]
struct TreeSize {
    nodes: usize,
    bytes: usize,
}

impl<'t> TreeReader<'t> {
    /// Reads the file's only YAML document. Empty documents, such as a lone `---` makes, are ignored.
    fn document(&mut self, keys: &str) -> Result<YamlNode, FatalYamlError> {
        let mut root = None;
        let mut start = self.end;
        loop {
            match self.next()? {
                (Event::StreamStart | Event::DocumentEnd | Event::Nothing, _) => {}
                (Event::DocumentStart(_), span) => start = self.place(span.start),
                (Event::StreamEnd, span) => {
                    let message = format!("the file is empty; it needs at least {keys}");
                    return root.ok_or_else(|| (self.place(span.start), message));
                }
                (Event::Scalar(text, style, ..), _) if matches!(scalar(&text, style), YamlValue::Nothing) => {
                }
                _ if root.is_some() => {
                    let message = "a second document starts here; a configuration is one document";
                    return Err((start, message.into()));
                }
                (event, span) => root = Some(self.node(event, span, 0)?),
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'t>, Span), FatalYamlError> {
        match self.parser.next_event() {
            Some(Ok(event)) => Ok(event),
            Some(Err(error)) => {
                let at = self.place(*error.marker());
                Err((at, syntax::explain(self.text, at, error.info())))
            }
            None => Ok((Event::StreamEnd, Span::default())),
        }
    }

    fn node(&mut self, event: Event<'t>, span: Span, depth: usize) -> Result<YamlNode, FatalYamlError> {
        let at = self.place(span.start);
        let before = self.size;
        if depth > DEPTH_MAX {
            return Err((at, format!("more than {DEPTH_MAX} levels are nested here")));
        }
        let (value, anchor, tag) = match event {
            Event::Alias(id) => return self.alias(id, at, depth),
            Event::Scalar(text, style, anchor, tag) => (scalar(&text, style), anchor, tag),
            Event::SequenceStart(anchor, tag) => (self.list(depth)?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.map(depth)?, anchor, tag),
            other => {
                return Err((at, format!("fencegate does not understand this YAML ({other:?})")));
            }
        };
        let bytes = if let YamlValue::Text(text) = &value {
            text.len()
        } else {
            0
        };
        self.count(TreeSize { nodes: 1, bytes }, at)?;
        if let Some(tag) = tag {
            self.found
                .add(at, format!("the tag {tag} is not allowed; write the value alone"));
        }
        let node = YamlNode { at, value };
        if anchor != 0 {
            let nodes = self.size.nodes - before.nodes;
            let bytes = self.size.bytes - before.bytes;
            self.anchors
                .insert(anchor, (node.clone(), TreeSize { nodes, bytes }));
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<YamlValue, FatalYamlError> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(YamlValue::List(items.into())),
                (event, span) => items.push(self.node(event, span, depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<YamlValue, FatalYamlError> {
        let mut map = YamlMapBuilder::default();
        let mut merge = None;
        loop {
            let (event, span) = match self.next()? {
                (Event::MappingEnd, _) => break,
                other => other,
            };
            let is_merge = matches!(&event, Event::Scalar(text, ScalarStyle::Plain, ..) if text == "<<");
            let YamlNode { at, value } = self.node(event, span, depth + 1)?;
            let (event, span) = self.next()?;
            let node = self.node(event, span, depth + 1)?;
            match value {
                _ if is_merge && merge.is_some() => {
                    let message = "<< is here twice; write it once, with a list: <<: [*a, *b]";
                    self.found.add(at, message.into());
                }
                _ if is_merge => merge = Some((at, node)),
                YamlValue::Text(key) => {
                    let entry = YamlEntry { key, at, node };
                    if let Some(first) = map.add(&entry) {
                        let message =
                            format!("the key {:?} is here twice; the first is at {first}", entry.key);
                        self.found.add(at, message);
                    }
                }
                _ => self.found.add(at, "a key must be a plain word".into()),
            }
        }
        if let Some((at, node)) = merge {
            self.merge(&mut map, at, &node);
        }
        Ok(YamlValue::Map(map.all.into()))
    }

    /// Applies the merge key `<<` at `at`. The map's own keys win, and among the merged maps the earlier one wins. A
    /// merged key keeps its position, so that a problem points to the line that has to change.
    fn merge(&mut self, map: &mut YamlMapBuilder, at: FilePosition, merged: &YamlNode) {
        let sources = match &merged.value {
            YamlValue::List(nodes) => nodes,
            _ => std::slice::from_ref(merged),
        };
        for source in sources {
            let YamlValue::Map(entries) = &source.value else {
                let message =
                    "<< merges maps only; write <<: *name or <<: [*a, *b], with anchors that stand on maps";
                return self.found.add(at, message.into());
            };
            for entry in entries.iter() {
                map.add(entry);
            }
        }
    }

    fn alias(&mut self, id: usize, at: FilePosition, depth: usize) -> Result<YamlNode, FatalYamlError> {
        let anchor = self.anchors.get(&id).cloned();
        let (node, size) =
            anchor.ok_or_else(|| (at, "this alias is inside of its own anchor".to_string()))?;
        // Check the size first, because `height` visits all nodes.
        self.count(size, at)?;
        if depth + height(&node) > DEPTH_MAX {
            return Err((
                at,
                format!("with this alias, more than {DEPTH_MAX} levels are nested"),
            ));
        }
        Ok(node)
    }

    fn place(&self, marker: Marker) -> FilePosition {
        let at = FilePosition {
            line: marker.line().max(1),
            column: marker.col() + 1,
        };
        at.min(self.end)
    }

    fn count(&mut self, more: TreeSize, at: FilePosition) -> Result<(), FatalYamlError> {
        self.size.nodes += more.nodes;
        self.size.bytes += more.bytes;
        let limit = match self.size {
            TreeSize { nodes, .. } if nodes > NODES_MAX => format!("{NODES_MAX} values"),
            TreeSize { bytes, .. } if bytes > TEXT_MIB_MAX << 20 => format!("{TEXT_MIB_MAX} MiB of text"),
            TreeSize { .. } => return Ok(()),
        };
        let hint = "use fewer aliases, or smaller anchors";
        Err((
            at,
            format!("the configuration has more than {limit}, aliases counted in full; {hint}"),
        ))
    }
}

/// The entries of a map while it is read.
#[derive(Default)]
struct YamlMapBuilder {
    all: Vec<YamlEntry>,
    places: HashMap<Arc<str>, FilePosition>,
}

impl YamlMapBuilder {
    /// Adds the entry. If the map already has its key, this adds nothing and returns the position of the earlier entry.
    fn add(&mut self, entry: &YamlEntry) -> Option<FilePosition> {
        let first = self.places.get(&entry.key).copied();
        if first.is_none() {
            self.places.insert(Arc::clone(&entry.key), entry.at);
            self.all.push(entry.clone());
        }
        first
    }
}

const DEPTH_MAX: usize = 32;
const NODES_MAX: usize = 2_000_000;
/// The limit for all texts together. It is checked again after variables are replaced.
pub(super) const TEXT_MIB_MAX: usize = 32;

/// Limits the punctuation before parsing begins. The parser may buffer a whole `[…]` or `{…}` before it returns the
/// first value, so the limit on nodes would come too late.
fn check_punctuation(text: &str) -> Result<(), FatalYamlError> {
    const PUNCTUATION_MAX: usize = 1 << 20;
    let mut marks = text.match_indices([',', ':', '[', '{', '?', '&', '*', '!']);
    match marks.nth(PUNCTUATION_MAX) {
        None => Ok(()),
        Some((index, _)) => Err((
            end_of(&text[..index]),
            format!(
                "the configuration has more than {PUNCTUATION_MAX} commas, colons and other signs of YAML; make it smaller"
            ),
        )),
    }
}

fn scalar(text: &str, style: ScalarStyle) -> YamlValue {
    match text {
        "" | "~" | "null" | "Null" | "NULL" if style == ScalarStyle::Plain => YamlValue::Nothing,
        text => YamlValue::Text(text.into()),
    }
}

/// How many levels are below this node.
fn height(node: &YamlNode) -> usize {
    let below = match &node.value {
        YamlValue::List(items) => items.iter().map(height).max(),
        YamlValue::Map(entries) => entries.iter().map(|entry| height(&entry.node)).max(),
        YamlValue::Nothing | YamlValue::Text(_) | YamlValue::Bad => None,
    };
    below.map_or(0, |below| below + 1)
}

/// The position after the last character.
pub(super) fn end_of(text: &str) -> FilePosition {
    let text = text.replace("\r\n", "\n");
    let last = text.rsplit(['\r', '\n']).next().unwrap_or_default();
    FilePosition {
        line: text.matches(['\r', '\n']).count() + 1,
        column: last.chars().count() + 1,
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorDiagnostics, read};

    #[test]
    fn yaml_that_only_lax_parsers_read_is_refused() {
        for text in [
            "a: [x] # it\u{e2}\u{80}\u{99}s encoded twice",
            "a:\n  - 'x\n  y'",
            "a: [>x]",
        ] {
            assert!(read(text, &mut ErrorDiagnostics::default()).is_none(), "{text}");
        }
    }
}

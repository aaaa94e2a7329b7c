//! Converts the YAML of a kubeconfig into JSON values. Other programs write these files, so this reader accepts more
//! than that of fencegate's own configuration: tags, several documents, and loose indentation.

use granit_parser::{Event, Options, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// Parses each document of the text. Keys without a value are left out. Scalars stay strings, so that a name can be
/// `007`. Numbers and booleans exist only below the key `extension`, whose value is passed to a credential plugin.
pub(super) fn documents(text: &str) -> Option<Vec<Value>> {
    let mut reader = KubeconfigYamlReader {
        events: Vec::new(),
        anchors: Vec::new(),
        bytes_left: BYTES_MAX,
    };
    let mut roots = Vec::new();
    let mut options = Options::default();
    options.set_emit_comments(false);
    for (at, event) in Parser::new_from_str_with_options(text, options).enumerate() {
        let (event, _) = event.ok()?;
        match event {
            Event::DocumentStart { .. } => roots.push(at + 1),
            Event::Scalar { anchor_id, .. }
            | Event::SequenceStart { anchor_id, .. }
            | Event::MappingStart { anchor_id, .. }
                if anchor_id > 0 =>
            {
                reader.anchors.resize(anchor_id + 1, at);
            }
            _ => {}
        }
        reader.events.push(event);
    }
    roots.iter_mut().map(|at| reader.value(at, 0, false)).collect()
}

struct KubeconfigYamlReader<'t> {
    events: Vec<Event<'t>>,
    /// The first event of each anchor. The parser numbers the anchors in their order.
    anchors: Vec<usize>,
    /// What is left of [`BYTES_MAX`].
    bytes_left: usize,
}

impl KubeconfigYamlReader<'_> {
    /// Reads the value that begins with the event `at`, and moves `at` past it. With `is_typed`, plain scalars may
    /// become numbers and booleans.
    fn value(&mut self, at: &mut usize, depth: usize, is_typed: bool) -> Option<Value> {
        let event = self.events.get(*at).filter(|_| depth < DEPTH_MAX)?;
        *at += 1;
        self.bytes_left = self.bytes_left.checked_sub(size_of::<Value>())?;
        match event {
            Event::Alias { anchor_id, .. } => {
                self.value(&mut self.anchors.get(*anchor_id).copied()?, depth + 1, is_typed)
            }
            Event::Scalar {
                value: text, style, ..
            } => {
                self.bytes_left = self.bytes_left.checked_sub(text.len())?;
                Some(match (&**text, style) {
                    ("" | "~" | "null" | "Null" | "NULL", ScalarStyle::Plain { .. }) => Value::Null,
                    (text, ScalarStyle::Plain { .. }) if is_typed => {
                        serde_json::from_slice(text.as_bytes()).unwrap_or(text.into())
                    }
                    (text, _) => text.into(),
                })
            }
            Event::SequenceStart { .. } => {
                let mut items = Vec::new();
                while !matches!(self.events.get(*at)?, Event::SequenceEnd { .. }) {
                    items.push(self.value(at, depth + 1, is_typed)?);
                }
                *at += 1;
                Some(Value::Array(items))
            }
            Event::MappingStart { .. } => self.map(at, depth + 1, is_typed),
            _ => None,
        }
    }

    fn map(&mut self, at: &mut usize, depth: usize, is_typed: bool) -> Option<Value> {
        let mut map = Map::new();
        while !matches!(self.events.get(*at)?, Event::MappingEnd { .. }) {
            let key = self.value(at, depth, false)?.as_str()?.to_owned();
            let value = self.value(at, depth, is_typed || key == "extension")?;
            if map.insert(key, value).is_some() {
                return None;
            }
        }
        *at += 1;
        let merged = match map.remove("<<") {
            Some(Value::Array(several)) => several,
            one => one.into_iter().collect(),
        };
        for other in merged {
            for (key, value) in other.as_object()? {
                map.entry(key).or_insert_with(|| value.clone());
            }
        }
        map.retain(|_, value| is_typed || !value.is_null());
        Some(Value::Object(map))
    }
}

/// The limits for size and nesting. An alias counts towards both with its whole expanded value.
const BYTES_MAX: usize = 32 << 20;
const DEPTH_MAX: usize = 64;

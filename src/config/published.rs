//! Generates the output of `fencegate schema` from the declared keys: the JSON Schema for editors, an example file with
//! every key, and the reference page (`published/reference.rs`).
//!
//! The schema finds fewer mistakes than `fencegate check`, because it doesn't know which keys fit together. Any value
//! can be an environment variable, so each pattern also accepts `${…}`.

mod reference;

use std::fmt::Write;

use serde_json::{Map, Value as Json, json};

pub use self::reference::reference;
use super::listener::{ProtocolEntry, keys_of};
use super::root_keys;
use super::shape::{ANY_NAME, KeyDefinition, ScalarForm, ValueShape, nested_section};
use super::values::synonyms;

// ---- the schema

/// The JSON Schema (draft 2020-12), with a line feed at its end.
#[must_use]
pub fn json_schema<S>(protocols: &[&ProtocolEntry<S>]) -> String {
    let mut whole = section(&root_keys());
    let each: Vec<Json> = protocols
        .iter()
        .map(|one| section(&keys_of(one.word, one.about, one.keys)))
        .collect();
    whole["properties"]["listeners"]["items"] = json!({ "anyOf": each });
    whole["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    whole["title"] = "fencegate".into();
    // Top-level keys that begin with `x-` only hold YAML anchors, so they may contain anything.
    whole["patternProperties"] = json!({ "^x-": {} });
    serde_json::to_string_pretty(&whole).expect("strings and numbers are always JSON") + "\n"
}

fn section(keys: &[KeyDefinition]) -> Json {
    if let [key @ KeyDefinition { name: ANY_NAME, .. }] = keys {
        return json!({ "type": "object", "additionalProperties": key_schema(key), "minProperties": 1 });
    }
    let properties: Map<String, Json> = keys
        .iter()
        .map(|key| (key.name.into(), key_schema(key)))
        .collect();
    let required = keys.iter().filter(|key| key.required);
    json!({
        "type": "object",
        "properties": properties,
        "required": required.map(|key| key.name).collect::<Vec<_>>(),
        "additionalProperties": false,
    })
}

fn key_schema(key: &KeyDefinition) -> Json {
    let mut value = shape(&key.shape);
    value["description"] = key.text.clone().into();
    if let (Some(default), None) = (key.default, nested_section(&key.shape)) {
        value["default"] = match key.shape {
            ValueShape::Scalar(_, _, form) => form.show(default),
            _ => default.into(),
        };
    }
    value
}

fn list(entry: &ValueShape, may_be_empty: bool) -> Json {
    json!({ "type": "array", "items": shape(entry), "minItems": u8::from(!may_be_empty) })
}

fn shape(of: &ValueShape) -> Json {
    match of {
        ValueShape::Scalar(_, _, form) => scalar(*form),
        ValueShape::Words(words) => json!({ "anyOf": [{ "enum": words }, case_insensitive_schema(words)] }),
        ValueShape::List { entry, may_be_empty } => list(entry, *may_be_empty),
        ValueShape::OneOrMore(inner) => {
            json!({ "anyOf": [shape(inner), list(inner, false)] })
        }
        ValueShape::Pairs => {
            let value = json!({ "type": ["string", "number", "boolean"] });
            json!({ "type": "object", "additionalProperties": value, "minProperties": 1 })
        }
        ValueShape::Section(_, keys) => section(&keys()),
        ValueShape::Either(value, map) => json!({ "anyOf": [shape(value), shape(map)] }),
        ValueShape::Listeners => json!({ "type": "array", "minItems": 1 }),
    }
}

fn scalar(form: ScalarForm) -> Json {
    match form {
        ScalarForm::Text | ScalarForm::Secret => json!({ "type": "string", "minLength": 1 }),
        ScalarForm::Like(pattern) => text(pattern),
        ScalarForm::Number(minimum, maximum, pattern) => {
            let mut number = json!({ "type": "integer", "minimum": minimum });
            if maximum < u64::MAX {
                number["maximum"] = maximum.into();
            }
            json!({ "anyOf": [number, text(pattern)] })
        }
        ScalarForm::OneOf(words) => {
            let typed = words.iter().map(|word| form.show(word));
            let all: Vec<Json> = typed.chain(words.iter().map(|word| (*word).into())).collect();
            json!({ "anyOf": [{ "enum": all }, case_insensitive_schema(words)] })
        }
    }
}

fn text(pattern: &str) -> Json {
    let pattern = format!("^({pattern}|.*\\$\\{{.*\\}}.*)$");
    json!({ "type": "string", "pattern": pattern })
}

/// A schema for these words and their synonyms in any letter case. Schema patterns have no flag to ignore case.
fn case_insensitive_schema(words: &[&str]) -> Json {
    let letter = |c: char| match c.is_ascii_lowercase() {
        true => format!("[{c}{}]", c.to_ascii_uppercase()),
        false => c.to_string(),
    };
    let words = words.iter().flat_map(|word| synonyms(word));
    let words: Vec<String> = words.map(|word| word.chars().map(letter).collect()).collect();
    text(&words.join("|"))
}

// ---- the example

/// A configuration with every key that a listener of the first protocol can have. Keys behind a `#` show
/// their default, or an example.
#[must_use]
pub fn example<S>(protocols: &[&ProtocolEntry<S>]) -> String {
    let mut out = String::from(
        "# yaml-language-server: $schema=./fencegate.schema.json\n\
         # This file has every key. `fencegate schema --as example` prints it. A key behind a # shows its default, or an example.\n\
         # `fencegate check -c FILE` lists all mistakes. `fencegate explain -c FILE PUT /orders/1` says what happens to such a request.\n",
    );
    let keys = root_keys();
    for key in keys
        .iter()
        .filter(|key| !matches!(key.shape, ValueShape::Listeners))
    {
        write_key(&mut out, key, 0);
    }
    out.push_str("\nlisteners:\n");
    if let Some(first) = protocols.first() {
        let mut listener = String::new();
        for key in &keys_of(first.word, first.about, first.keys) {
            write_key(&mut listener, key, 4);
        }
        // The first line that is not a comment gets the dash of the list entry.
        let begin = listener.find("\n    name:").map_or(0, |at| at + 1);
        listener.replace_range(begin..begin + 4, "  - ");
        out.push_str(listener.trim_start_matches('\n'));
    }
    out
}

fn write_key(out: &mut String, key: &KeyDefinition, indent: usize) {
    let space = " ".repeat(indent);
    out.push('\n');
    for line in wrapped(&key.text, 118 - indent) {
        let _ = writeln!(out, "{space}# {line}");
    }
    let is_uncommented = key.required || key.name == "rules";
    let hash = if is_uncommented { "" } else { "#" };
    match &key.shape {
        ValueShape::Section(_, keys) if key.required || indent == 0 => {
            let _ = writeln!(out, "{space}{hash}{}:", key.name);
            keys().iter().for_each(|key| write_key(out, key, indent + 2));
        }
        _ => {
            let _ = writeln!(out, "{space}{hash}{}: {}", key.name, default_or_example(key));
        }
    }
}

/// A key's default or example value, as one line of YAML.
fn default_or_example(key: &KeyDefinition) -> String {
    match (key.default, key.example, &key.shape) {
        (None | Some("{}"), None, ValueShape::Section(_, keys)) => {
            let keys: Vec<String> = keys()
                .iter()
                .filter(|key| nested_section(&key.shape).is_none())
                .map(|key| format!("{}: {}", key.name, default_or_example(key)))
                .collect();
            format!("{{ {} }}", keys.join(", "))
        }
        (Some(text), _, shape) | (None, Some(text), shape) => quoted(text, shape),
        (None, None, _) => String::new(),
    }
}

/// Quotes a text that YAML would read as something else.
fn quoted(text: &str, shape: &ValueShape) -> String {
    let is_plain =
        !text.contains([':', '{', '#', '*', '"', '\\']) || !matches!(shape, ValueShape::Scalar(..));
    match is_plain {
        true => text.to_owned(),
        false => format!("{text:?}"),
    }
}

/// Breaks a text at its spaces into lines of at most `width` characters. A longer word gets a line of its
/// own.
#[must_use]
pub(crate) fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let last = lines.last_mut().expect("there is always a line");
        match last.chars().count() {
            0 => last.push_str(word),
            used if used + 1 + word.chars().count() > width => lines.push(word.to_owned()),
            _ => last.extend([" ", word]),
        }
    }
    lines
}

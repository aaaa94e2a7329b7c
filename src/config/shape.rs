//! Describes what can stand behind a key. The schema, the reference and the admin address need it.

use std::collections::HashMap;

use super::tree::{Node, Value};

/// How a single value is written, as far as an editor can check it.
#[derive(Clone, Copy, Debug)]
pub enum Form {
    /// Any text that is not empty.
    Text,
    /// A text that matches this regular expression.
    Like(&'static str),
    /// A whole number from the first bound to the second, or a text that matches the regular expression.
    Number(u64, u64, &'static str),
    /// One of these words. YAML reads them as numbers or booleans.
    OneOf(&'static [&'static str]),
    /// A text that is never shown.
    Secret,
}

/// What a user can write behind a key.
#[derive(Clone, Debug)]
pub enum Shape {
    /// A single value: its name in the singular and the plural, and how it is written.
    Scalar(&'static str, &'static str, Form),
    /// One of these words.
    Words(Vec<&'static str>),
    /// A list.
    List(Box<Shape>),
    /// One value, or a list.
    OneOrMore(Box<Shape>),
    /// A map whose keys are the user's own.
    Pairs,
    /// A map with these keys: what it is called, and the keys.
    Section(&'static str, fn() -> Vec<Key>),
    /// One value, or a map.
    Either(Box<Shape>, Box<Shape>),
    /// The list of listeners. The keys of each depend on its protocol.
    Listeners,
}

/// The only key of a [`Shape::Section`] that stands for a map of sections under the user's own names.
pub(crate) const ANY_NAME: &str = "NAME";

/// All that is known of a key, except how it is read.
#[derive(Clone, Debug)]
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// What it means, in whole sentences.
    pub text: String,
    /// What can stand there.
    pub shape: Shape,
    /// The default, as a user would write it.
    pub default: Option<&'static str>,
    /// Whether it must be there.
    pub required: bool,
    /// An example, if it has no default.
    pub example: Option<&'static str>,
}

impl Shape {
    /// The value as JSON. `None` for a map: its keys are noted one by one. `respelled` has clean spellings by
    /// the addresses of their nodes.
    pub(super) fn show(&self, node: &Node, respelled: &HashMap<usize, String>) -> Option<serde_json::Value> {
        let all =
            |below: &Shape, nodes: &[Node]| nodes.iter().map(|node| below.show(node, respelled)).collect();
        let clean = respelled
            .get(&std::ptr::from_ref(node).addr())
            .map(String::as_str);
        match (self, &node.value) {
            (Shape::Scalar(_, _, Form::Secret), _) => Some("(redacted)".into()),
            (Shape::Scalar(_, _, form), Value::Text(text)) => Some(form.show(clean.unwrap_or(text))),
            (Shape::Words(_), Value::Text(text)) => Some(clean.unwrap_or(text).into()),
            (Shape::List(below) | Shape::OneOrMore(below), Value::List(nodes)) => all(below, nodes),
            (Shape::OneOrMore(below), _) => below.show(node, respelled),
            (Shape::Either(value, _), Value::Text(_)) => value.show(node, respelled),
            (Shape::Pairs, Value::Map(entries)) => {
                let text = |node: &Node| match &node.value {
                    Value::Text(text) => (**text).into(),
                    _ => serde_json::Value::Null,
                };
                let pairs = entries
                    .iter()
                    .map(|entry| (entry.key.to_string(), text(&entry.node)));
                Some(serde_json::Value::Object(pairs.collect()))
            }
            _ => None,
        }
    }
}

impl Form {
    /// The value as YAML reads it: a number, a boolean or a text.
    pub(super) fn show(self, text: &str) -> serde_json::Value {
        let typed = match self {
            Form::Number(..) | Form::OneOf(_) => serde_json::from_str(text).ok(),
            Form::Text | Form::Like(_) | Form::Secret => None,
        };
        typed.unwrap_or_else(|| text.into())
    }
}

/// The map behind a key: what it is called, and its keys. `None` if there is no map.
pub(super) fn below(shape: &Shape) -> Option<(&'static str, Vec<Key>)> {
    match shape {
        Shape::Section(what, keys) => Some((what, keys())),
        Shape::List(inner) | Shape::OneOrMore(inner) | Shape::Either(_, inner) => below(inner),
        _ => None,
    }
}

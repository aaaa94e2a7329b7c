//! Describes configuration keys and the values that they accept, as data. The JSON Schema, the reference page and the
//! admin address's view of the configuration are made from these descriptions.

use std::collections::HashMap;

use super::tree::{YamlNode, YamlValue};

/// The syntax of a single value, as far as an editor can check it.
#[derive(Clone, Copy, Debug)]
pub enum ScalarForm {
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

/// The structure of the YAML that a key accepts.
#[derive(Clone, Debug)]
pub enum ValueShape {
    /// A single value: its name in the singular and the plural, and how it is written.
    Scalar(&'static str, &'static str, ScalarForm),
    /// One of these words.
    Words(Vec<&'static str>),
    /// A list.
    List {
        /// The shape of each entry.
        entry: Box<ValueShape>,
        /// Whether `[]` is allowed.
        may_be_empty: bool,
    },
    /// One value, or a list.
    OneOrMore(Box<ValueShape>),
    /// A map whose keys are the user's own.
    Pairs,
    /// A map with fixed keys: its name in problems, and a function that returns the keys.
    Section(&'static str, fn() -> Vec<KeyDefinition>),
    /// One value, or a map.
    Either(Box<ValueShape>, Box<ValueShape>),
    /// The list of listeners. The keys of each depend on its protocol.
    Listeners,
}

/// A placeholder key. If it is the only key of a [`ValueShape::Section`], the user chooses the keys of that map, and
/// each value is a section.
pub(crate) const ANY_NAME: &str = "NAME";

/// The description of one key: everything except the code that reads it.
#[derive(Clone, Debug)]
pub struct KeyDefinition {
    /// Its name.
    pub name: &'static str,
    /// The help text, in whole sentences.
    pub text: String,
    /// The values that the key accepts.
    pub shape: ValueShape,
    /// The default, as a user would write it.
    pub default: Option<&'static str>,
    /// Whether the user must write the key.
    pub required: bool,
    /// An example, if it has no default.
    pub example: Option<&'static str>,
}

impl ValueShape {
    /// The value as JSON, for display. `None` for a section, whose keys are recorded one by one. `respelled` has the
    /// canonical text of some values, keyed by the memory address of the value's node.
    pub(super) fn show(
        &self,
        node: &YamlNode,
        respelled: &HashMap<usize, String>,
    ) -> Option<serde_json::Value> {
        let all = |below: &ValueShape, nodes: &[YamlNode]| {
            nodes.iter().map(|node| below.show(node, respelled)).collect()
        };
        let clean = respelled
            .get(&std::ptr::from_ref(node).addr())
            .map(String::as_str);
        match (self, &node.value) {
            (ValueShape::Scalar(_, _, ScalarForm::Secret), _) => Some("(redacted)".into()),
            (ValueShape::Scalar(_, _, form), YamlValue::Text(text)) => Some(form.show(clean.unwrap_or(text))),
            (ValueShape::Words(_), YamlValue::Text(text)) => Some(clean.unwrap_or(text).into()),
            (
                ValueShape::List { entry: below, .. } | ValueShape::OneOrMore(below),
                YamlValue::List(nodes),
            ) => all(below, nodes),
            (ValueShape::OneOrMore(below), _) => below.show(node, respelled),
            (ValueShape::Either(value, _), YamlValue::Text(_)) => value.show(node, respelled),
            (ValueShape::Pairs, YamlValue::Map(entries)) => {
                let text = |node: &YamlNode| match &node.value {
                    YamlValue::Text(text) => (**text).into(),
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

impl ScalarForm {
    /// The value as YAML reads it: a number, a boolean or a text.
    pub(super) fn show(self, text: &str) -> serde_json::Value {
        let typed = match self {
            ScalarForm::Number(..) | ScalarForm::OneOf(_) => serde_json::from_str(text).ok(),
            ScalarForm::Text | ScalarForm::Like(_) | ScalarForm::Secret => None,
        };
        typed.unwrap_or_else(|| text.into())
    }
}

/// The name and the keys of the section that this shape contains. `None` if it contains no section.
pub(super) fn nested_section(shape: &ValueShape) -> Option<(&'static str, Vec<KeyDefinition>)> {
    match shape {
        ValueShape::Section(what, keys) => Some((what, keys())),
        ValueShape::List { entry: inner, .. }
        | ValueShape::OneOrMore(inner)
        | ValueShape::Either(_, inner) => nested_section(inner),
        _ => None,
    }
}

//! Parses *selectors*, with which a rule in the configuration picks values out of a request's body. A selector is a
//! small subset of JSONPath (`$.order.id`) or of XPath (`//Order/@id`), or the name of a form's field. It becomes a
//! list of steps, which `evaluate.rs` runs.

use std::hash::{Hash, Hasher};

use super::field_name::FormFieldName;
use super::xml;

/// Says which values of a body are meant. Two selectors are equal if they have the same steps.
#[derive(Clone, Debug)]
pub struct BodySelector {
    format: BodyFormat,
    text: String,
    steps: Vec<SelectorStep>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum BodyFormat {
    Json,
    Xml,
    Form,
}

/// What is wrong with a selector, and how to write it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSelectorError(&'static str);

/// Leads from a node of the tree to other nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum SelectorStep {
    /// `$`
    Documents,
    /// `.name` or `['name']`
    Key(String),
    /// `[n]` in JSON
    Index(usize),
    /// `[*]`
    Each,
    /// The first slash of `//`: a node itself, and all elements below it.
    Descend,
    /// `/name` or `/*`. The index is the `[n]` after it, but it counts from 0.
    Element {
        name: Option<String>,
        index: Option<usize>,
    },
    /// `/@name`
    Attribute(String),
    Field(FormFieldName),
}

impl BodySelector {
    pub fn parse(format: BodyFormat, text: &str) -> Result<BodySelector, InvalidSelectorError> {
        let steps = match format {
            BodyFormat::Json => json_steps(text),
            BodyFormat::Xml => xml_steps(text),
            BodyFormat::Form => FormFieldName::parse(text).map(|name| vec![SelectorStep::Field(name)]),
        };
        Ok(BodySelector {
            format,
            text: text.to_owned(),
            steps: steps.map_err(InvalidSelectorError)?,
        })
    }

    pub(crate) fn format(&self) -> BodyFormat {
        self.format
    }

    /// The selector as it was written.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether both selectors are for JSON, and have the same steps up to their last `[*]`. Their values then pair by
    /// position, as with `$.orders[*].shop` and `$.orders[*].id`. Without any `[*]`, the values pair by document (line
    /// of JSON Lines), but a key that no document has gives no values at all.
    pub(crate) fn pairs_by_position(&self, other: &BodySelector) -> bool {
        self.format == BodyFormat::Json
            && other.format == BodyFormat::Json
            && self.steps_through_last_wildcard() == other.steps_through_last_wildcard()
    }

    pub(super) fn steps(&self) -> &[SelectorStep] {
        &self.steps
    }

    /// The steps up to and including the last `[*]`.
    fn steps_through_last_wildcard(&self) -> &[SelectorStep] {
        let last = self.steps.iter().rposition(|step| *step == SelectorStep::Each);
        &self.steps[..last.map_or(0, |last| last + 1)]
    }
}

/// No two formats share a step, so the steps also tell the format.
impl PartialEq for BodySelector {
    fn eq(&self, other: &BodySelector) -> bool {
        self.steps == other.steps
    }
}

impl Eq for BodySelector {}

impl Hash for BodySelector {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.steps.hash(hasher);
    }
}

impl BodyFormat {
    /// The format's key in a configuration.
    pub(crate) fn word(self) -> &'static str {
        match self {
            BodyFormat::Json => "json",
            BodyFormat::Xml => "xml",
            BodyFormat::Form => "form",
        }
    }
}

impl SelectorStep {
    /// The name in a step of JSON or XML.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            SelectorStep::Key(name) | SelectorStep::Attribute(name) => Some(name),
            SelectorStep::Element { name, .. } => name.as_deref(),
            SelectorStep::Documents
            | SelectorStep::Index(_)
            | SelectorStep::Each
            | SelectorStep::Descend
            | SelectorStep::Field(_) => None,
        }
    }
}

/// A step and the text after it, or the text of an [`InvalidSelectorError`].
type ParsedStep<'t> = Result<(SelectorStep, &'t str), &'static str>;

fn json_steps(text: &str) -> Result<Vec<SelectorStep>, &'static str> {
    let mut rest = text
        .strip_prefix('$')
        .ok_or("a JSON selector begins with $, as in $.order.id")?;
    let mut steps = vec![SelectorStep::Documents];
    while !rest.is_empty() {
        let (step, after) = match rest.split_at_checked(1) {
            Some((".", after)) => dotted_key(after)?,
            Some(("[", after)) if after.starts_with(['\'', '"']) => quoted_key(after)?,
            Some(("[", after)) => list_step(after)?,
            _ => return Err("a step is .name, ['name'], [0] or [*], as in $.orders[*].id"),
        };
        steps.push(step);
        rest = after;
    }
    Ok(steps)
}

fn dotted_key(text: &str) -> ParsedStep<'_> {
    let (name, rest) = text.split_at(text.find(['.', '[']).unwrap_or(text.len()));
    let is_plain = |character: char| character.is_alphanumeric() || "_-$@".contains(character);
    match name {
        "" if rest.starts_with('.') => {
            Err("the gate doesn't search with ..; write the whole path, as in $.order.id")
        }
        "" => Err("a name must follow each dot, as in $.orders[*].id"),
        "*" => Err("the gate has no .*; write the key, or [*] for each element of a list"),
        _ if number(name).is_some() => Err("write [0] for an element of a list, or ['0'] for a key"),
        _ if name.ends_with(')') => {
            Err("the gate has no functions; select the value itself, as in $.order.id")
        }
        _ if !name.chars().all(is_plain) => {
            Err("a name with other signs than _ and - needs quotes, as in $['order id']")
        }
        _ => Ok((SelectorStep::Key(name.to_owned()), rest)),
    }
}

/// `text` begins with the quote.
fn quoted_key(text: &str) -> ParsedStep<'_> {
    let mut characters = text.chars();
    let quote = characters.next();
    let mut name = String::new();
    loop {
        match characters.next() {
            None => return Err("a name lacks its closing quote; write $['name']"),
            Some('\\') => {
                let escaped = characters.next().filter(|escaped| "\\'\"".contains(*escaped));
                name.push(escaped.ok_or("only a quote or a backslash may follow a backslash")?);
            }
            character if character == quote => break,
            Some(character) => name.push(character),
        }
    }
    let rest = characters.as_str().strip_prefix(']');
    Ok((
        SelectorStep::Key(name),
        rest.ok_or("brackets hold one name, as in $['name']")?,
    ))
}

fn list_step(text: &str) -> ParsedStep<'_> {
    let (inside, rest) = text
        .split_once(']')
        .ok_or("a [ lacks its ], as in $.orders[*].id")?;
    match number(inside) {
        Some(index) => Ok((SelectorStep::Index(index), rest)),
        None if inside == "*" => Ok((SelectorStep::Each, rest)),
        None if inside.starts_with(['?', '(']) => {
            Err("the gate has no filters; write [*] for each element, or [0] for one")
        }
        None if inside.contains([':', ',']) => {
            Err("the gate has no slices or unions; write [*] for each element, or [0] for one")
        }
        None => Err("brackets hold *, a number from 0, or a name in quotes, as in $['orders'][*]"),
    }
}

fn xml_steps(text: &str) -> Result<Vec<SelectorStep>, &'static str> {
    if !text.starts_with('/') {
        return Err("an XML selector begins with / or //, as in /Order/Id or //OrderId");
    }
    let mut steps = Vec::new();
    for piece in text.split('/').skip(1) {
        let step = match (piece, steps.last()) {
            (_, Some(SelectorStep::Attribute(_))) => {
                return Err("an attribute must be the last step, as in //Order/@id");
            }
            ("", Some(SelectorStep::Descend)) => return Err(NAME_AFTER_SLASH),
            ("", _) => SelectorStep::Descend,
            (_, None) if piece.starts_with('@') => {
                return Err("an attribute needs its element, as in /Order/@id");
            }
            _ => xml_step(piece)?,
        };
        steps.push(step);
    }
    if steps.last() == Some(&SelectorStep::Descend) {
        return Err(NAME_AFTER_SLASH);
    }
    Ok(steps)
}

fn xml_step(text: &str) -> Result<SelectorStep, &'static str> {
    if let Some(name) = text.strip_prefix('@') {
        return xml_name(name).map(SelectorStep::Attribute);
    }
    let (name, index) = match text.split_once('[') {
        Some((name, inside)) => (name, Some(xml_index(inside)?)),
        None => (text, None),
    };
    let name = (name != "*").then(|| xml_name(name)).transpose()?;
    Ok(SelectorStep::Element { name, index })
}

/// `text` follows the `[`.
fn xml_index(text: &str) -> Result<usize, &'static str> {
    let position = text.strip_suffix(']').and_then(number);
    let position = position.ok_or("the gate has no filters; brackets hold one position, as in //param[1]")?;
    position
        .checked_sub(1)
        .ok_or("positions in XML count from 1, as in //param[1]")
}

fn xml_name(name: &str) -> Result<String, &'static str> {
    match name {
        "xmlns" => Err("xmlns declares a namespace, and can't be selected"),
        _ if xml::is_name(name.as_bytes()) => Ok(name.to_owned()),
        "text()" => Err("leave out /text(): the value of an element is its text"),
        _ if name.contains("::") || name.starts_with('.') => {
            Err("the gate has no axes; use only / and //, as in //Order/Id")
        }
        _ if name.contains([':', '{']) => {
            Err("leave out the namespace and its prefix: write //Body for //soap:Body")
        }
        _ => Err("a step is a name, * or @name, without functions or unions, as in //Order[1]/@id"),
    }
}

fn number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

const NAME_AFTER_SLASH: &str = "a name must follow / and //, as in /Order/Id or //OrderId";

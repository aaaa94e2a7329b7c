//! The entries of an HTTP rule's `captures`. Each reads ids from the body, the query or a header field of a request.
//! The ids fill a placeholder in the resource's name, as `{id}` in `orders/{id}`.

use std::borrow::Cow;

use super::content::RequestContent;
use super::field_value::{check_value, header_value};
use super::request::RequestView;
use super::select::{InvalidValueError, shown, source_name};
use crate::base::field::same_variable;
use crate::decide::rules::IdType;
use crate::wire::body::{BodyFormat, BodySelector, BodyValue};

/// One entry of `captures`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedCapture {
    pub(crate) name: Box<str>,
    /// Where the ids are read. There is at least one source, and the values of all sources count.
    pub(crate) sources: Box<[IdSource]>,
    pub(crate) id_type: Option<IdType>,
}

/// A place in a request that can have ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum IdSource {
    Body(BodySelector),
    /// A query field. Its selector has the syntax of a form's field.
    Query(BodySelector),
    Header(Box<str>),
}

impl NamedCapture {
    /// All ids in the request, each in its canonical spelling, in the order of the sources.
    pub(super) fn ids<'a>(&self, view: &RequestView<'a>) -> Result<Vec<Cow<'a, str>>, InvalidValueError> {
        let mut ids = Vec::new();
        for source in &self.sources {
            for value in source.values(view, &self.name)? {
                let invalid = |problem| {
                    InvalidValueError(format!(
                        "{{{}}} from {} {problem}",
                        self.name,
                        source.description()
                    ))
                };
                ids.push(self.canonical_id(value).map_err(invalid)?);
            }
        }
        Ok(ids)
    }

    /// The ids of one source, without the values that [`NamedCapture::ids`] refuses.
    pub(super) fn valid_ids<'a>(&self, source: &IdSource, view: &RequestView<'a>) -> Vec<Cow<'a, str>> {
        let values = source.values(view, &self.name).unwrap_or_default();
        values
            .into_iter()
            .filter_map(|value| self.canonical_id(value).ok())
            .collect()
    }

    /// The canonical spelling of the id in this value. The error says what is wrong with the value.
    fn canonical_id<'a>(&self, value: BodyValue<'a>) -> Result<Cow<'a, str>, String> {
        let is_number = matches!(value, BodyValue::Number(_));
        let text = match value {
            BodyValue::Text(text) | BodyValue::Number(text) => text,
            BodyValue::Bool(value) => return Err(format!("is {value}, which is no id")),
            BodyValue::Null => return Err("is null, which is no id".into()),
            BodyValue::Nested => {
                return Err("has values inside it; the rule must select a single value".into());
            }
            BodyValue::Absent => return Err("is missing in one of the elements".into()),
        };
        if text.len() > ID_BYTES_MAX {
            return Err(format!("has more than {ID_BYTES_MAX} bytes"));
        }
        let Some(id_type) = self.id_type else {
            return match check_value(&text) {
                Ok(()) => Ok(text),
                Err(_) => Err(format!("is {}, {AMBIGUOUS_ID}", shown(&text))),
            };
        };
        let name = match is_number {
            true => id_type.name_of_number(&text),
            false => id_type.name_of_text(&text),
        };
        match name {
            Some(name) if name == text => Ok(text),
            Some(name) => Ok(name.into_owned().into()),
            None => Err(format!(
                "is {}, and must be {}",
                shown(&text),
                id_type.description()
            )),
        }
    }

    /// The error for a write that has no value for this capture.
    pub(super) fn missing_value_error(&self, view: &RequestView<'_>) -> InvalidValueError {
        let sources: Vec<_> = self.sources.iter().map(IdSource::description).collect();
        let name = &self.name;
        let sources = sources.join(" or ");
        let hint = match view.content {
            RequestContent::InQuery if self.formats().next().is_some() => {
                format!("; without a body, name it in the URL, as ?{name}=7")
            }
            _ => String::new(),
        };
        InvalidValueError(format!(
            "the rule takes {{{name}}} from {sources}, and the request has no value there{hint}"
        ))
    }

    /// Whether both captures take their values from the same elements of one list, so that the values pair by position.
    pub(super) fn pairs_with(&self, other: &NamedCapture) -> bool {
        match (&*self.sources, &*other.sources) {
            ([IdSource::Body(mine)], [IdSource::Body(theirs)]) => mine.pairs_by_position(theirs),
            _ => false,
        }
    }

    /// The formats in which the capture reads a body.
    pub(crate) fn formats(&self) -> impl Iterator<Item = BodyFormat> {
        self.sources.iter().filter_map(|source| match source {
            IdSource::Body(selector) => Some(selector.format()),
            IdSource::Query(_) | IdSource::Header(_) => None,
        })
    }

    /// The header fields that the capture reads.
    pub(super) fn headers(&self) -> impl Iterator<Item = &str> {
        self.sources.iter().filter_map(|source| match source {
            IdSource::Header(name) => Some(&**name),
            IdSource::Body(_) | IdSource::Query(_) => None,
        })
    }
}

impl IdSource {
    fn values<'a>(
        &self,
        view: &RequestView<'a>,
        capture: &str,
    ) -> Result<Vec<BodyValue<'a>>, InvalidValueError> {
        match self {
            IdSource::Body(selector) => view.select(selector, capture),
            IdSource::Query(selector) => {
                let mut values = view.select_in_query(selector, true)?;
                // Stores differ on whether a + is a space.
                if view.query.is_some_and(|query| query.contains('+')) {
                    values.extend(view.select_in_query(selector, false)?);
                }
                Ok(values)
            }
            IdSource::Header(name) => {
                let fields = view.request.fields;
                if !fields.iter().any(|field| same_variable(field.name, name)) {
                    return Ok(Vec::new());
                }
                match header_value(fields, name) {
                    Ok(text) => Ok(vec![BodyValue::Text(text.into())]),
                    Err((_, detail)) => Err(InvalidValueError(format!("{name}: {detail}"))),
                }
            }
        }
    }

    pub(super) fn description(&self) -> String {
        match self {
            IdSource::Body(selector) => source_name(selector),
            IdSource::Query(selector) => format!("query {}", selector.as_str()),
            IdSource::Header(name) => format!("header {name}"),
        }
    }
}

/// The longest id. It equals the longest name of a lock.
const ID_BYTES_MAX: usize = 1024;
const AMBIGUOUS_ID: &str = "which stores could read in two ways: an id can't be empty, or have a control character, a backslash, \
    or an empty, . or .. part between slashes";

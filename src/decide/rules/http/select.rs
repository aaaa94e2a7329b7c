//! Runs a selector on a request's body and query, and words what is wrong with them.

use super::content::Content;
use super::query;
use super::request::Asked;
use crate::wire::body::{Body, Format, Selector, Value};

/// Why a rule can't take a value from a request, in words for the client.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct InvalidValue(pub(super) String);

impl InvalidValue {
    fn in_source(selector: &Selector, cause: impl std::fmt::Display) -> InvalidValue {
        InvalidValue(format!("{} can't be read: {cause}", source_name(selector)))
    }
}

/// Fails unless one of these formats reads the body.
pub(super) fn check_readable(body: &Body<'_>, formats: &[Format]) -> Result<(), InvalidValue> {
    let mut causes = Vec::new();
    for format in formats {
        match body.read_as(*format) {
            Ok(()) => return Ok(()),
            Err(cause) => causes.push(format!("as {}: {cause}", format.word())),
        }
    }
    let causes = causes.join("; and ");
    let hint = match formats {
        [Format::Form] => "; if the rule's fields are only in the URL, write query in place of form",
        _ => "",
    };
    Err(InvalidValue(format!(
        "the rule can't read the body {causes}{hint}"
    )))
}

impl<'a> Asked<'a> {
    /// The values that a selector finds. A form includes the query. `stand_in` is the query field that has the values
    /// in a claim.
    pub(super) fn select(&self, selector: &Selector, stand_in: &str) -> Result<Vec<Value<'a>>, InvalidValue> {
        let is_form = selector.format() == Format::Form;
        let mut values = match self.content {
            Content::Whole(body) => body
                .select(selector)
                .map_err(|cause| InvalidValue::in_source(selector, cause))?,
            Content::InQuery => query::all_own(self.query.unwrap_or_default(), stand_in)
                .map(Value::Text)
                .collect(),
            Content::Keys(_) | Content::Unread | Content::OverLimit => Vec::new(),
        };
        if is_form {
            values.extend(self.select_in_query(selector, true)?);
        }
        Ok(values)
    }

    pub(super) fn select_in_query(
        &self,
        selector: &Selector,
        plus_is_space: bool,
    ) -> Result<Vec<Value<'a>>, InvalidValue> {
        let Some(query) = self.query else {
            return Ok(Vec::new());
        };
        let values = selector.in_query(query, plus_is_space);
        values.map_err(|cause| {
            InvalidValue(format!(
                "the query field {} can't be read: {cause}",
                selector.as_str()
            ))
        })
    }
}

/// A selector as messages name it: `json $.id`.
pub(super) fn source_name(selector: &Selector) -> String {
    format!("{} {}", selector.format().word(), selector.as_str())
}

/// A client's text in a message: quoted, escaped and short.
pub(super) fn shown(text: &str) -> String {
    match text.floor_char_boundary(SHOWN_BYTES_MAX) {
        end if end < text.len() => format!("{:?}…", &text[..end]),
        _ => format!("{text:?}"),
    }
}

const SHOWN_BYTES_MAX: usize = 48;

//! Runs a selector, such as the JSON path `$.id`, on the body and the query of an HTTP request. `wire/body/` does the
//! parsing. This file chooses where to look, and turns parse errors into messages for the client.

use super::content::RequestContent;
use super::query;
use super::request::RequestView;
use crate::wire::body::{BodyFormat, BodySelector, BodyValue, LazyBody};

/// Why a rule can't take a value from a request, in words for the client.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct InvalidValueError(pub(super) String);

impl InvalidValueError {
    fn in_source(selector: &BodySelector, cause: impl std::fmt::Display) -> InvalidValueError {
        InvalidValueError(format!("{} can't be read: {cause}", source_name(selector)))
    }
}

/// Fails unless one of these formats reads the body.
pub(super) fn check_readable(body: &LazyBody<'_>, formats: &[BodyFormat]) -> Result<(), InvalidValueError> {
    let mut causes = Vec::new();
    for format in formats {
        match body.read_as(*format) {
            Ok(()) => return Ok(()),
            Err(cause) => causes.push(format!("as {}: {cause}", format.word())),
        }
    }
    let causes = causes.join("; and ");
    let hint = match formats {
        [BodyFormat::Form] => "; if the rule's fields are only in the URL, write query in place of form",
        _ => "",
    };
    Err(InvalidValueError(format!(
        "the rule can't read the body {causes}{hint}"
    )))
}

impl<'a> RequestView<'a> {
    /// The values that a selector finds. A form's selector also searches the query. A request that only presents a
    /// token for a resource has no body, and then the query field `stand_in` supplies the values.
    pub(super) fn select(
        &self,
        selector: &BodySelector,
        stand_in: &str,
    ) -> Result<Vec<BodyValue<'a>>, InvalidValueError> {
        let is_form = selector.format() == BodyFormat::Form;
        let mut values = match self.content {
            RequestContent::Whole(body) => body
                .select(selector)
                .map_err(|cause| InvalidValueError::in_source(selector, cause))?,
            RequestContent::InQuery => query::all_exact(self.query.unwrap_or_default(), stand_in)
                .map(BodyValue::Text)
                .collect(),
            RequestContent::Keys(_) | RequestContent::Unread | RequestContent::OverLimit => Vec::new(),
        };
        if is_form {
            values.extend(self.select_in_query(selector, true)?);
        }
        Ok(values)
    }

    pub(super) fn select_in_query(
        &self,
        selector: &BodySelector,
        plus_is_space: bool,
    ) -> Result<Vec<BodyValue<'a>>, InvalidValueError> {
        let Some(query) = self.query else {
            return Ok(Vec::new());
        };
        let values = selector.in_query(query, plus_is_space);
        values.map_err(|cause| {
            InvalidValueError(format!(
                "the query field {} can't be read: {cause}",
                selector.as_str()
            ))
        })
    }
}

/// A selector as messages name it: `json $.id`.
pub(super) fn source_name(selector: &BodySelector) -> String {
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

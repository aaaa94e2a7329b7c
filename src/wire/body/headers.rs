//! Parses the header fields that say how to read a request's body or one part of a multipart form, such as
//! `Content-Type` with its parameters. Spellings on which web frameworks, such as PHP and Ruby's Rack, disagree are
//! refused.

use std::iter;

use httparse::Header;

use super::unreadable::UnreadableBodyError;

/// The value of a `Content-Type`. It is empty if the field is missing.
pub(super) struct ContentType<'a>(pub(super) &'a [u8]);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MediaKind {
    /// This includes a body without a type, which Rack reads as a form.
    UrlEncoded,
    Multipart,
    Other,
}

/// `name=value` or `name="value"` after a `;`.
pub(super) struct HeaderParameter<'a> {
    pub(super) name: &'a [u8],
    /// Without its quotes, but with its backslashes.
    pub(super) value: &'a [u8],
    /// False if parsers disagree on where the value ends.
    pub(super) has_clear_end: bool,
}

impl<'a> ContentType<'a> {
    pub(super) fn of(fields: &[Header<'a>]) -> Result<ContentType<'a>, UnreadableBodyError> {
        single_value(fields, "Content-Type").map(ContentType)
    }

    /// The type without its parameters. It also ends at a comma or a space, as it does for PHP.
    pub(super) fn media_type(&self) -> &'a [u8] {
        let end = self
            .0
            .iter()
            .position(|byte| matches!(byte, b';' | b',' | b' ' | b'\t'));
        &self.0[..end.unwrap_or(self.0.len())]
    }

    pub(super) fn kind(&self) -> MediaKind {
        let media_type = self.media_type();
        if media_type.is_empty() || media_type.eq_ignore_ascii_case(b"application/x-www-form-urlencoded") {
            MediaKind::UrlEncoded
        } else if media_type.eq_ignore_ascii_case(b"multipart/form-data") {
            MediaKind::Multipart
        } else {
            MediaKind::Other
        }
    }

    pub(super) fn is_multipart(&self) -> bool {
        let start = self.0.get(.."multipart/".len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(b"multipart/"))
    }

    pub(super) fn charset(&self) -> Result<Option<&'a [u8]>, UnreadableBodyError> {
        let charsets = parameters(self.0).filter(|parameter| parameter.is("charset"));
        let mut names = charsets.map(|parameter| parameter.value);
        let first = names.next().unwrap_or_default();
        if names.any(|name| !name.eq_ignore_ascii_case(first)) {
            return Err(UnreadableBodyError::new(
                "the Content-Type has two different charsets",
            ));
        }
        Ok(Some(first).filter(|name| !name.is_empty()))
    }

    pub(super) fn boundary(&self) -> Result<&'a [u8], UnreadableBodyError> {
        // PHP looks for this word anywhere in the field.
        let has_word = |text| count_ignoring_case(text, "boundary") > 0;
        let mut candidates = parameters(self.0).filter(|found| has_word(found.name) || has_word(found.value));
        match (candidates.next(), candidates.next()) {
            (Some(only), None)
                if only.is("boundary") && only.has_clear_end && is_plain_boundary(only.value) =>
            {
                Ok(only.value)
            }
            _ => Err(UnreadableBodyError::new(
                "the Content-Type of a multipart form needs exactly one plain boundary",
            )),
        }
    }
}

impl MediaKind {
    pub(super) fn is_form(self) -> bool {
        self != MediaKind::Other
    }
}

impl HeaderParameter<'_> {
    pub(super) fn is(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name.as_bytes())
    }
}

/// The value of a field that may be repeated only with the same value. It is empty if the field is missing.
pub(super) fn single_value<'a>(fields: &[Header<'a>], name: &str) -> Result<&'a [u8], UnreadableBodyError> {
    let named = fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(name));
    let mut values = named.map(|field| field.value.trim_ascii());
    let first = values.next().unwrap_or_default();
    if values.any(|value| value != first) {
        return Err(UnreadableBodyError::new(format_args!(
            "{name} is sent twice, with different values"
        )));
    }
    Ok(first)
}

/// The parameters in the value of a field.
pub(super) fn parameters(field: &[u8]) -> impl Iterator<Item = HeaderParameter<'_>> {
    let mut rest = split_before(field, b";").1;
    iter::from_fn(move || {
        let (name, after_name) = split_before(rest.strip_prefix(b";")?, b"=;");
        let text = after_name
            .strip_prefix(b"=")
            .unwrap_or(after_name)
            .trim_ascii_start();
        let quoted = split_quoted(text);
        let (unquoted, after_value) = split_before(quoted.map_or(text, |(_, after)| after), b";");
        let unquoted = unquoted.trim_ascii();
        rest = after_value;
        Some(HeaderParameter {
            name: name.trim_ascii(),
            value: quoted.map_or(unquoted, |(value, _)| value),
            has_clear_end: match quoted {
                Some(_) => unquoted.is_empty(),
                None => !unquoted.iter().any(|byte| b"\", \t".contains(byte)),
            },
        })
    })
}

/// How often a short word is in the text.
pub(super) fn count_ignoring_case(text: &[u8], word: &str) -> usize {
    let windows = text.windows(word.len());
    windows
        .filter(|window| window.eq_ignore_ascii_case(word.as_bytes()))
        .count()
}

/// Splits before the first of these bytes, or at the end.
pub(super) fn split_before<'a>(text: &'a [u8], stops: &[u8]) -> (&'a [u8], &'a [u8]) {
    let at = text.iter().position(|byte| stops.contains(byte));
    text.split_at(at.unwrap_or(text.len()))
}

/// The content of the quoted string at the start of the text, and what follows that string.
fn split_quoted(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let inside = text.strip_prefix(b"\"")?;
    let mut at = 0;
    loop {
        match inside.get(at)? {
            b'"' => return Some((&inside[..at], &inside[at + 1..])),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// Whether all parsers read this boundary alike. Rack ends one at a comma or a semicolon, even inside quotes.
fn is_plain_boundary(boundary: &[u8]) -> bool {
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) && !b"\\\",;".contains(byte);
    !boundary.is_empty() && boundary.trim_ascii() == boundary && boundary.iter().all(is_plain)
}

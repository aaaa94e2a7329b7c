//! The template from which a Redis rule builds a resource's name, such as `orders/{id}`. Its placeholders are filled
//! with the captures of the rule's key pattern.

use super::{KeyCaptures, KeyPattern};
use crate::decide::rules::fold::fold;
use crate::decide::rules::redis::short_bytes::is_ascii;
use crate::decide::rules::template_syntax::{TemplatePiece, list_captures, split};
use crate::decide::rules::{NameShape, ShapePart};

/// How a rule names its resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyTemplate {
    text: Box<str>,
    parts: Box<[KeyTemplatePart]>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum KeyTemplatePart {
    Text(Box<str>),
    Capture(usize),
}

impl KeyTemplate {
    /// Reads a template for the captures of `pattern`. Without a pattern, the name is a fixed text.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the template.
    pub(crate) fn parse(text: &str, pattern: Option<&KeyPattern>) -> Result<KeyTemplate, String> {
        let parts = split(text)?.into_iter().map(|piece| match piece {
            TemplatePiece::Text(text) => Ok(KeyTemplatePart::Text(text.into())),
            TemplatePiece::Placeholder(name) => index_of(name, pattern).map(KeyTemplatePart::Capture),
        });
        Ok(KeyTemplate {
            text: text.into(),
            parts: parts.collect::<Result<_, _>>()?,
        })
    }

    /// The template as written.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// The names that the template can give.
    #[must_use]
    pub(crate) fn shape(&self) -> NameShape {
        let parts = self.parts.iter().map(|part| match part {
            KeyTemplatePart::Text(text) => ShapePart::Text(text.clone()),
            // A capture can have slashes.
            KeyTemplatePart::Capture(_) => ShapePart::Any,
        });
        NameShape::new(&self.text, parts)
    }

    /// Appends the resource's name to `into`. Bytes that are not UTF-8 are written as `\xNN`. So two keys can
    /// get the same name, but one key never gets two names.
    #[inline(always)]
    pub(in crate::decide::rules::redis) fn fill(
        &self,
        key: &[u8],
        captured: &KeyCaptures,
        fold_case: bool,
        into: &mut String,
    ) {
        let start = into.len();
        for part in &self.parts {
            match part {
                KeyTemplatePart::Text(text) => into.push_str(text),
                KeyTemplatePart::Capture(index) => {
                    let place = captured.get(*index).cloned().unwrap_or_default();
                    push_readable(&key[place], into);
                }
            }
        }
        if fold_case {
            fold(into, start);
        }
    }
}

#[inline]
fn push_readable(bytes: &[u8], into: &mut String) {
    // For a short key, this check is much faster than one for UTF-8 (`cargo bench --bench peers -- redis-p16`).
    if is_ascii(bytes) {
        // SAFETY: ASCII is valid UTF-8.
        return into.push_str(unsafe { std::str::from_utf8_unchecked(bytes) });
    }
    push_escaped(bytes, into);
}

#[cold]
fn push_escaped(bytes: &[u8], into: &mut String) {
    for chunk in bytes.utf8_chunks() {
        into.push_str(chunk.valid());
        into.extend(chunk.invalid().escape_ascii().map(char::from));
    }
}

fn index_of(name: &str, pattern: Option<&KeyPattern>) -> Result<usize, String> {
    let Some(pattern) = pattern else {
        return Err(format!(
            "{{{name}}} can't be filled in, because the rule has no match.keys"
        ));
    };
    let found = pattern.captures.iter().position(|capture| **capture == *name);
    found.ok_or_else(|| {
        let known = list_captures(&pattern.text, pattern.captures.iter());
        let tag = format!("{{{{{name}}}}}");
        let hint = match pattern.text.contains(&tag) {
            true => format!("; {tag} is a hash tag with fixed text, and {{{tag}}} is one with a capture"),
            false => String::new(),
        };
        format!("{{{name}}} is not in the rule's keys: {known}{hint}")
    })
}

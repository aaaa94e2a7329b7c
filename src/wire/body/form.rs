//! Parses `application/x-www-form-urlencoded`, in a request's body or query, so that rules can select its fields. Any
//! bytes can be split into fields. So a malformed value is an error only if a rule selects it.

use std::borrow::Cow;

use percent_encoding::percent_decode;

use super::charset::{self, Charset};
use super::tree::{BodySpan, BodyTree, NodeContent, ROOT};
use super::unreadable::UnreadableBodyError;

pub(super) fn read(
    source: &[u8],
    charset: Charset,
    plus_is_space: bool,
) -> Result<BodyTree, UnreadableBodyError> {
    let mut tree = BodyTree::new(source, charset)?;
    for pair in split(charset::without_bom(source), b'&') {
        let (name, value) = split_pair(pair);
        if !pair.contains(&b';') {
            let value = BodySpan::locate(value, source);
            tree.push(
                BodySpan::locate(name, source),
                NodeContent::Field { value, plus_is_space },
            );
            continue;
        }
        // Some stores also split at a semicolon. So record the field names that result with and without that split.
        for name in split(pair, b';').map(|piece| split_pair(piece).0).chain([name]) {
            tree.push(
                BodySpan::locate(name, source),
                NodeContent::FieldBesideSemicolon { plus_is_space },
            );
        }
    }
    tree.close(ROOT);
    Ok(tree)
}

/// Whether the body begins like JSON or XML, also with a comment or in UTF-16. The form `[id]=7` doesn't count, because
/// JSON has a `=` only in a string.
pub(super) fn begins_like_a_document(source: &[u8]) -> bool {
    match charset::without_bom(source).trim_ascii_start() {
        [b'{' | b'<' | 0, ..] | [b'/', b'*' | b'/', ..] => true,
        [b'[', rest @ ..] => rest.iter().find(|byte| b"=\"".contains(byte)) != Some(&b'='),
        _ => false,
    }
}

/// Decodes a selected value. Stores keep, drop or refuse an invalid escape, so it is an error.
pub(super) fn decode(
    value: &[u8],
    plus_is_space: bool,
    charset: Charset,
) -> Result<Cow<'_, str>, UnreadableBodyError> {
    let is_hex = |at: usize| value.get(at).is_some_and(u8::is_ascii_hexdigit);
    if !memchr::memchr_iter(b'%', value).all(|at| is_hex(at + 1) && is_hex(at + 2)) {
        return Err(UnreadableBodyError::about(
            "a % lacks its two hex digits in",
            value,
        ));
    }
    match unescape(value, plus_is_space) {
        Cow::Borrowed(bytes) => charset.decode(bytes),
        Cow::Owned(bytes) => Ok(Cow::Owned(charset.decode(&bytes)?.into_owned())),
    }
}

/// Resolves percent-encoding, and `+` if `plus_is_space`. An invalid escape stays as it is.
pub(super) fn unescape(text: &[u8], plus_is_space: bool) -> Cow<'_, [u8]> {
    if !plus_is_space || !text.contains(&b'+') {
        return percent_decode(text).into();
    }
    let spaced: Vec<u8> = text
        .iter()
        .map(|&byte| if byte == b'+' { b' ' } else { byte })
        .collect();
    percent_decode(&spaced).collect()
}

/// The pieces that are not empty.
fn split(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let ends = memchr::memchr_iter(separator, text).chain([text.len()]);
    let pieces = ends.map(move |end| &text[std::mem::replace(&mut start, end + 1)..end]);
    pieces.filter(|piece| !piece.is_empty())
}

/// Splits `name=value`. Without a `=`, the value is empty.
fn split_pair(pair: &[u8]) -> (&[u8], &[u8]) {
    match memchr::memchr(b'=', pair) {
        Some(at) => (&pair[..at], &pair[at + 1..]),
        None => (pair, &[]),
    }
}

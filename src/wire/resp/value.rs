//! Decodes a small, complete Redis reply into a tree of values. fencegate uses this for the replies to its own
//! commands. The replies to a client's commands are only scanned (see `reply.rs`).

use super::{RespError, number};

/// A reply, whole.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RespValue {
    /// A text of any kind.
    Text(Vec<u8>),
    /// An error.
    Error(Vec<u8>),
    /// An integer.
    Integer(i64),
    /// An array, a set, a push or a map. In a map, keys and values alternate.
    List(Vec<RespValue>),
    /// Nothing, or a value of a type that the gate never asks for.
    Null,
}

const DEPTH_MAX: usize = 32;

impl RespValue {
    /// Reads the value at the start of `bytes`.
    ///
    /// # Errors
    /// [`RespError`], also if the value is not whole.
    pub fn read(bytes: &[u8]) -> Result<RespValue, RespError> {
        let mut rest = bytes;
        read(&mut rest, DEPTH_MAX)
    }

    /// The elements of a list; none for any other value.
    #[must_use]
    pub(crate) fn list(&self) -> &[RespValue] {
        match self {
            RespValue::List(elements) => elements,
            _ => &[],
        }
    }

    /// The text, if this is one.
    #[must_use]
    pub(crate) fn text(&self) -> Option<&[u8]> {
        match self {
            RespValue::Text(text) => Some(text),
            _ => None,
        }
    }

    /// The text, if this is one in UTF-8.
    pub(crate) fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.text()?).ok()
    }

    /// The code of an error and the text behind it, as far as they are UTF-8.
    pub(crate) fn error(&self) -> Option<(&str, &str)> {
        let RespValue::Error(line) = self else { return None };
        let line = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        Some(line.split_once(' ').unwrap_or((line, "")))
    }

    /// Whether this is an error with this code.
    pub(crate) fn has_code(&self, wanted: &str) -> bool {
        self.error().is_some_and(|(code, _)| code == wanted)
    }

    /// The integer, if this is one.
    #[must_use]
    pub(crate) fn integer(&self) -> Option<i64> {
        match self {
            RespValue::Integer(value) => Some(*value),
            _ => None,
        }
    }

    /// The value of a key, if this is a map that has the key.
    #[must_use]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&RespValue> {
        let (pairs, _) = self.list().as_chunks();
        pairs
            .iter()
            .find(|[name, _]| name.text().is_some_and(|text| text.eq_ignore_ascii_case(key)))
            .map(|[_, value]| value)
    }
}

fn read(rest: &mut &[u8], depth: usize) -> Result<RespValue, RespError> {
    let (kind, line) = take_line(rest)?;
    let length = |most: usize| match number(line) {
        Some(-1) => Ok(None),
        Some(n @ 0..) if n as usize <= most => Ok(Some(n as usize)),
        _ => Err(RespError::Reply),
    };
    match kind {
        b'+' => Ok(RespValue::Text(line.to_vec())),
        b'-' => Ok(RespValue::Error(line.to_vec())),
        b':' => number(line).map(RespValue::Integer).ok_or(RespError::Reply),
        b'_' | b',' | b'#' | b'(' => Ok(RespValue::Null),
        b'$' | b'=' | b'!' => {
            let Some(length) = length(rest.len())? else {
                return Ok(RespValue::Null);
            };
            let text = rest.get(..length).ok_or(RespError::Reply)?.to_vec();
            *rest = rest.get(length + 2..).ok_or(RespError::Reply)?;
            Ok(if kind == b'!' {
                RespValue::Error(text)
            } else {
                RespValue::Text(text)
            })
        }
        b'*' | b'~' | b'>' | b'%' => {
            // Each element has three bytes at least.
            let Some(length) = length(rest.len() / 3)? else {
                return Ok(RespValue::Null);
            };
            let depth = depth.checked_sub(1).ok_or(RespError::Reply)?;
            let elements = if kind == b'%' { length * 2 } else { length };
            let read = (0..elements).map(|_| read_element(rest, depth));
            read.collect::<Result<Vec<_>, _>>().map(RespValue::List)
        }
        _ => Err(RespError::Reply),
    }
}

/// Reads one element. A push may stand before an element and is not counted as one.
fn read_element(rest: &mut &[u8], depth: usize) -> Result<RespValue, RespError> {
    while rest.first() == Some(&b'>') {
        let _passed_over = read(rest, depth)?;
    }
    read(rest, depth)
}

fn take_line<'b>(rest: &mut &'b [u8]) -> Result<(u8, &'b [u8]), RespError> {
    let end = memchr::memchr(b'\n', rest).ok_or(RespError::Reply)?;
    let line = rest[..end].strip_suffix(b"\r").ok_or(RespError::LineEnd)?;
    *rest = &rest[end + 1..];
    line.split_first()
        .map(|(kind, line)| (*kind, line))
        .ok_or(RespError::Reply)
}

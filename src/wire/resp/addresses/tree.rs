//! An editable tree for one Redis (RESP) value. The gate parses a reply into it, replaces server addresses, and
//! writes it again. Every part keeps its RESP type, and the unchanged parts keep their bytes.

use std::borrow::Cow;
use std::io::Write as _;

/// A value, with the byte for its type.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RespTree {
    /// A short text, a number, or a null.
    Line(u8, Vec<u8>),
    /// A text with a length.
    Bulk(u8, Vec<u8>),
    /// An array, a set or a map. In a map, keys and values alternate.
    List(u8, Vec<RespTree>),
}

const DEPTH_MAX: usize = 16;

impl RespTree {
    /// Parses a value. `None` if it is incomplete, or has a type that no list of servers has.
    pub(super) fn read(mut bytes: &[u8]) -> Option<RespTree> {
        read(&mut bytes, DEPTH_MAX).filter(|_| bytes.is_empty())
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let mut head = |kind: u8, count: usize| {
            write!(out, "{}{count}\r\n", kind as char).expect("writing to a Vec can't fail");
        };
        match self {
            RespTree::Line(kind, text) => out.extend([*kind].iter().chain(text).chain(b"\r\n")),
            RespTree::Bulk(kind, text) => {
                head(*kind, text.len());
                out.extend(text.iter().chain(b"\r\n"));
            }
            RespTree::List(kind, items) => {
                head(*kind, items.len() / if *kind == b'%' { 2 } else { 1 });
                items.iter().for_each(|item| item.write(out));
            }
        }
    }

    pub(super) fn bulk(text: &str) -> RespTree {
        RespTree::Bulk(b'$', text.into())
    }

    pub(super) fn integer(number: u16) -> RespTree {
        RespTree::Line(b':', number.to_string().into())
    }

    /// A text, or the digits of a number. It is empty for a null and for a list.
    pub(super) fn text(&self) -> Cow<'_, str> {
        match self {
            RespTree::Line(b'$' | b'*' | b'_', _) | RespTree::List(..) => "".into(),
            RespTree::Line(_, text) | RespTree::Bulk(_, text) => String::from_utf8_lossy(text),
        }
    }

    /// Replaces a text or a number, and keeps its type. A null becomes a text.
    pub(super) fn set(&mut self, new: &str) {
        match self {
            RespTree::Line(b'$' | b'*' | b'_', _) | RespTree::List(..) => *self = RespTree::bulk(new),
            RespTree::Line(_, text) | RespTree::Bulk(_, text) => *text = new.into(),
        }
    }

    /// The elements of a list; none for any other value.
    pub(super) fn items(&self) -> &[RespTree] {
        match self {
            RespTree::List(_, items) => items,
            RespTree::Line(..) | RespTree::Bulk(..) => &[],
        }
    }

    pub(super) fn items_mut(&mut self) -> Option<&mut Vec<RespTree>> {
        match self {
            RespTree::List(_, items) => Some(items),
            RespTree::Line(..) | RespTree::Bulk(..) => None,
        }
    }

    /// The value of a key, in a map or in a list of keys and values.
    pub(super) fn get(&self, key: &str) -> Option<&RespTree> {
        self.items().get(self.index_of(key)? + 1)
    }

    pub(super) fn get_mut(&mut self, key: &str) -> Option<&mut RespTree> {
        let at = self.index_of(key)?;
        self.items_mut()?.get_mut(at + 1)
    }

    /// The text of a key's value; empty if there is none.
    pub(super) fn text_of(&self, key: &str) -> Cow<'_, str> {
        self.get(key).map(RespTree::text).unwrap_or_default()
    }

    /// The index of a key among the elements.
    pub(super) fn index_of(&self, key: &str) -> Option<usize> {
        let (pairs, _) = self.items().as_chunks();
        Some(2 * pairs.iter().position(|[name, _]| name.text() == key)?)
    }
}

fn read(rest: &mut &[u8], depth: usize) -> Option<RespTree> {
    let end = memchr::memchr(b'\n', rest)?;
    let (&kind, line) = rest[..end].strip_suffix(b"\r")?.split_first()?;
    *rest = &rest[end + 1..];
    let count = || std::str::from_utf8(line).ok()?.parse::<usize>().ok();
    match (kind, line) {
        (b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(', _) | (b'$' | b'*', b"-1") => {
            Some(RespTree::Line(kind, line.to_vec()))
        }
        (b'$' | b'=' | b'!', _) => {
            let (text, behind) = rest.split_at_checked(count()?)?;
            *rest = behind.strip_prefix(b"\r\n")?;
            Some(RespTree::Bulk(kind, text.to_vec()))
        }
        (b'*' | b'~' | b'%', _) => {
            let count = count()?.checked_mul(if kind == b'%' { 2 } else { 1 })?;
            let depth = depth.checked_sub(1)?;
            let items: Option<_> = (0..count).map(|_| read(rest, depth)).collect();
            Some(RespTree::List(kind, items?))
        }
        _ => None,
    }
}

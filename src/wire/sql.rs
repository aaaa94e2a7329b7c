//! The parts that the SQL scanners for PostgreSQL and MySQL share. The scanners look for statements that set a
//! *reserved name*: a setting or variable from which the gate reads tokens or resources. They never decide whether
//! a statement writes.

use std::sync::Arc;

/// The reserved names: all that begin with `fencegate.`, and some others. Letter case doesn't matter.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReservedNames(Arc<[String]>);

impl ReservedNames {
    /// The names that begin with `fencegate.`, and these.
    pub fn new<'a>(others: impl IntoIterator<Item = &'a str>) -> ReservedNames {
        ReservedNames(others.into_iter().map(str::to_owned).collect())
    }

    /// Whether this is one of the names.
    #[must_use]
    pub(crate) fn has(&self, name: &[u8]) -> bool {
        begins_with(name, PREFIX) || self.others().any(|other| other.eq_ignore_ascii_case(name))
    }

    /// Whether `start` is a prefix of a reserved name, so that appended text could complete that name.
    pub(super) fn may_begin_with(&self, start: &[u8]) -> bool {
        let mut all = self.others().chain([PREFIX]);
        !start.is_empty() && all.any(|name| begins_with(name, start))
    }

    /// Whether a text contains a reserved name, or is just the word `fencegate`.
    pub(super) fn occurs_in(&self, text: &[u8]) -> bool {
        let mut all = self.others().chain([PREFIX]);
        text.eq_ignore_ascii_case(b"fencegate") || all.any(|name| contains(text, name))
    }

    fn others(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(String::as_bytes)
    }
}

/// How the server finds the end of a string.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct StringSyntax {
    /// In a plain string, a backslash escapes the next byte.
    pub(crate) has_escapes: bool,
    pub(crate) encoding: ClientEncoding,
}

/// The client's encoding, as far as a scanner has to know it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ClientEncoding {
    /// A byte below 128 is always an ASCII character, as in UTF-8.
    #[default]
    Ascii,
    /// A byte above 128 begins a two-byte character, whose second byte can look like a backslash, as in Big5 and GBK.
    Pairs,
    /// Like `Pairs`, but the bytes 0xA0 to 0xDF are single-byte characters.
    ShiftJis,
}

impl ClientEncoding {
    /// The encoding with this name in PostgreSQL or MySQL.
    pub(super) fn named(name: &[u8]) -> ClientEncoding {
        match &name.to_ascii_lowercase()[..] {
            b"sjis" | b"shift_jis_2004" | b"cp932" => ClientEncoding::ShiftJis,
            b"big5" | b"gbk" | b"gb18030" | b"uhc" | b"johab" => ClientEncoding::Pairs,
            _ => ClientEncoding::Ascii,
        }
    }

    /// The byte as a lexer has to see it. The second byte of a two-byte character is changed so that it never looks
    /// like ASCII. `is_in_pair` carries the state from one byte to the next.
    #[inline]
    pub(super) fn mask_trail_byte(self, byte: u8, is_in_pair: &mut bool) -> u8 {
        if self == ClientEncoding::Ascii {
            return byte;
        }
        if std::mem::take(is_in_pair) && byte >= b'0' {
            return byte | 0x80;
        }
        *is_in_pair = byte > 0x80 && !(self == ClientEncoding::ShiftJis && (0xA0..=0xDF).contains(&byte));
        byte
    }
}

/// The first bytes of a word or a string. The rest is only counted, so that a long one needs no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct LexemePrefix {
    bytes: Vec<u8>,
    /// The length of the whole text.
    len: usize,
}

impl LexemePrefix {
    pub(crate) fn clear(&mut self) {
        self.truncate(0);
    }

    #[inline]
    pub(crate) fn push(&mut self, byte: u8) {
        if self.len < KEPT_MAX {
            self.bytes.push(byte);
        }
        self.len += 1;
    }

    #[inline]
    pub(crate) fn extend(&mut self, more: &[u8]) {
        let room = KEPT_MAX.saturating_sub(self.len);
        self.bytes.extend_from_slice(&more[..more.len().min(room)]);
        self.len += more.len();
    }

    /// Removes bytes from the end of the whole text.
    pub(crate) fn drop_last(&mut self, count: usize) {
        self.truncate(self.len - count);
    }

    fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.len = len;
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.len <= KEPT_MAX
    }

    /// Whether the text is this keyword.
    #[inline]
    pub(crate) fn is(&self, keyword: &str) -> bool {
        self.bytes.eq_ignore_ascii_case(keyword.as_bytes())
    }
}

/// Whether a byte can be a part of a name without quotes.
#[inline]
pub(super) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

#[inline]
pub(crate) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Whether `text` contains `part`, in any letter case.
pub(super) fn contains(text: &[u8], part: &[u8]) -> bool {
    let Some(first) = part.first() else {
        return false;
    };
    memchr::memchr2_iter(first.to_ascii_lowercase(), first.to_ascii_uppercase(), text)
        .any(|at| begins_with(&text[at..], part))
}

/// Whether `text` begins with `start`, in any letter case.
pub(super) fn begins_with(text: &[u8], start: &[u8]) -> bool {
    text.get(..start.len())
        .is_some_and(|text| text.eq_ignore_ascii_case(start))
}

const PREFIX: &[u8] = b"fencegate.";
/// The most bytes of a word or a string that are kept.
pub(super) const KEPT_MAX: usize = 1024;

//! The character sets of a request's body. This file reads what the body declares (its *labels*), and decodes the
//! values that a rule selects. A value that stores could decode in different ways is refused.
//!
//! The parsers need bytes in which ASCII means ASCII. So only UTF-16 is converted as a whole. In all other character
//! sets, only the selected names and values are decoded, and the other bytes may be anything.

use std::borrow::Cow;

use super::unreadable::UnreadableBodyError;

/// How the bytes above 127 are decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Charset {
    Utf8,
    Latin1,
    Windows1252,
    /// Such bytes are refused, because the gate lacks the character set's table, or the declarations disagree.
    AsciiOnly,
}

/// What a byte order mark, a `Content-Type` or an XML declaration says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CharsetLabel {
    /// Each byte below 128 is its character of ASCII.
    AsciiCompatible(Charset),
    /// As in Shift_JIS, the second byte of a character may look like a quote or a backslash.
    MultiByte,
    Utf16,
}

impl Charset {
    /// The character set that these labels agree on. A body in UTF-16 must have been converted to UTF-8 already.
    pub(super) fn of(source: &[u8], labels: &[Option<CharsetLabel>]) -> Result<Charset, UnreadableBodyError> {
        if labels.contains(&Some(CharsetLabel::MultiByte)) && !source.is_ascii() {
            return Err(UnreadableBodyError::new(
                "the gate reads only ASCII in the charset of this body; send UTF-8",
            ));
        }
        let mut given = labels.iter().flatten();
        let Some(first) = given.next() else {
            return Ok(Charset::Utf8);
        };
        Ok(match first {
            _ if given.any(|label| label != first) => Charset::AsciiOnly,
            CharsetLabel::AsciiCompatible(charset) => *charset,
            CharsetLabel::MultiByte => Charset::AsciiOnly,
            CharsetLabel::Utf16 => Charset::Utf8,
        })
    }

    /// Like [`Charset::of`], but refuses UTF-16. Stores disagree on whether that label applies to the whole form, only
    /// to the percent-encoded bytes, or to nothing.
    pub(super) fn of_form(
        source: &[u8],
        labels: &[Option<CharsetLabel>],
    ) -> Result<Charset, UnreadableBodyError> {
        if labels.contains(&Some(CharsetLabel::Utf16)) {
            return Err(UnreadableBodyError::new(
                "the gate reads no form in UTF-16; send UTF-8",
            ));
        }
        Charset::of(source, labels)
    }

    /// Decodes a selected value.
    pub(super) fn decode(self, bytes: &[u8]) -> Result<Cow<'_, str>, UnreadableBodyError> {
        let decoded = match (self, str::from_utf8(bytes)) {
            (_, Ok(text)) if self == Charset::Utf8 || text.is_ascii() => Some(Cow::Borrowed(text)),
            (Charset::Utf8, _) => {
                return Err(UnreadableBodyError::about(
                    "Content-Type names no other charset, and this text is not UTF-8:",
                    bytes,
                ));
            }
            // Many stores ignore the label, and read valid UTF-8 as UTF-8.
            (Charset::AsciiOnly, _) | (_, Ok(_)) => None,
            (_, Err(_)) => bytes.iter().map(|byte| self.character(*byte)).collect(),
        };
        decoded.ok_or_else(|| {
            UnreadableBodyError::about("with the declared charset, stores differ on the text", bytes)
        })
    }

    /// Decodes a name, to compare it with a selector's name. A name that can't be decoded is an error only if the
    /// selector's name is not ASCII.
    pub(super) fn decode_name(
        self,
        bytes: &[u8],
        wanted_is_ascii: bool,
    ) -> Result<Cow<'_, str>, UnreadableBodyError> {
        if wanted_is_ascii {
            return Ok(String::from_utf8_lossy(bytes));
        }
        self.decode(bytes)
    }

    /// Under the label ISO-8859-1, some stores read 0x80 to 0x9F as in windows-1252, and others don't.
    fn character(self, byte: u8) -> Option<char> {
        match (byte, self) {
            (0x80..=0x9f, Charset::Windows1252) => {
                let character = WINDOWS_1252.chars().nth(usize::from(byte - 0x80));
                character.filter(|character| *character != '?')
            }
            (0x80..=0x9f, _) => None,
            _ => Some(char::from(byte)),
        }
    }
}

impl CharsetLabel {
    pub(super) fn named(name: &[u8]) -> Result<CharsetLabel, UnreadableBodyError> {
        if name.eq_ignore_ascii_case(b"utf-8") {
            return Ok(CharsetLabel::AsciiCompatible(Charset::Utf8));
        }
        let letters = name.iter().filter(|byte| !b"-_'".contains(byte));
        let plain: String = letters
            .map(|byte| char::from(byte.to_ascii_lowercase()))
            .collect();
        Ok(match plain.as_str() {
            "utf8" => CharsetLabel::AsciiCompatible(Charset::Utf8),
            "iso88591" | "latin1" => CharsetLabel::AsciiCompatible(Charset::Latin1),
            "windows1252" | "cp1252" => CharsetLabel::AsciiCompatible(Charset::Windows1252),
            "utf16" | "utf16le" | "utf16be" => CharsetLabel::Utf16,
            other if is_single_byte(other) => CharsetLabel::AsciiCompatible(Charset::AsciiOnly),
            other if MULTI_BYTE.split(' ').any(|known| known == other) => CharsetLabel::MultiByte,
            _ => {
                return Err(UnreadableBodyError::about(
                    "the gate doesn't read the charset",
                    name,
                ));
            }
        })
    }

    pub(super) fn of_bom(content: &[u8]) -> Option<CharsetLabel> {
        match content {
            [0xef, 0xbb, 0xbf, ..] => Some(CharsetLabel::AsciiCompatible(Charset::Utf8)),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Some(CharsetLabel::Utf16),
            _ => None,
        }
    }
}

/// The source without its byte order mark.
pub(super) fn without_bom(source: &[u8]) -> &[u8] {
    source.strip_prefix("\u{feff}".as_bytes()).unwrap_or(source)
}

/// Converts JSON or XML in UTF-16 to UTF-8. Returns `None` if the content is not in UTF-16.
pub(super) fn transcode_utf16(
    content: &[u8],
    label: Option<CharsetLabel>,
) -> Result<Option<Vec<u8>>, UnreadableBodyError> {
    // JSON and XML begin with an ASCII character, so the position of its zero byte shows the byte order.
    let unit_of = match content {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        [_, 0, ..] if label == Some(CharsetLabel::Utf16) => u16::from_le_bytes,
        [0, _, ..] if label == Some(CharsetLabel::Utf16) => u16::from_be_bytes,
        [_, 0, ..] | [0, _, ..] => return Err(UnreadableBodyError::new(UNDECLARED_UTF16)),
        _ => return Ok(None),
    };
    let (pairs, []) = content.as_chunks() else {
        return Err(UnreadableBodyError::new(
            "the body ends in the middle of a character of UTF-16",
        ));
    };
    let mut transcoded = Vec::with_capacity(pairs.len());
    for character in char::decode_utf16(pairs.iter().copied().map(unit_of)) {
        match character {
            Ok(character) => transcoded.extend(character.encode_utf8(&mut [0; 4]).as_bytes()),
            // This byte is not UTF-8, so a lone surrogate is refused only in a selected value.
            Err(_) => transcoded.push(0xff),
        }
    }
    Ok(Some(transcoded))
}

/// Whether a store that ignores letter case treats the two names as equal. For Go, the long s and the Kelvin sign are
/// cases of `s` and `k`. For Java, the Turkish dotted and dotless i are cases of `i`.
pub(super) fn is_same_ignoring_case(name: &str, other: &str) -> bool {
    name.chars().map(fold_case).eq(other.chars().map(fold_case))
}

pub(super) fn fold_case(character: char) -> char {
    if character.is_ascii() {
        return character.to_ascii_lowercase();
    }
    let mut capitals = character.to_uppercase();
    let capital = capitals
        .next()
        .filter(|_| capitals.len() == 0)
        .unwrap_or(character);
    capital.to_lowercase().next().unwrap_or(capital)
}

fn is_single_byte(name: &str) -> bool {
    let is_numbered = |family: &&str| {
        let number = name
            .strip_prefix(family)
            .and_then(|number| number.parse::<u8>().ok());
        number.is_some_and(|number| number <= 16)
    };
    ["iso8859", "latin", "windows125", "cp125"]
        .iter()
        .any(is_numbered)
        || SINGLE_BYTE.split(' ').any(|known| known == name)
}

const SINGLE_BYTE: &str = "usascii ascii koi8 koi8r koi8u windows874 tis620";
const MULTI_BYTE: &str = "shiftjis sjis windows31j cp932 eucjp euckr gb2312 gbk gb18030 big5";
/// The characters of 0x80 to 0x9F. A `?` stands for a byte that has none.
const WINDOWS_1252: &str = "€?‚ƒ„…†‡ˆ‰Š‹Œ?Ž??‘’“”•–—˜™š›œ?žŸ";
const UNDECLARED_UTF16: &str =
    "the body begins with a zero byte; UTF-16 needs a byte order mark or a charset";

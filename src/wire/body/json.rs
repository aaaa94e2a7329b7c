//! Parses a request's body as JSON (RFC 8259) or JSON Lines, so that rules can select ids in it.
//!
//! This reader checks the whole syntax, but it converts no number and no string. So it loses no digit and no repeated
//! key, and a huge number or a lone surrogate matters only in a selected value.

use std::borrow::Cow;

use super::charset::{self, Charset};
use super::tree::{BodySpan, BodyTree, DEPTH_MAX, NodeContent, ROOT};
use super::unreadable::UnreadableBodyError;

pub(super) fn read(source: &[u8], charset: Charset) -> Result<BodyTree, UnreadableBodyError> {
    let mut reader = JsonReader {
        source,
        at: source.len() - charset::without_bom(source).len(),
        tree: BodyTree::new(source, charset)?,
    };
    match reader.documents() {
        Ok(()) => Ok(reader.tree),
        Err(error) => Err(error.explain().at_offset(source, reader.at)),
    }
}

/// Resolves the escapes of a string that [`read`] has checked. Returns `None` if it has a lone surrogate.
pub(super) fn unescape(text: Cow<'_, str>) -> Option<Cow<'_, str>> {
    if !text.contains('\\') {
        return Some(text);
    }
    serde_json::from_str(&format!("\"{text}\"")).ok().map(Cow::Owned)
}

/// A recursive descent parser. Its small methods run for each JSON token, and are slower without `inline(always)`.
struct JsonReader<'s> {
    source: &'s [u8],
    /// The offset of the next byte. After an error, it is the position of the error.
    at: usize,
    tree: BodyTree,
}

#[derive(Clone, Copy)]
enum JsonSyntaxError {
    Value,
    Key,
    Colon,
    Separator,
    Digit,
    Escape,
    StringEnd,
    TrailingText,
    Depth,
}

impl JsonReader<'_> {
    fn documents(&mut self) -> Result<(), JsonSyntaxError> {
        loop {
            self.value(BodySpan::default(), 0)?;
            let end = self.at;
            if self.skip_space().is_none() {
                self.tree.close(ROOT);
                return Ok(());
            }
            if !self.source[end..self.at].contains(&b'\n') {
                return Err(JsonSyntaxError::TrailingText);
            }
        }
    }

    /// `depth` counts the lists and objects around the value. It bounds the recursion.
    #[inline(always)]
    fn value(&mut self, name: BodySpan, depth: usize) -> Result<(), JsonSyntaxError> {
        let content = match self.skip_space() {
            Some(b'"') => NodeContent::String(self.string()?),
            Some(b'-' | b'0'..=b'9') => NodeContent::Number(self.number()?),
            Some(b'{' | b'[') if depth == DEPTH_MAX => return Err(JsonSyntaxError::Depth),
            Some(b'{') => return self.container(name, NodeContent::Object { end: 0 }, b'}', depth + 1),
            Some(b'[') => return self.container(name, NodeContent::List { end: 0 }, b']', depth + 1),
            Some(b't') if self.take_word(b"true") => NodeContent::Bool(true),
            Some(b'f') if self.take_word(b"false") => NodeContent::Bool(false),
            Some(b'n') if self.take_word(b"null") => NodeContent::Null,
            _ => return Err(JsonSyntaxError::Value),
        };
        self.tree.push(name, content);
        Ok(())
    }

    fn container(
        &mut self,
        name: BodySpan,
        content: NodeContent,
        closer: u8,
        depth: usize,
    ) -> Result<(), JsonSyntaxError> {
        let id = self.tree.push(name, content);
        self.at += 1;
        let mut has_more = self.skip_space() != Some(closer);
        while has_more {
            let key = if closer == b'}' {
                self.key()?
            } else {
                BodySpan::default()
            };
            self.value(key, depth)?;
            has_more = self.take_punctuation(b',');
        }
        if !self.take_punctuation(closer) {
            return Err(JsonSyntaxError::Separator);
        }
        self.tree.close(id);
        Ok(())
    }

    #[inline(always)]
    fn key(&mut self) -> Result<BodySpan, JsonSyntaxError> {
        if self.skip_space() != Some(b'"') {
            return Err(JsonSyntaxError::Key);
        }
        let key = self.string()?;
        if !self.take_punctuation(b':') {
            return Err(JsonSyntaxError::Colon);
        }
        Ok(key)
    }

    #[inline(always)]
    fn string(&mut self) -> Result<BodySpan, JsonSyntaxError> {
        self.at += 1;
        let start = self.at;
        loop {
            self.at += plain_length(&self.source[self.at..]);
            match self.peek() {
                Some(b'"') => break,
                Some(b'\\') => self.escape()?,
                _ => return Err(JsonSyntaxError::StringEnd),
            }
        }
        self.at += 1;
        Ok(BodySpan::new(start..self.at - 1))
    }

    fn escape(&mut self) -> Result<(), JsonSyntaxError> {
        self.at += match &self.source[self.at + 1..] {
            [b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'u', rest @ ..] if rest.len() >= 4 && rest[..4].iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return Err(JsonSyntaxError::Escape),
        };
        Ok(())
    }

    #[inline(always)]
    fn number(&mut self) -> Result<BodySpan, JsonSyntaxError> {
        let start = self.at;
        self.take_one_of(b"-");
        if !self.take_one_of(b"0") {
            self.digits()?;
        }
        if self.take_one_of(b".") {
            self.digits()?;
        }
        if self.take_one_of(b"eE") {
            self.take_one_of(b"+-");
            self.digits()?;
        }
        Ok(BodySpan::new(start..self.at))
    }

    fn digits(&mut self) -> Result<(), JsonSyntaxError> {
        let rest = &self.source[self.at..];
        let count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += count;
        if count == 0 {
            Err(JsonSyntaxError::Digit)
        } else {
            Ok(())
        }
    }

    /// Returns the byte after the white space.
    #[inline(always)]
    fn skip_space(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.peek() {
            self.at += 1;
        }
        self.peek()
    }

    #[inline(always)]
    fn take_punctuation(&mut self, sign: u8) -> bool {
        let is_next = self.skip_space() == Some(sign);
        if is_next {
            self.at += 1;
        }
        is_next
    }

    fn take_one_of<const N: usize>(&mut self, bytes: &[u8; N]) -> bool {
        let is_next = bytes.iter().any(|byte| self.peek() == Some(*byte));
        if is_next {
            self.at += 1;
        }
        is_next
    }

    fn take_word<const N: usize>(&mut self, word: &[u8; N]) -> bool {
        let is_next = self.source[self.at..].first_chunk() == Some(word);
        if is_next {
            self.at += N;
        }
        is_next
    }

    fn peek(&self) -> Option<u8> {
        self.source.get(self.at).copied()
    }
}

/// The number of bytes before the first quote, backslash or control character. It tests eight bytes at once.
#[inline(always)]
fn plain_length(text: &[u8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    // Sets the top bit of the first byte that is below the limit, and of no byte before it.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7);
    let equal = |word: u64, byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
    let (words, tail) = text.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = equal(word, b'"') | equal(word, b'\\') | below(word, b' ');
        if found != 0 {
            return 8 * index + found.trailing_zeros() as usize / 8;
        }
    }
    let is_plain = |byte: &&u8| !matches!(byte, b'"' | b'\\' | ..b' ');
    8 * words.len() + tail.iter().take_while(is_plain).count()
}

impl JsonSyntaxError {
    fn explain(self) -> UnreadableBodyError {
        let cause = match self {
            JsonSyntaxError::Value => "a value is expected",
            JsonSyntaxError::Key => "a key in double quotes is expected",
            JsonSyntaxError::Colon => "a colon is expected",
            JsonSyntaxError::Separator => "a comma or the closing bracket is expected",
            JsonSyntaxError::Digit => "a digit is expected",
            JsonSyntaxError::Escape => "a string has an invalid escape",
            JsonSyntaxError::StringEnd => "a string has a control character or no end",
            JsonSyntaxError::TrailingText => "more text follows the document on its line",
            JsonSyntaxError::Depth => {
                return UnreadableBodyError::new(format_args!(
                    "the JSON is nested deeper than {DEPTH_MAX} levels"
                ));
            }
        };
        UnreadableBodyError::new(format_args!("the body is not JSON: {cause}"))
    }
}

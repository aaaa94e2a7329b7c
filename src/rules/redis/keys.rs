//! Patterns of Redis keys, such as `orders:{id}*`, and the names that they give to resources.

use std::ops::Range;

use smallvec::SmallVec;

use crate::rules::fold::fold;
use crate::rules::index::Sketch;
use crate::rules::pieces::{Piece, TEXT_BYTES_MAX, list_captures, split};
use crate::rules::{Shape, ShapePart};

/// A pattern of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyPattern {
    text: Box<str>,
    parts: Box<[Part]>,
    /// Whether the pattern ends with `*`, so that any text may follow.
    is_open: bool,
    captures: Box<[Box<str>]>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Part {
    Text(String),
    /// One or more bytes, up to the next colon.
    Capture,
}

/// Where the captures stand in a key.
pub(super) type Captured = SmallVec<[Range<usize>; 4]>;

impl KeyPattern {
    /// Reads a pattern.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn parse(text: &str) -> Result<KeyPattern, String> {
        if text.is_empty() || text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "{text:?} is not a pattern of keys: it needs 1 to {TEXT_BYTES_MAX} bytes, as in \"orders:{{id}}*\""
            ));
        }
        let (mut parts, mut captures, mut is_open) = (Vec::new(), Vec::<Box<str>>::new(), false);
        let mut rest = text;
        while let Some(c) = rest.chars().next() {
            let tail = &rest[c.len_utf8()..];
            rest = match c {
                '*' if tail.is_empty() => {
                    is_open = true;
                    tail
                }
                '*' => {
                    return Err(format!(
                        "{text:?}: * takes the rest of the key, so it must come last"
                    ));
                }
                // A doubled brace is a brace in the key.
                '{' | '}' if tail.starts_with(c) => {
                    push(&mut parts, c);
                    &tail[1..]
                }
                '}' => {
                    return Err(format!(
                        "{text:?} closes a brace that it did not open; write }}}} for a brace in the key"
                    ));
                }
                '{' => {
                    let (name, tail) = read_capture(text, tail)?;
                    if captures.iter().any(|known| **known == *name) {
                        return Err(format!("{text:?} has {{{name}}} twice"));
                    }
                    parts.push(Part::Capture);
                    captures.push(name.into());
                    tail
                }
                c => {
                    push(&mut parts, c);
                    tail
                }
            };
        }
        Ok(KeyPattern {
            text: text.into(),
            parts: parts.into(),
            is_open,
            captures: captures.into(),
        })
    }

    /// The pattern as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the pattern takes this key. If so, `captured` has the places of the captures.
    #[inline]
    pub(super) fn take(&self, key: &[u8], captured: &mut Captured) -> bool {
        captured.clear();
        // This is fast, and rules out most patterns.
        if let Some(Part::Text(text)) = self.parts.first()
            && text.as_bytes().first() != key.first()
        {
            return false;
        }
        let mut at = 0;
        for part in &self.parts {
            match part {
                Part::Text(text) if key[at..].starts_with(text.as_bytes()) => at += text.len(),
                Part::Text(_) => return false,
                Part::Capture => {
                    let end = memchr::memchr(b':', &key[at..]).map_or(key.len(), |found| at + found);
                    if end == at {
                        return false;
                    }
                    captured.push(at..end);
                    at = end;
                }
            }
        }
        self.is_open || at == key.len()
    }

    /// Whether this pattern takes every key that `later` takes. False if that is not plain to see.
    #[must_use]
    pub fn covers(&self, later: &KeyPattern) -> bool {
        match self.is_open {
            true => starts_with(&later.parts, &self.parts),
            false => self.parts == later.parts && !later.is_open,
        }
    }

    /// The pattern for the index. Its separator is the colon.
    pub(super) fn sketch(&self) -> Sketch {
        let sketch = self
            .parts
            .iter()
            .fold(Sketch::default(), |sketch, part| match part {
                Part::Text(text) => sketch.text(text),
                Part::Capture => sketch.gap(),
            });
        if self.is_open { sketch.any() } else { sketch }
    }

    /// False only if no key fits both patterns.
    pub(super) fn may_meet(&self, other: &KeyPattern) -> bool {
        match (self.parts.first(), other.parts.first()) {
            (Some(Part::Text(mine)), Some(Part::Text(theirs))) => {
                mine.starts_with(theirs) || theirs.starts_with(mine)
            }
            _ => true,
        }
    }
}

fn push(parts: &mut Vec<Part>, c: char) {
    match parts.last_mut() {
        Some(Part::Text(text)) => text.push(c),
        _ => parts.push(Part::Text(c.into())),
    }
}

/// Whether every key that fits `parts` starts with a text that fits `start`.
fn starts_with(parts: &[Part], start: &[Part]) -> bool {
    match (parts, start) {
        (_, []) => true,
        ([Part::Text(text), ..], [Part::Text(start)]) => text.starts_with(start),
        ([part, parts @ ..], [first, start @ ..]) => part == first && starts_with(parts, start),
        ([], [_, ..]) => false,
    }
}

/// Reads the name of a capture and its closing brace. Also returns the rest of the pattern.
fn read_capture<'t>(text: &str, inside: &'t str) -> Result<(&'t str, &'t str), String> {
    let (name, tail) = inside
        .split_once('}')
        .ok_or_else(|| format!("{text:?} opens a brace and does not close it"))?;
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    if name.is_empty() || !name.bytes().all(is_plain) {
        return Err(format!(
            "{name:?} can't name a part of a key; use letters, digits and _"
        ));
    }
    if !(tail.is_empty() || tail.starts_with([':', '*'])) {
        return Err(format!(
            "{text:?}: {{{name}}} takes everything up to the next colon, so only a colon, * or the end can follow it"
        ));
    }
    Ok((name, tail))
}

/// How a rule names its resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyTemplate {
    text: Box<str>,
    parts: Box<[NamePart]>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum NamePart {
    Text(Box<str>),
    Capture(usize),
}

impl KeyTemplate {
    /// Reads a template for the captures of `pattern`. Without a pattern, the name is a fixed text.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn parse(text: &str, pattern: Option<&KeyPattern>) -> Result<KeyTemplate, String> {
        let parts = split(text)?.into_iter().map(|piece| match piece {
            Piece::Text(text) => Ok(NamePart::Text(text.into())),
            Piece::Hole(name) => index_of(name, pattern).map(NamePart::Capture),
        });
        Ok(KeyTemplate {
            text: text.into(),
            parts: parts.collect::<Result<_, _>>()?,
        })
    }

    /// The template as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The names that the template can give.
    #[must_use]
    pub fn shape(&self) -> Shape {
        let parts = self.parts.iter().map(|part| match part {
            NamePart::Text(text) => ShapePart::Text(text.clone()),
            // A capture can have slashes.
            NamePart::Capture(_) => ShapePart::Any,
        });
        Shape::new(&self.text, parts)
    }

    /// Appends the resource's name to `into`. Bytes that are not UTF-8 are written as `\xNN`. So two keys can
    /// get the same name, but one key never gets two names.
    pub(super) fn fill(&self, key: &[u8], captured: &Captured, fold_case: bool, into: &mut String) {
        let start = into.len();
        for part in &self.parts {
            match part {
                NamePart::Text(text) => into.push_str(text),
                NamePart::Capture(index) => {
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

fn push_readable(bytes: &[u8], into: &mut String) {
    // For a short key, this check is much faster than one for UTF-8 (`cargo bench --bench peers -- redis-p16`).
    if bytes.is_ascii() {
        // SAFETY: ASCII is valid UTF-8.
        return into.push_str(unsafe { std::str::from_utf8_unchecked(bytes) });
    }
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
        format!("{{{name}}} is not in the rule's keys: {known}")
    })
}

#[cfg(test)]
mod tests {
    use super::{Captured, KeyPattern};

    #[test]
    fn a_pattern_takes_the_same_keys_as_a_regular_expression() {
        let keys = [
            "",
            "a",
            "a:",
            "a:1",
            "a:1:b",
            "a::b",
            "b:1",
            "abcdefgh",
            "abcdefgh:1",
            "abcdefgi:1",
            "1:b",
            ":b",
            "abcde:\u{e9}",
        ];
        for text in [
            "a:{x}",
            "a:{x}*",
            "a:{x}:b",
            "abcdefgh:{x}",
            "abcdefgh:{x}*",
            "{x}:b",
            "{x}",
            "{x}*",
            "*",
            "a:1",
            "abcdefgh",
            "abcde:{x}",
        ] {
            let pattern = KeyPattern::parse(text).unwrap();
            let words = regex::escape(text)
                .replace(r"\{x\}", "([^:]+)")
                .replace(r"\*", "(?:.*)");
            let expression = regex::bytes::Regex::new(&format!("(?s-u)^{words}$")).unwrap();
            for key in keys {
                let mut captured = Captured::new();
                let taken = pattern.take(key.as_bytes(), &mut captured);
                let wanted = expression.captures(key.as_bytes());
                assert_eq!(taken, wanted.is_some(), "{text} {key}");
                if let Some(one) = wanted.and_then(|wanted| Some(wanted.get(1)?.range())) {
                    assert_eq!(captured[..], [one], "{text} {key}");
                }
            }
        }
    }
}

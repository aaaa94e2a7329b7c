//! The patterns by which Redis rules match keys, such as `orders:{id}*`. Their captures fill the resource's name.
//!
//! A capture matches at least one byte. If a colon, a `*` or the end of the pattern follows it, it runs to the key's
//! next colon. If any other fixed text follows it, it ends where that text first appears. A text that ends the pattern
//! must be at the end of the key. So the captures of a key are unambiguous.

mod template;

use std::ops::Range;

use smallvec::SmallVec;

pub(crate) use self::template::KeyTemplate;
use super::short_bytes::{begins_with, colon_or_end};
use crate::decide::rules::foreign_syntax::{ForeignPattern, PatternKind, warning_about_placeholder};
use crate::decide::rules::index::PatternSketch;
use crate::decide::rules::template_syntax::{TEXT_BYTES_MAX, adjacent_captures_error, quoted};

/// A pattern of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyPattern {
    text: Box<str>,
    parts: Box<[KeyPatternPart]>,
    /// Whether the pattern ends with `*`, so that any text may follow.
    is_open: bool,
    captures: Box<[Box<str>]>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum KeyPatternPart {
    Text(String),
    /// One or more bytes, up to the next colon.
    Capture,
    /// One or more bytes, up to the text of the next part.
    CaptureToText,
}

/// Where the captures stand in a key.
pub(super) type KeyCaptures = SmallVec<Range<usize>, 4>;

impl KeyPattern {
    /// Reads a pattern.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the pattern.
    pub(crate) fn parse(text: &str) -> Result<KeyPattern, String> {
        KeyPattern::read(text).map_err(|problem| {
            let foreign = || ForeignPattern::read(text, PatternKind::Key)?.suggestion(is_valid);
            match foreign().or_else(|| suggest_hash_tag(text)) {
                Some(hint) => format!("{problem}; {hint}"),
                None => problem,
            }
        })
    }

    /// A warning if an accepted pattern has the syntax of another tool, or looks like a prefix.
    pub(crate) fn warning(text: &str) -> Option<String> {
        if let Some(foreign) = ForeignPattern::read(text, PatternKind::Key) {
            return Some(foreign.warning(text, is_valid));
        }
        if let Some(warning) = warning_about_placeholder(text) {
            return Some(warning);
        }
        let start = text.strip_suffix([':', '/'])?;
        let literal = format!("{start}{{'{}'}}", &text[start.len()..]);
        Some(format!(
            "{text:?} matches no key that goes on after it; write \"{text}*\", or {literal:?} if you mean only such keys"
        ))
    }

    /// A warning if an unused capture was probably meant as a hash tag of Redis Cluster. That is assumed if the
    /// capture's name looks like a number, or if the pattern requires nothing else of a key.
    pub(crate) fn warning_about_hash_tag(&self, is_used: impl Fn(&str) -> bool) -> Option<String> {
        let is_all = |name: &str| {
            self.text
                .strip_prefix(&format!("{{{name}}}"))
                .is_some_and(|rest| matches!(rest, "*" | ":*" | ".*"))
        };
        let is_number = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_digit())
                || name.bytes().filter(u8::is_ascii_digit).count() > 1
        };
        let is_tag =
            |name: &&str| !name.starts_with('_') && !is_used(name) && (is_number(name) || is_all(name));
        let name = self.captures().find(is_tag)?;
        let with = |new: String| self.text.replace(&format!("{{{name}}}"), &new);
        Some(format!(
            "{{{name}}} is a capture here, which takes any text, not a hash tag; for the hash tag write {:?}, for any text {:?}",
            with(format!("{{{{{name}}}}}")),
            with(format!("{{_{name}}}")),
        ))
    }

    /// The names of the captures, in the order of the key.
    pub(crate) fn captures(&self) -> impl Iterator<Item = &str> {
        self.captures.iter().map(|name| &**name)
    }

    /// Lists the text of each capture in a key. `None` if the key doesn't match, or if all captures run to a colon,
    /// because their texts are then obvious.
    pub(crate) fn show_captures(&self, key: &[u8]) -> Option<String> {
        let mut captured = KeyCaptures::new();
        (self.parts.contains(&KeyPatternPart::CaptureToText) && self.capture(key, &mut captured)).then(|| {
            let show = |(name, range): (&str, Range<usize>)| {
                format!("{{{name}}} is \"{}\"", key[range].escape_ascii())
            };
            self.captures()
                .zip(captured)
                .map(show)
                .collect::<Vec<_>>()
                .join(", ")
        })
    }

    fn read(text: &str) -> Result<KeyPattern, String> {
        if text.is_empty() || text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "{text:?} is not a pattern of keys: it needs 1 to {TEXT_BYTES_MAX} bytes, as in \"orders:{{id}}*\""
            ));
        }
        let mut parts = Vec::new();
        let mut captures = Vec::<Box<str>>::new();
        let mut is_open = false;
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
                '{' if quoted(rest).is_some() => {
                    let (fixed, tail) = quoted(rest).unwrap_or_default();
                    fixed.chars().for_each(|c| push(&mut parts, c));
                    tail
                }
                '{' => {
                    let (name, tail) = read_capture(text, tail)?;
                    if let (Some(KeyPatternPart::Capture), Some(first)) = (parts.last(), captures.last()) {
                        return Err(adjacent_captures_error(first, name));
                    }
                    if captures.iter().any(|known| **known == *name) {
                        return Err(format!("{text:?} has {{{name}}} twice"));
                    }
                    parts.push(KeyPatternPart::Capture);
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
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the pattern matches this key. If so, `captured` has the ranges of the captures.
    #[inline(always)] // each key of a pipeline comes here
    pub(super) fn capture(&self, key: &[u8], captured: &mut KeyCaptures) -> bool {
        captured.clear();
        let mut at = 0;
        for (index, part) in self.parts.iter().enumerate() {
            let end = match part {
                KeyPatternPart::Text(text) if begins_with(&key[at..], text.as_bytes()) => {
                    at += text.len();
                    continue;
                }
                KeyPatternPart::Text(_) => return false,
                KeyPatternPart::Capture => at + colon_or_end(&key[at..]),
                KeyPatternPart::CaptureToText => self.end_of_capture(index, key, at).unwrap_or(at),
            };
            if end == at {
                return false;
            }
            captured.push(at..end);
            at = end;
        }
        self.is_open || at == key.len()
    }

    /// Where the [`KeyPatternPart::CaptureToText`] with this index ends, if it starts at `start`.
    #[inline(never)] // its search needs much room on the stack
    fn end_of_capture(&self, index: usize, key: &[u8], start: usize) -> Option<usize> {
        let Some(KeyPatternPart::Text(text)) = self.parts.get(index + 1) else {
            return None;
        };
        let after = key.get(start + 1..)?;
        let found = match !self.is_open && index + 2 == self.parts.len() {
            true => after.strip_suffix(text.as_bytes())?.len(),
            false => memchr::memmem::find(after, text.as_bytes())?,
        };
        Some(start + 1 + found)
    }

    /// Whether this pattern matches every key that `later` matches. False if that is hard to decide.
    #[must_use]
    pub(crate) fn covers(&self, later: &KeyPattern) -> bool {
        let is_alike = match self.is_open {
            true => starts_with(&later.parts, &self.parts),
            false => self.parts == later.parts && !later.is_open,
        };
        is_alike || self.may_overlap(later) && self.matches_sample(later)
    }

    /// Matches a sample key of `later`, in which special bytes stand for the captures. Then checks that the result
    /// would be the same for any text in those captures.
    fn matches_sample(&self, later: &KeyPattern) -> bool {
        let mut sample = Vec::new();
        let mut captured = KeyCaptures::new();
        for part in &later.parts {
            sample.extend_from_slice(match part {
                KeyPatternPart::Text(text) => text.as_bytes(),
                KeyPatternPart::Capture => &[NO_COLON],
                KeyPatternPart::CaptureToText => &[ANY_BYTES],
            });
        }
        if (later.is_open && !self.is_open) || !self.capture(&sample, &mut captured) {
            return false;
        }
        let mut is_exact = true;
        let captures = self
            .parts
            .iter()
            .enumerate()
            .filter(|(_, part)| !matches!(part, KeyPatternPart::Text(_)));
        captures.zip(captured).all(|((index, part), range)| {
            let taken = &sample[range];
            if *part == KeyPatternPart::CaptureToText {
                // The fixed text could also appear inside a capture of `later`. A following `CaptureToText` would then
                // only match more bytes, but a capture that runs to a colon could fail.
                is_exact &= !taken.contains(&NO_COLON) && !taken.contains(&ANY_BYTES);
                return true;
            }
            let needs_one_byte = self.is_open && index + 1 == self.parts.len();
            is_exact && !taken[..if needs_one_byte { 1 } else { taken.len() }].contains(&ANY_BYTES)
        })
    }

    /// The pattern for the index. Its separator is the colon.
    pub(super) fn sketch(&self) -> PatternSketch {
        let sketch = self
            .parts
            .iter()
            .fold(PatternSketch::default(), |sketch, part| match part {
                KeyPatternPart::Text(text) => sketch.text(text),
                KeyPatternPart::Capture => sketch.gap(),
                KeyPatternPart::CaptureToText => sketch.any(),
            });
        if self.is_open { sketch.any() } else { sketch }
    }

    /// False only if no key fits both patterns.
    pub(super) fn may_overlap(&self, other: &KeyPattern) -> bool {
        match (self.parts.first(), other.parts.first()) {
            (Some(KeyPatternPart::Text(mine)), Some(KeyPatternPart::Text(theirs))) => {
                mine.starts_with(theirs) || theirs.starts_with(mine)
            }
            _ => true,
        }
    }
}

/// These bytes are never a part of UTF-8. In a sample, they stand for a capture without colons, and for any
/// capture.
const NO_COLON: u8 = 0xfe;
const ANY_BYTES: u8 = 0xff;

fn is_valid(text: &str) -> bool {
    KeyPattern::read(text).is_ok()
}

/// The pattern with the braces of its first hash tag doubled, for `{user:{id}}:*` and `{user:42}:*`.
fn suggest_hash_tag(text: &str) -> Option<String> {
    let mut depth = 0;
    let mut start = 0;
    for (at, brace) in text.match_indices(['{', '}']) {
        depth += if brace == "{" { 1 } else { -1 };
        match (brace, depth) {
            ("{", 1) => start = at,
            ("}", 0) if !is_capture_name(&text[start + 1..at]) && at > start + 1 => {
                let meant = format!("{}{{{}}}{}", &text[..start], &text[start..=at], &text[at + 1..]);
                return is_valid(&meant)
                    .then(|| format!("if this is a hash tag, double its braces: write {meant:?}"));
            }
            _ => {}
        }
    }
    None
}

fn is_capture_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

/// Appends one character of fixed text. A capture directly before it becomes a `CaptureToText`, unless `c` is a colon.
fn push(parts: &mut Vec<KeyPatternPart>, c: char) {
    if let Some(last @ KeyPatternPart::Capture) = parts.last_mut().filter(|_| c != ':') {
        *last = KeyPatternPart::CaptureToText;
    }
    match parts.last_mut() {
        Some(KeyPatternPart::Text(text)) => text.push(c),
        _ => parts.push(KeyPatternPart::Text(c.into())),
    }
}

/// Whether every key that fits `parts` starts with a text that fits `start`.
fn starts_with(parts: &[KeyPatternPart], start: &[KeyPatternPart]) -> bool {
    match (parts, start) {
        (_, []) => true,
        ([KeyPatternPart::Text(text), ..], [KeyPatternPart::Text(start)]) => text.starts_with(start),
        ([part, parts @ ..], [first, start @ ..]) => part == first && starts_with(parts, start),
        ([], [_, ..]) => false,
    }
}

/// Reads the name of a capture and its closing brace. Also returns the rest of the pattern.
fn read_capture<'t>(text: &str, inside: &'t str) -> Result<(&'t str, &'t str), String> {
    let (name, tail) = inside
        .split_once('}')
        .ok_or_else(|| format!("{text:?} opens a brace and does not close it"))?;
    if !is_capture_name(name) {
        return Err(format!(
            "{name:?} can't name a part of a key; use letters, digits and _"
        ));
    }
    Ok((name, tail))
}

#[cfg(test)]
mod tests {
    use super::{KeyCaptures, KeyPattern};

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
                let mut captured = KeyCaptures::new();
                let taken = pattern.capture(key.as_bytes(), &mut captured);
                let wanted = expression.captures(key.as_bytes());
                assert_eq!(taken, wanted.is_some(), "{text} {key}");
                if let Some(one) = wanted.and_then(|wanted| Some(wanted.get(1)?.range())) {
                    assert_eq!(captured[..], [one], "{text} {key}");
                }
            }
        }
    }
}

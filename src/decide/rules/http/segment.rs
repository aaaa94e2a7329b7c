//! Parses one segment of an HTTP rule's path pattern: fixed text, a capture such as `{id}`, or a mix of both. It also
//! tests whether two segments can match the same text, which comparisons between rules need.

use std::borrow::Cow;
use std::slice;

use super::mixed::MixedSegment;
use crate::decide::rules::IdType;
use crate::decide::rules::fold::{folded, folds_to_same};
use crate::decide::rules::template_syntax::{adjacent_captures_error, quoted};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PatternSegment {
    Literal(Box<str>),
    /// A capture that matches any segment. Resource templates refer to it by this name.
    Capture(Box<str>),
    /// Fixed text and captures.
    Mixed(Box<MixedSegment>),
}

impl PatternSegment {
    /// Reads the text between two slashes, and adds its captures with a type to `types`. Also returns whether it has
    /// `{*rest}`.
    pub(super) fn read<'p>(
        part: &'p str,
        is_last: bool,
        types: &mut Vec<(&'p str, IdType)>,
    ) -> Result<(PatternSegment, bool), String> {
        if part.is_empty() && is_last {
            return Err(
                "a trailing slash is ignored when paths are matched; leave it out of the pattern".into(),
            );
        }
        if part == "*" || part == "**" {
            return Err(format!(
                "{part} is not a pattern here: {{name}} takes one segment, {{*rest}} the rest"
            ));
        }
        let (texts, names) = split(part, types)?;
        let rest = names.iter().find(|name| name.starts_with('*'));
        match rest {
            Some(name) if !is_last => Err(format!(
                "{{{name}}} takes the rest of the path, so it must come last"
            )),
            Some(name) if names.len() > 1 => Err(format!(
                "{{{name}}} takes the rest of the path, so its segment can have no other capture"
            )),
            _ => Ok((PatternSegment::of(texts, &names)?, rest.is_some())),
        }
    }

    fn of(mut texts: Vec<String>, names: &[&str]) -> Result<PatternSegment, String> {
        let mut names: Vec<Box<str>> = names
            .iter()
            .map(|name| name.trim_start_matches('*').into())
            .collect();
        if names.is_empty() && matches!(&*texts[0], "" | "." | "..") {
            Err("empty segments, . and .. are refused in paths, so no pattern can have them".into())
        } else if names.is_empty() {
            Ok(PatternSegment::Literal(texts.remove(0).into()))
        } else if texts.iter().all(String::is_empty) {
            Ok(PatternSegment::Capture(names.remove(0)))
        } else if texts.iter().any(|text| text.contains(';')) {
            Err("some stores cut a segment at a ;, so it can't stand beside a capture; capture the whole segment".into())
        } else {
            Ok(PatternSegment::Mixed(Box::new(MixedSegment::new(texts, names))))
        }
    }

    /// The names of its captures.
    pub(super) fn names(&self) -> &[Box<str>] {
        match self {
            PatternSegment::Literal(_) => &[],
            PatternSegment::Capture(name) => slice::from_ref(name),
            PatternSegment::Mixed(mixed) => &mixed.names,
        }
    }

    pub(super) fn mixed(&self) -> Option<&MixedSegment> {
        match self {
            PatternSegment::Mixed(mixed) => Some(mixed),
            PatternSegment::Literal(_) | PatternSegment::Capture(_) => None,
        }
    }

    /// See [`MixedSegment::sample`].
    pub(super) fn sample(&self) -> Cow<'_, str> {
        match self {
            PatternSegment::Literal(text) => Cow::Borrowed(text),
            PatternSegment::Capture(_) => "\0".into(),
            PatternSegment::Mixed(mixed) => mixed.sample().into(),
        }
    }

    /// Whether some segment could match both patterns, in any letter case.
    pub(super) fn may_overlap(&self, other: &PatternSegment) -> bool {
        match (self, other) {
            (PatternSegment::Literal(a), PatternSegment::Literal(b)) => folds_to_same(a, b),
            (PatternSegment::Literal(text), PatternSegment::Mixed(mixed))
            | (PatternSegment::Mixed(mixed), PatternSegment::Literal(text)) => mixed.matches(text, true),
            _ => self.starts_like(other) && self.ends_like(other),
        }
    }

    /// Whether some segment could begin with the fixed starts of both patterns, in any letter case.
    pub(super) fn starts_like(&self, other: &PatternSegment) -> bool {
        let mut pairs = folded(self.outer_texts().0).zip(folded(other.outer_texts().0));
        pairs.all(|(a, b)| a == b)
    }

    /// Whether some segment could end with the fixed ends of both patterns, in any letter case.
    pub(super) fn ends_like(&self, other: &PatternSegment) -> bool {
        let backwards = |text| folded(text).rev();
        let mut pairs = backwards(self.outer_texts().1).zip(backwards(other.outer_texts().1));
        pairs.all(|(a, b)| a == b)
    }

    /// The fixed texts at its start and at its end.
    fn outer_texts(&self) -> (&str, &str) {
        match self {
            PatternSegment::Literal(text) => (text, text),
            PatternSegment::Capture(_) => ("", ""),
            PatternSegment::Mixed(mixed) => (mixed.start(), mixed.end()),
        }
    }
}

#[inline]
pub(super) fn same(literal: &str, found: &str, fold_case: bool) -> bool {
    literal == found || (fold_case && folds_to_same(literal, found))
}

/// The fixed texts of a segment, and what stands in the braces between them.
fn split<'p>(
    part: &'p str,
    types: &mut Vec<(&'p str, IdType)>,
) -> Result<(Vec<String>, Vec<&'p str>), String> {
    let mut texts = vec![String::new()];
    let mut names = Vec::<&str>::new();
    let mut rest = part;
    while !rest.is_empty() {
        let last = texts.last_mut().expect("the list starts with one text");
        if let Some((text, after)) = quoted(rest) {
            check_characters(text, &['\\'])?;
            last.push_str(text);
            rest = after;
        } else if let Some((inside, after)) = rest.strip_prefix('{').and_then(|inside| inside.split_once('}'))
        {
            let (name, id_type) = split_type(inside)?;
            types.extend(id_type.map(|id_type| (name, id_type)));
            check_capture_name(name.strip_prefix('*').unwrap_or(name))?;
            if let Some(first) = names.last().filter(|_| last.is_empty()) {
                return Err(adjacent_captures_error(first, name));
            }
            names.push(name);
            texts.push(String::new());
            rest = after;
        } else {
            let end = rest.find('{').filter(|at| *at > 0).unwrap_or(rest.len());
            check_text(&rest[..end], part)?;
            last.push_str(&rest[..end]);
            rest = &rest[end..];
        }
    }
    Ok((texts, names))
}

/// Takes `id:int` apart.
fn split_type(inside: &str) -> Result<(&str, Option<IdType>), String> {
    let Some((name, word)) = inside.split_once(':') else {
        return Ok((inside, None));
    };
    match IdType::named(word.trim()) {
        Some(_) if name.starts_with('*') => Err(format!(
            "{{{name}}} can take several segments, so it can't have a type"
        )),
        Some(id_type) => Ok((name, Some(id_type))),
        None => Err(format!(
            "{{{inside}}} is not a capture: the types are int and uuid, as in {{{name}:{}}}",
            IdType::from_alias(word.trim()).unwrap_or(IdType::Int).word()
        )),
    }
}

pub(crate) fn check_capture_name(name: &str) -> Result<(), String> {
    let sound = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    if !sound {
        return Err(format!(
            "{{{name}}} is not a capture: its name must be a letter, then letters, digits, _ or -, as in {{bucket}} or {{*key}}"
        ));
    }
    if name == "host" {
        return Err("{host} is the request's host; give the capture another name".into());
    }
    Ok(())
}

fn check_text(text: &str, part: &str) -> Result<(), String> {
    if text.contains(['{', '}']) {
        return Err(format!(
            "{part:?} has a brace without its partner; a capture is {{name}}, and a brace in the path is {{'{{'}}"
        ));
    }
    if text.contains('%') {
        return Err(format!(
            "patterns match the decoded path: write {part:?} without percent-encoding, as a space for %20, and {{'%'}} for a %"
        ));
    }
    check_characters(text, &['\\', '?', '#'])
}

fn check_characters(text: &str, refused: &[char]) -> Result<(), String> {
    match text.chars().find(|c| c.is_control() || refused.contains(c)) {
        Some(c) => Err(format!("{c:?} can't be in a path pattern")),
        None => Ok(()),
    }
}

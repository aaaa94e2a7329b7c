//! Path patterns such as `/{bucket}/{*key}`. A pattern matches whole paths: `{name}` takes one segment, and
//! `{*rest}` at the end takes one or more. `path.rs` decodes the paths and refuses ambiguous ones.

use super::path::{Segments, Tail};
use super::request::Tried;
use crate::rules::fold::folds_to_same;
use crate::rules::index::Sketch;

/// A path pattern as the configuration writes it.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Box<str>,
    segments: Box<[Segment]>,
    /// Whether more segments may follow the last one, because it is `{*rest}`.
    takes_rest: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Segment {
    Literal(Box<str>),
    /// Any segment. The name is for templates.
    Capture(Box<str>),
}

impl Pattern {
    /// Reads a pattern.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn parse(text: &str) -> Result<Pattern, String> {
        let body = text.strip_prefix('/').ok_or_else(|| {
            format!("the path pattern {text:?} must start with a slash, as in \"/{{bucket}}/{{*key}}\"")
        })?;
        let (mut segments, mut takes_rest) = (Vec::new(), false);
        let mut parts = body.split('/').peekable();
        if body.is_empty() {
            parts.next(); // the path `/` has no segments
        }
        while let Some(part) = parts.next() {
            let last = parts.peek().is_none();
            let Some(inside) = part.strip_prefix('{').and_then(|p| p.strip_suffix('}')) else {
                check_literal(part, last)?;
                segments.push(Segment::Literal(part.into()));
                continue;
            };
            let name = inside.strip_prefix('*').unwrap_or(inside);
            takes_rest = name != inside;
            check_capture_name(name)?;
            if takes_rest && !last {
                return Err(format!(
                    "{{*{name}}} takes the rest of the path, so it must come last"
                ));
            }
            let capture = Segment::Capture(name.into());
            if segments.contains(&capture) {
                return Err(format!(
                    "the capture {{{name}}} appears twice in {text:?}: give each capture its own name"
                ));
            }
            segments.push(capture);
        }
        Ok(Pattern {
            text: text.into(),
            segments: segments.into(),
            takes_rest,
        })
    }

    /// The pattern of a rule without a path: it matches every path.
    #[must_use]
    pub fn any() -> Pattern {
        Pattern {
            text: "(any path)".into(),
            segments: Box::default(),
            takes_rest: true,
        }
    }

    /// The pattern as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The names of the captures, in the order of the path.
    pub(super) fn captures(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(|segment| match segment {
            Segment::Capture(name) => Some(&**name),
            Segment::Literal(_) => None,
        })
    }

    /// The index of the segment where a capture starts, and whether it takes all following segments too.
    pub(super) fn find_capture(&self, name: &str) -> Option<(usize, bool)> {
        let is_it = |segment: &Segment| matches!(segment, Segment::Capture(known) if **known == *name);
        let index = self.segments.iter().position(is_it)?;
        Some((index, self.takes_rest && index + 1 == self.segments.len()))
    }

    /// Whether every path that `other` matches is matched by this one too.
    pub(super) fn covers(&self, other: &Pattern) -> bool {
        let (mine, theirs) = (self.segments.len(), other.segments.len());
        let long_enough = if self.takes_rest {
            theirs >= mine
        } else {
            theirs == mine && !other.takes_rest
        };
        long_enough
            && self
                .segments
                .iter()
                .zip(&other.segments)
                .all(|(m, t)| matches!(m, Segment::Capture(_)) || m == t)
    }

    /// The pattern without its first slash, for the index.
    pub(super) fn sketch(&self) -> Sketch {
        let mut sketch = Sketch::default();
        for (index, segment) in self.segments.iter().enumerate() {
            sketch = sketch.text(if index == 0 { "" } else { "/" });
            sketch = match segment {
                Segment::Literal(text) => sketch.folded(text),
                Segment::Capture(_) => sketch.gap(),
            };
        }
        match self.takes_rest || self.segments.is_empty() {
            true => sketch.any(),
            false => sketch,
        }
    }

    /// Whether some path could match both patterns.
    pub(super) fn meets(&self, other: &Pattern) -> bool {
        let differ = |pair: (&Segment, &Segment)| match pair {
            (Segment::Literal(a), Segment::Literal(b)) => !folds_to_same(a, b),
            (Segment::Capture(_), _) | (_, Segment::Capture(_)) => false,
        };
        let same_length = self.takes_rest || other.takes_rest || self.segments.len() == other.segments.len();
        same_length && !self.segments.iter().zip(&other.segments).any(differ)
    }

    /// Compares the pattern with a path.
    pub(super) fn fit(&self, segments: &Segments, fold_case: bool) -> Tried {
        let tail = segments.tail.unwrap_or_default();
        self.fit_segments(segments.count(), tail, |i| segments.at(i), fold_case)
    }

    /// Compares the pattern with the `firm` segments of a path and its tail. `path.rs` says why the result is
    /// the same for every backend.
    pub(super) fn fit_segments<'p>(
        &self,
        firm: usize,
        tail: Tail,
        at: impl Fn(usize) -> &'p str,
        fold_case: bool,
    ) -> Tried {
        let wanted = self.segments.len();
        let (least, most) = (firm + tail.least, firm + tail.most);
        if most < wanted || (!self.takes_rest && least > wanted) {
            return Tried::OtherPath;
        }
        let fit = self.fit_literals(wanted.min(firm), at, fold_case);
        let is_certain = match self.takes_rest {
            true => firm + 1 >= wanted && least >= wanted,
            false => firm == wanted && most == wanted,
        };
        match fit {
            Tried::OtherPath => fit,
            _ if is_certain => fit,
            _ => Tried::Shifted,
        }
    }

    fn fit_literals<'p>(&self, count: usize, at: impl Fn(usize) -> &'p str, fold_case: bool) -> Tried {
        let mut fit = Tried::Matches;
        for (i, segment) in self.segments[..count].iter().enumerate() {
            let Segment::Literal(literal) = segment else {
                continue;
            };
            let found = at(i);
            if same(literal, found, fold_case) {
                continue;
            }
            match found.split_once(';') {
                Some((stem, _)) if same(literal, stem, fold_case) => fit = Tried::Parameters,
                _ => return Tried::OtherPath,
            }
        }
        fit
    }
}

fn check_capture_name(name: &str) -> Result<(), String> {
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

fn check_literal(part: &str, last: bool) -> Result<(), String> {
    if part.is_empty() && last {
        return Err("a trailing slash is ignored when paths are matched; leave it out of the pattern".into());
    }
    if part.is_empty() || part == "." || part == ".." {
        return Err("empty segments, . and .. are refused in paths, so no pattern can have them".into());
    }
    if part == "*" || part == "**" {
        return Err(format!(
            "{part} is not a pattern here: {{name}} takes one segment, {{*rest}} the rest"
        ));
    }
    if part.contains(['{', '}']) {
        return Err(format!(
            "a capture takes a whole segment: {part:?} mixes it with text"
        ));
    }
    if part.contains('%') {
        return Err(format!(
            "patterns match the decoded path: write {part:?} without percent-encoding"
        ));
    }
    if let Some(c) = part
        .chars()
        .find(|c| c.is_control() || matches!(c, '\\' | '?' | '#'))
    {
        return Err(format!("{c:?} can't be in a path pattern"));
    }
    Ok(())
}

fn same(literal: &str, found: &str, fold_case: bool) -> bool {
    literal == found || (fold_case && folds_to_same(literal, found))
}

//! The path patterns of HTTP rules, such as `/{bucket}/{*key}`. A pattern matches whole paths: `{name}` captures one
//! segment, and `{*rest}` at the end captures one or more. Both can have fixed text beside them, as in `{name}.csv`
//! (see `mixed.rs`). `{name:int}` has a type (see `typed_path.rs`).
//!
//! `url/path.rs` decodes a request's path first. It splits the path into *firm* segments, which all backends read
//! alike, and a *tail*, of which only the possible numbers of segments are known.

use std::borrow::Cow;
use std::ops::Range;

use super::mixed::MixedSegment;
use super::path::{PathSegments, PathTail};
use super::request::HeadMatch;
use super::segment::{PatternSegment, same};
use crate::decide::rules::IdType;
use crate::decide::rules::foreign_syntax::{ForeignPattern, PatternKind};
use crate::decide::rules::index::PatternSketch;

/// A path pattern as the configuration writes it.
#[derive(Clone, Debug)]
pub struct PathPattern {
    text: Box<str>,
    segments: Box<[PatternSegment]>,
    /// Whether more segments may follow the last one, because it has `{*rest}`.
    takes_rest: bool,
    /// The captures that have a type.
    pub(super) typed: Box<[PathCapture]>,
}

/// The longest path that Linux knows.
const TEXT_BYTES_MAX: usize = 4096;

impl PathPattern {
    /// Reads a pattern.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the pattern.
    pub fn parse(text: &str) -> Result<PathPattern, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "a path pattern can have {TEXT_BYTES_MAX} bytes; write {{*rest}} for its end"
            ));
        }
        PathPattern::read(text).map_err(|problem| with_suggestion(text, problem))
    }

    /// A warning if an accepted pattern has the syntax of another tool.
    pub(crate) fn warning(text: &str) -> Option<String> {
        Some(ForeignPattern::read(text, PatternKind::Path)?.warning(text, is_valid))
    }

    fn read(text: &str) -> Result<PathPattern, String> {
        let body = text.strip_prefix('/').ok_or_else(|| {
            format!("the path pattern {text:?} must start with a slash, as in \"/{{bucket}}/{{*key}}\"")
        })?;
        let mut segments = Vec::<PatternSegment>::new();
        let mut takes_rest = false;
        let mut types = Vec::new();
        let mut parts = body.split('/').peekable();
        if body.is_empty() {
            parts.next(); // the path `/` has no segments
        }
        while let Some(part) = parts.next() {
            let segment;
            (segment, takes_rest) = PatternSegment::read(part, parts.peek().is_none(), &mut types)?;
            segments.push(segment);
        }
        let mut names = segments.iter().flat_map(PatternSegment::names);
        while let Some(name) = names.next() {
            if names.clone().any(|other| other == name) {
                return Err(format!(
                    "the capture {{{name}}} appears twice in {text:?}: give each capture its own name"
                ));
            }
        }
        let untyped = PathPattern {
            text: text.into(),
            segments: segments.into(),
            takes_rest,
            ..PathPattern::any()
        };
        let typed = types.into_iter().filter_map(|(name, id_type)| {
            let id_type = Some(id_type);
            Some(PathCapture {
                id_type,
                ..untyped.find_capture(name)?
            })
        });
        Ok(PathPattern {
            typed: typed.collect(),
            ..untyped
        })
    }

    /// The pattern of a rule without a path: it matches every path.
    #[must_use]
    pub(crate) fn any() -> PathPattern {
        PathPattern {
            text: "(any path)".into(),
            segments: Box::default(),
            takes_rest: true,
            typed: Box::default(),
        }
    }

    /// Whether this is [`PathPattern::any`].
    pub(super) fn is_any(&self) -> bool {
        self.takes_rest && self.segments.is_empty()
    }

    /// The pattern as written.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// The names of the captures, in the order of the path.
    pub(crate) fn captures(&self) -> impl Iterator<Item = &str> {
        self.segments
            .iter()
            .flat_map(PatternSegment::names)
            .map(|name| &**name)
    }

    /// The capture with this name, and its position in the pattern.
    pub(super) fn find_capture(&self, name: &str) -> Option<PathCapture> {
        let typed = self.typed.iter().find(|capture| *capture.name == *name);
        self.segments.iter().enumerate().find_map(|(index, segment)| {
            let place = segment.names().iter().position(|known| **known == *name)?;
            Some(PathCapture {
                name: name.into(),
                segment: index,
                rest: self.is_rest(index),
                inside: segment.mixed().map(|mixed| (mixed.clone(), place)),
                id_type: typed.and_then(|capture| capture.id_type),
            })
        })
    }

    /// The pattern's segment at this index, unless it has `{*rest}`.
    pub(super) fn single_segment(&self, index: usize) -> Option<&PatternSegment> {
        self.segments.get(index).filter(|_| !self.is_rest(index))
    }

    /// Whether a matching path spells the pattern's fixed text without needless percent-encoding. Some routers compare
    /// that text before they decode the path.
    pub(super) fn is_spelled_plainly(&self, path: &PathSegments, fold_case: bool) -> bool {
        if path.escaped.is_empty() {
            return true;
        }
        let mut masked = path.text.clone();
        for at in &path.escaped {
            // No fixed text has a control character.
            masked.replace_range(*at..=*at, "\x01");
        }
        let segment = |index: usize| &masked[path.firm[index].clone()];
        let tail = path.tail.unwrap_or_default();
        self.fit_segments(path.count(), tail, segment, fold_case) == HeadMatch::Matches
    }

    /// The fixed segments with which every matching path begins.
    pub(crate) fn fixed_start(&self) -> String {
        let texts = self.segments.iter().map_while(|segment| match segment {
            PatternSegment::Literal(text) => Some(&**text),
            PatternSegment::Capture(_) | PatternSegment::Mixed(_) => None,
        });
        format!("/{}", texts.collect::<Vec<_>>().join("/"))
    }

    /// Whether the pattern matches paths of any depth.
    pub(crate) fn matches_any_depth(&self) -> bool {
        self.takes_rest
    }

    /// Whether the pattern has fixed text, so that letter case can matter.
    pub(super) fn has_text(&self) -> bool {
        !self
            .segments
            .iter()
            .all(|segment| matches!(segment, PatternSegment::Capture(_)))
    }

    /// Whether a capture shares its segment with fixed text.
    pub(super) fn is_mixed(&self) -> bool {
        self.segments.iter().any(|segment| segment.mixed().is_some())
    }

    fn is_rest(&self, index: usize) -> bool {
        self.takes_rest && index + 1 == self.segments.len()
    }

    /// The last segment, if it has `{*rest}` and fixed text.
    fn mixed_rest(&self) -> Option<&MixedSegment> {
        self.segments.last().filter(|_| self.takes_rest)?.mixed()
    }

    /// Whether every path that `other` matches is matched by this one too.
    pub(super) fn covers(&self, other: &PathPattern) -> bool {
        self.covers_with(other, false)
    }

    /// Like [`PathPattern::covers`]. With `fold_case`, this pattern ignores letter case.
    pub(super) fn covers_with(&self, other: &PathPattern, fold_case: bool) -> bool {
        let mine = self.segments.len();
        let theirs = other.segments.len();
        let long_enough = if self.takes_rest {
            theirs >= mine
        } else {
            theirs == mine && !other.takes_rest
        };
        let covers = |(index, segment): (usize, &PatternSegment)| match segment {
            PatternSegment::Capture(_) => true,
            PatternSegment::Literal(mine) => {
                matches!(&other.segments[index], PatternSegment::Literal(theirs) if same(mine, theirs, fold_case))
            }
            PatternSegment::Mixed(mixed) => {
                let end = if self.is_rest(index) { theirs } else { index + 1 };
                let samples: Vec<_> = other.segments[index..end]
                    .iter()
                    .map(PatternSegment::sample)
                    .collect();
                mixed.matches(&samples.join("/"), fold_case)
            }
        };
        long_enough && self.segments.iter().enumerate().all(covers) && self.covers_types(other)
    }

    /// The pattern without its first slash, in the simplified form that the rule index takes.
    pub(super) fn sketch(&self) -> PatternSketch {
        let mut sketch = PatternSketch::default();
        for (index, segment) in self.segments.iter().enumerate() {
            sketch = sketch.text(if index == 0 { "" } else { "/" });
            let capture = if self.is_rest(index) {
                PatternSketch::any
            } else {
                PatternSketch::gap
            };
            sketch = match segment {
                PatternSegment::Literal(text) => sketch.folded(text),
                PatternSegment::Capture(_) => capture(sketch),
                PatternSegment::Mixed(mixed) => capture(sketch.folded(mixed.start())).folded(mixed.end()),
            };
        }
        match self.segments.is_empty() {
            true => sketch.any(),
            false => sketch,
        }
    }

    /// Whether some path could match both patterns.
    pub(super) fn may_overlap(&self, other: &PathPattern) -> bool {
        let meet = |(index, (a, b)): (usize, (&PatternSegment, &PatternSegment))| match self.is_rest(index)
            || other.is_rest(index)
        {
            true => a.starts_like(b),
            false => a.may_overlap(b),
        };
        let same_length = self.takes_rest || other.takes_rest || self.segments.len() == other.segments.len();
        let last = self.segments.last().zip(other.segments.last());
        same_length
            && self.segments.iter().zip(&other.segments).enumerate().all(meet)
            && last.is_none_or(|(a, b)| a.ends_like(b))
            && !self.types_exclude(other)
            && !other.types_exclude(self)
    }

    /// Compares the pattern with a path.
    pub(super) fn fit(&self, segments: &PathSegments, fold_case: bool) -> HeadMatch {
        let tail = segments.tail.unwrap_or_default();
        self.fit_segments(segments.count(), tail, |i| segments.at(i), fold_case)
    }

    /// Compares the pattern with a path. `firm` is the number of its firm segments, `at` gives each by its index, and
    /// `tail` follows them. `url/path.rs` says why the result is the same for every backend.
    pub(super) fn fit_segments<'p>(
        &self,
        firm: usize,
        tail: PathTail,
        at: impl Fn(usize) -> &'p str,
        fold_case: bool,
    ) -> HeadMatch {
        let wanted = self.segments.len();
        let least = firm + tail.min_segments;
        let most = firm + tail.max_segments;
        if most < wanted || (!self.takes_rest && least > wanted) {
            return HeadMatch::OtherPath;
        }
        let mixed_rest = self.mixed_rest();
        let single = wanted - usize::from(mixed_rest.is_some());
        let mut fit = self.fit_each(single.min(firm), &at, fold_case);
        if let Some(mixed) = mixed_rest
            && fit != HeadMatch::OtherPath
        {
            match fit_rest(mixed, single..firm, tail, at, fold_case) {
                HeadMatch::Matches => {}
                other => fit = other,
            }
        }
        let is_certain = match self.takes_rest {
            true => firm + 1 >= wanted && least >= wanted,
            false => firm == wanted && most == wanted,
        };
        match fit {
            HeadMatch::OtherPath => fit,
            _ if is_certain => fit,
            _ => HeadMatch::Shifted,
        }
    }

    /// Compares the first `count` segments of the pattern with those of the path, one by one.
    fn fit_each<'p>(&self, count: usize, at: impl Fn(usize) -> &'p str, fold_case: bool) -> HeadMatch {
        let mut fit = HeadMatch::Matches;
        for (i, segment) in self.segments[..count].iter().enumerate() {
            let one = match segment {
                PatternSegment::Capture(_) => continue,
                PatternSegment::Literal(literal) => fit_literal(literal, at(i), fold_case),
                PatternSegment::Mixed(mixed) => mixed.fit(at(i), fold_case),
            };
            match one {
                HeadMatch::Matches => {}
                HeadMatch::OtherPath => return one,
                _ => fit = one,
            }
        }
        fit
    }
}

/// The place of a capture in its pattern.
#[derive(Clone, Debug)]
pub(super) struct PathCapture {
    pub(super) name: Box<str>,
    /// The index of the segment where the capture starts.
    pub(super) segment: usize,
    /// Whether the capture includes all following segments too.
    pub(super) rest: bool,
    /// If the capture shares its segment with fixed text: the segment's pattern, and the capture's index in it.
    pub(super) inside: Option<(MixedSegment, usize)>,
    pub(super) id_type: Option<IdType>,
}

impl PathCapture {
    /// Whether the capture matches whole segments, with no fixed text beside it.
    pub(super) fn is_whole(&self) -> bool {
        self.inside.is_none()
    }

    /// The captured part of `text`, which holds the capture's segments. `None` if they don't match the pattern.
    pub(super) fn cut<'t>(&self, text: &'t str, fold_case: bool) -> Option<Cow<'t, str>> {
        match &self.inside {
            Some((mixed, index)) => mixed.capture(*index, text, fold_case),
            None => Some(text.into()),
        }
    }
}

#[inline]
fn fit_literal(literal: &str, found: &str, fold_case: bool) -> HeadMatch {
    if same(literal, found, fold_case) {
        return HeadMatch::Matches;
    }
    match found.split_once(';') {
        Some((stem, _)) if same(literal, stem, fold_case) => HeadMatch::Parameters,
        _ => HeadMatch::OtherPath,
    }
}

/// Compares the pattern `start{*rest}end` with the end of a path: the segments in the range `firm`, then the tail.
fn fit_rest<'p>(
    mixed: &MixedSegment,
    firm: Range<usize>,
    tail: PathTail,
    at: impl Fn(usize) -> &'p str,
    fold_case: bool,
) -> HeadMatch {
    if firm.is_empty() {
        return HeadMatch::Shifted;
    }
    let first = at(firm.start);
    if !mixed.fits_first(first, fold_case) {
        return HeadMatch::OtherPath;
    }
    let fit = match firm.len() {
        1 => mixed.fit(first, fold_case),
        _ => mixed.fit_last(at(firm.end - 1), fold_case),
    };
    // How a path with a tail ends depends on the backend.
    match tail.max_segments > 0 && (fit == HeadMatch::OtherPath || !mixed.end().is_empty()) {
        true => HeadMatch::Shifted,
        false => fit,
    }
}

fn is_valid(text: &str) -> bool {
    PathPattern::read(text).is_ok()
}

/// Adds a hint to the error of an invalid pattern: the pattern that its author probably meant.
fn with_suggestion(text: &str, problem: String) -> String {
    // The problem is not shown for a URL, because it could repeat a password.
    if let Some((_, place)) = text.split_once("://").filter(|_| !text.starts_with('/')) {
        let place = place.rsplit('@').next().unwrap_or_default();
        if text.starts_with("s3") {
            return format!("a path pattern must start with a slash, and this is a URL; write \"/{place}\"");
        }
        let path = place.find('/').map_or("/{*rest}", |at| &place[at..]);
        let path = path.split('?').next().unwrap_or_default();
        return format!(
            "a path pattern must start with a slash, and this is a URL; write {path:?}, and the host under match.host"
        );
    }
    if let Some((path, query)) = text.split_once('?')
        && query.starts_with(char::is_alphabetic)
        && (query.contains('=') || query.chars().all(char::is_alphabetic))
        && is_valid(path)
    {
        return format!(
            "a query can't be in a path pattern; write {path:?}, and the fields under match.query"
        );
    }
    if let Some(folder) = text
        .strip_suffix('/')
        .filter(|folder| is_valid(folder) && *folder != "/")
    {
        let below = format!("{folder}/{{*rest}}");
        if is_valid(&below) {
            return format!("{problem}, or write {below:?} for all that is below it");
        }
    }
    match ForeignPattern::read(text, PatternKind::Path).and_then(|foreign| foreign.suggestion(is_valid)) {
        Some(hint) => format!("{problem}; {hint}"),
        None => problem,
    }
}

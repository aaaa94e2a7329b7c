//! A segment of a path pattern that has both fixed text and captures, such as `order_{id}_{part}`.
//!
//! A capture matches at least one character, and ends where the next fixed text first appears. The last fixed text
//! must be at the end of the segment. So `order_1_a_b` gives `id` = `1` and `part` = `a_b`. This makes the captures
//! unambiguous, and it rejects no segment that another way of splitting would accept.

use std::borrow::Cow;
use std::ops::Range;

use super::request::HeadMatch;
use crate::decide::rules::fold::folded;

/// Captures, and the fixed texts around them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MixedSegment {
    /// The names of the captures: at least one.
    pub(super) names: Box<[Box<str>]>,
    /// The text before each capture, and the text after the last one. Only the outer two can be empty.
    texts: Box<[Box<str>]>,
    folded_texts: Box<[Box<str>]>,
}

impl MixedSegment {
    pub(super) fn new(texts: Vec<String>, names: Vec<Box<str>>) -> MixedSegment {
        MixedSegment {
            names: names.into(),
            folded_texts: texts.iter().map(|text| folded(text).collect()).collect(),
            texts: texts.into_iter().map(Into::into).collect(),
        }
    }

    /// The fixed text before the first capture.
    pub(super) fn start(&self) -> &str {
        &self.texts[0]
    }

    /// The fixed text after the last capture.
    pub(super) fn end(&self) -> &str {
        &self.texts[self.names.len()]
    }

    /// The pattern with a NUL in place of each capture. No fixed text has a NUL. So if another pattern matches this
    /// sample, it matches every segment that this pattern matches.
    pub(super) fn sample(&self) -> String {
        self.texts.join("\0")
    }

    /// Whether the text matches, without special treatment of `;`.
    pub(super) fn matches(&self, text: &str, fold_case: bool) -> bool {
        self.matcher(text, fold_case).capture(0).is_some()
    }

    /// Matches a segment. Some backends cut a segment at a `;`, which changes its captures or its rule. So the
    /// result for a segment with a `;` is uncertain if it matches with or without the cut.
    pub(super) fn fit(&self, segment: &str, fold_case: bool) -> HeadMatch {
        let matcher = self.matcher(segment, fold_case);
        match matcher.last_capture_start(|_, _| {}) {
            Some(start) => matcher.fit_end(start + 1),
            None => HeadMatch::OtherPath,
        }
    }

    /// Whether the first of several segments fits `start{*rest}end`.
    pub(super) fn fits_first(&self, segment: &str, fold_case: bool) -> bool {
        let matcher = self.matcher(segment, fold_case);
        matcher.has_at(0, &matcher.texts[0])
    }

    /// Compares the last of several segments with `start{*rest}end`.
    pub(super) fn fit_last(&self, segment: &str, fold_case: bool) -> HeadMatch {
        match self.end().is_empty() {
            true => HeadMatch::Matches,
            false => self.matcher(segment, fold_case).fit_end(0),
        }
    }

    /// The part of `text` that the capture with this index matches. `None` if the text doesn't match the pattern.
    pub(super) fn capture<'t>(&self, index: usize, text: &'t str, fold_case: bool) -> Option<Cow<'t, str>> {
        let matcher = self.matcher(text, fold_case);
        let range = matcher.capture(index)?;
        Some(match matcher.found {
            Cow::Borrowed(text) => text[range].into(),
            Cow::Owned(text) => text[range].to_owned().into(),
        })
    }

    /// Folding can change the length of a text, so the text is folded before it is split. Otherwise two names that
    /// fold to the same text could be split at different places. ASCII keeps its length, and needs no copy.
    fn matcher<'t>(&self, text: &'t str, fold_case: bool) -> SegmentMatcher<'_, 't> {
        SegmentMatcher {
            texts: if fold_case {
                &self.folded_texts
            } else {
                &self.texts
            },
            found: match fold_case && !text.is_ascii() {
                true => Cow::Owned(folded(text).collect()),
                false => Cow::Borrowed(text),
            },
            fold_case,
        }
    }
}

/// A part of a path, and the fixed texts that it is compared with.
struct SegmentMatcher<'m, 't> {
    texts: &'m [Box<str>],
    /// The text from the request's path.
    found: Cow<'t, str>,
    fold_case: bool,
}

impl SegmentMatcher<'_, '_> {
    fn capture(&self, wanted: usize) -> Option<Range<usize>> {
        let mut earlier = None;
        let start = self.last_capture_start(|index, range| {
            if index == wanted {
                earlier = Some(range);
            }
        })?;
        let end = self.end_before(self.found.len()).filter(|end| *end > start)?;
        Some(earlier.unwrap_or(start..end))
    }

    /// Finds all fixed texts but the last one, and calls `each` with the range of each capture between them.
    fn last_capture_start(&self, mut each: impl FnMut(usize, Range<usize>)) -> Option<usize> {
        let first = &self.texts[0];
        let mut start = self.has_at(0, first).then_some(first.len())?;
        for (index, text) in self.texts[1..self.texts.len() - 1].iter().enumerate() {
            let end = (start + 1..self.found.len()).find(|at| self.has_at(*at, text))?;
            each(index, start..end);
            start = end + text.len();
        }
        Some(start)
    }

    /// Matches the last fixed text, which must not begin before `earliest`. Every `;` is tried as the segment's end,
    /// because a backend may keep a `;` that was sent as `%3B` and cut the segment at the next `;`.
    fn fit_end(&self, earliest: usize) -> HeadMatch {
        let fits = |cut| self.end_before(cut).is_some_and(|at| at >= earliest);
        let mut cuts = memchr::memchr_iter(b';', self.found.as_bytes()).peekable();
        match (cuts.peek().is_some(), fits(self.found.len())) {
            (false, true) => HeadMatch::Matches,
            (true, whole) if whole || cuts.any(fits) => HeadMatch::Parameters,
            _ => HeadMatch::OtherPath,
        }
    }

    /// Where the last fixed text begins, if it ends at `cut`.
    fn end_before(&self, cut: usize) -> Option<usize> {
        let last = &self.texts[self.texts.len() - 1];
        cut.checked_sub(last.len()).filter(|at| self.has_at(*at, last))
    }

    fn has_at(&self, at: usize, text: &str) -> bool {
        let found = self.found.as_bytes().get(at..at + text.len());
        found.is_some_and(|found| match self.fold_case {
            true => found.eq_ignore_ascii_case(text.as_bytes()),
            false => found == text.as_bytes(),
        })
    }
}

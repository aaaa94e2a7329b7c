//! Checks the typed captures of a path pattern, as in `/orders/{id:int}`. A type gives all spellings of an id the same
//! name, so `/orders/007` and `/orders/7` are the same resource. A value of another type doesn't match the rule.

use std::borrow::Cow;

use super::path::PathSegments;
use super::pattern::{PathCapture, PathPattern};
use super::segment::PatternSegment;
use super::select::{InvalidValueError, shown};
use crate::decide::rules::IdType;

impl PathPattern {
    #[inline]
    pub(super) fn has_types(&self) -> bool {
        !self.typed.is_empty()
    }

    /// The first capture whose value has another type. The path must fit the pattern.
    pub(super) fn type_mismatch(&self, path: &PathSegments, fold_case: bool) -> Option<&PathCapture> {
        self.typed.iter().find(|capture| {
            let segment = path.at(capture.segment);
            // A path with a `;` is ambiguous. It is refused for that reason later, when its resource is named.
            let stem = segment.split(';').next().unwrap_or(segment);
            capture.id_in(stem, fold_case).is_none()
        })
    }

    pub(super) fn type_mismatch_error(
        &self,
        capture: &PathCapture,
        path: &PathSegments,
        fold_case: bool,
    ) -> InvalidValueError {
        let segment = path.at(capture.segment);
        let value = capture.cut(segment, fold_case).unwrap_or(segment.into());
        InvalidValueError(format!(
            "the path has {} where {} needs {}; if that is a route of the API, give it a rule with this fixed text",
            shown(&value),
            self.as_str(),
            capture.id_type.map_or("an id", IdType::description)
        ))
    }

    /// Whether this pattern is meant for a value that `refused`, a typed capture of another pattern, has rejected.
    /// That is so if this pattern has fixed text or a type in the same segment.
    pub(super) fn expects_other_than(&self, refused: &PathCapture) -> bool {
        let has_type = self.typed.iter().any(|own| own.segment == refused.segment);
        match self.single_segment(refused.segment) {
            Some(PatternSegment::Literal(_)) => true,
            Some(PatternSegment::Mixed(mixed)) => has_type || refused.sample() != mixed.sample(),
            Some(PatternSegment::Capture(_)) => has_type,
            None => false,
        }
    }

    /// Whether each path of `other` has values of the right types for this pattern.
    pub(super) fn covers_types(&self, other: &PathPattern) -> bool {
        self.typed
            .iter()
            .all(|own| match other.single_segment(own.segment) {
                Some(PatternSegment::Literal(text)) => own.id_in(text, false).is_some(),
                _ => other.typed.iter().any(|theirs| own.matches_same_values(theirs)),
            })
    }

    /// Whether the patterns share no path: where this pattern needs an id, `other` has fixed text that is no valid id.
    pub(super) fn types_exclude(&self, other: &PathPattern) -> bool {
        let whole = self.typed.iter().filter(|own| own.is_whole());
        whole
            .filter_map(|own| own.id_type.zip(other.single_segment(own.segment)))
            .any(|(id_type, segment)| match segment {
                PatternSegment::Literal(text) => id_type.name_of_text(text).is_none(),
                PatternSegment::Mixed(mixed) => {
                    mixed.sample().contains(|c| c != '\0' && !id_type.may_contain(c))
                }
                PatternSegment::Capture(_) => false,
            })
    }
}

impl PathCapture {
    /// The canonical spelling of the id in a segment. `None` if the capture has no type, or the value has another one.
    pub(super) fn id_in<'s>(&self, segment: &'s str, fold_case: bool) -> Option<Cow<'s, str>> {
        let id_type = self.id_type?;
        match self.cut(segment, fold_case)? {
            Cow::Borrowed(value) => id_type.name_of_text(value),
            Cow::Owned(value) => Some(id_type.name_of_text(&value)?.into_owned().into()),
        }
    }

    /// Whether both captures match the same values at the same position.
    fn matches_same_values(&self, other: &PathCapture) -> bool {
        let place = |capture: &PathCapture| {
            let index = capture.inside.as_ref().map(|(_, index)| *index);
            (capture.segment, capture.sample(), index, capture.id_type)
        };
        place(self) == place(other)
    }

    /// The pattern of the capture's segment, with a NUL in place of each capture.
    fn sample(&self) -> String {
        self.inside
            .as_ref()
            .map_or("\0".into(), |(mixed, _)| mixed.sample())
    }
}

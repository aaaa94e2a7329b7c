//! The templates from which HTTP rules build the names of resources, such as `bucket/{bucket}`.
//!
//! The placeholders are the captures of the path, the rule's named captures, `{host}`, `{header.NAME}` and
//! `{query.NAME}`. A capture of one segment never has a slash, so a slash between two such captures keeps names apart.
//! Other placeholders can hold any text, so two resources can get the same name. They then count as one resource, so
//! the gate refuses too many writes, never too few.
//!
//! But one resource must never get two names. So a request is refused if backends could read it in different ways.
//! Only a `+` in the query is too common for that. It can mean a space or itself, so both names are fenced.

use std::borrow::Cow;

use super::capture::NamedCapture;
use super::field_value::{NamingError, ambiguous, bad_request, header_value, host, query_value};
use super::ids::{CapturedIds, IdCombination};
use super::path::PathSegments;
use super::pattern::{PathCapture, PathPattern};
use super::query::PlusMeaning;
use super::request::RequestView;
use crate::decide::rules::fold::fold;
use crate::decide::rules::shape::{NameShape, ShapePart};
use crate::decide::rules::template_syntax::{TemplatePiece, list_captures, split};

/// How a rule names its resource.
#[derive(Clone, Debug)]
pub struct ResourceTemplate {
    text: Box<str>,
    parts: Box<[TemplatePart]>,
    /// The named captures of the rule that the template uses.
    captures: Box<[NamedCapture]>,
}

#[derive(Clone, Debug)]
enum TemplatePart {
    Text(Box<str>),
    Capture(PathCapture),
    /// The named capture with this index.
    Named(usize),
    Host,
    Header(Box<str>),
    Query(Box<str>),
}

impl ResourceTemplate {
    /// Reads a template for the captures of `pattern`.
    /// `named` are the rule's further captures.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the template.
    pub fn parse(
        text: &str,
        pattern: &PathPattern,
        named: &[NamedCapture],
    ) -> Result<ResourceTemplate, String> {
        let pieces = split(text)?;
        let is_used = |capture: &&NamedCapture| {
            let mut pieces = pieces.iter();
            pieces.any(|piece| matches!(piece, TemplatePiece::Placeholder(name) if **name == *capture.name))
        };
        let captures: Box<[_]> = named.iter().filter(is_used).cloned().collect();
        let parts = pieces.iter().map(|piece| match *piece {
            TemplatePiece::Text(text) => Ok(TemplatePart::Text(text.into())),
            TemplatePiece::Placeholder(name) => {
                match captures.iter().position(|capture| *capture.name == *name) {
                    Some(index) => Ok(TemplatePart::Named(index)),
                    None => read_source(name, pattern),
                }
            }
        });
        Ok(ResourceTemplate {
            text: text.into(),
            parts: parts.collect::<Result<_, _>>()?,
            captures,
        })
    }

    #[inline]
    pub(super) fn captures(&self) -> &[NamedCapture] {
        &self.captures
    }

    /// Whether the request's host is a part of the name.
    pub(crate) fn has_host(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, TemplatePart::Host))
    }

    /// The template as written.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// The names that the template can give.
    #[must_use]
    pub(crate) fn shape(&self) -> NameShape {
        let parts = self.parts.iter().map(|part| match part {
            TemplatePart::Text(text) => ShapePart::Text(text.clone()),
            TemplatePart::Capture(PathCapture { rest: false, .. }) | TemplatePart::Host => ShapePart::Segment,
            TemplatePart::Named(index) if self.captures[*index].id_type.is_some() => ShapePart::Segment,
            TemplatePart::Capture(_)
            | TemplatePart::Named(_)
            | TemplatePart::Header(_)
            | TemplatePart::Query(_) => ShapePart::Any,
        });
        let mut shape = NameShape::new(&self.text, parts);
        let in_path = self.parts.iter().filter_map(|part| match part {
            TemplatePart::Capture(capture) => Some((&capture.name, capture.id_type)),
            _ => None,
        });
        let named = self
            .captures
            .iter()
            .map(|capture| (&capture.name, capture.id_type));
        let typed = in_path
            .chain(named)
            .filter_map(|(name, id_type)| Some((name.clone(), id_type?)));
        shape.types = typed.collect();
        shape
    }

    /// Whether the value of this header field is a part of the resource's name.
    pub(super) fn uses_header(&self, name: &str) -> bool {
        self.headers().any(|header| header.eq_ignore_ascii_case(name))
    }

    /// The header fields whose values are parts of the resource's name.
    pub(super) fn headers(&self) -> impl Iterator<Item = &str> {
        let own = self.parts.iter().filter_map(|part| match part {
            TemplatePart::Header(header) => Some(&**header),
            _ => None,
        });
        own.chain(self.captures.iter().flat_map(NamedCapture::headers))
    }

    /// Whether the name depends on no more of the path than its first `segments` segments.
    pub(super) fn needs_only_first_segments(&self, segments: usize) -> bool {
        let reads_further = |part: &TemplatePart| matches!(part, TemplatePart::Capture(capture) if capture.rest || capture.segment >= segments);
        !self.parts.iter().any(reads_further)
    }

    /// Each way to read a `+` in the query that can give another name.
    #[inline]
    pub(super) fn plus_readings(&self, view: &RequestView<'_>) -> &'static [PlusMeaning] {
        let has_two = view.query.is_some_and(|query| query.contains('+'))
            && self
                .parts
                .iter()
                .any(|part| matches!(part, TemplatePart::Query(_)));
        match has_two {
            true => &[PlusMeaning::Space, PlusMeaning::Itself],
            false => &[PlusMeaning::Space],
        }
    }

    /// All resource names of the request. This allocates each name, so the hot path uses [`ResourceTemplate::fill`].
    pub(super) fn names(
        &self,
        ids: &CapturedIds<'_>,
        view: &RequestView<'_>,
        segments: &PathSegments,
        fold_case: bool,
    ) -> Result<Vec<String>, NamingError> {
        let mut names = Vec::new();
        for ids in ids.combinations() {
            for plus in self.plus_readings(view) {
                let mut name = String::new();
                self.fill(view, (segments, ids, *plus), fold_case, &mut name)?;
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Appends the resource's name to `into`. After an error, `into` can have a part of the name.
    pub(super) fn fill(
        &self,
        view: &RequestView<'_>,
        (segments, ids, plus): (&PathSegments, IdCombination<'_>, PlusMeaning),
        fold_case: bool,
        into: &mut String,
    ) -> Result<(), NamingError> {
        let start = into.len();
        let fields = view.request.fields;
        for part in &self.parts {
            match part {
                TemplatePart::Text(text) => into.push_str(text),
                TemplatePart::Capture(capture) if capture.id_type.is_some() => {
                    let id = capture.id_in(segments_of(capture, segments)?, fold_case);
                    into.push_str(
                        &id.ok_or(bad_request("a segment that names the resource has another type"))?,
                    );
                }
                TemplatePart::Capture(capture) if capture.is_whole() => {
                    into.push_str(segments_of(capture, segments)?)
                }
                TemplatePart::Capture(capture) => {
                    into.push_str(&mixed_capture_text(capture, segments, fold_case)?)
                }
                TemplatePart::Named(index) => {
                    into.push_str(ids.id(*index).ok_or(bad_request("an id is missing"))?)
                }
                TemplatePart::Host => host(view.request.host, fields)?.push(into),
                TemplatePart::Header(name) => into.push_str(header_value(fields, name)?),
                TemplatePart::Query(name) => {
                    into.push_str(&query_value(view.query.unwrap_or(""), name, plus)?)
                }
            }
        }
        if fold_case {
            fold(into, start);
            if segments.keeps_slashes {
                let name = into[start..].replace("%2f", "%2F");
                into.replace_range(start.., &name);
            }
        }
        Ok(())
    }
}

/// Parses a placeholder that is not one of the rule's named captures.
fn read_source(name: &str, pattern: &PathPattern) -> Result<TemplatePart, String> {
    if name == "host" {
        return Ok(TemplatePart::Host);
    }
    if let Some(header) = name.strip_prefix("header.") {
        if !is_field_name(header) {
            return Err(format!("{header:?} is not the name of a header field"));
        }
        if header.eq_ignore_ascii_case("host") {
            return Err("for the host, write {host}, without header.".into());
        }
        return Ok(TemplatePart::Header(header.into()));
    }
    if let Some(query) = name.strip_prefix("query.") {
        if query.is_empty() {
            return Err("{query.} lacks the name of a query field, as in {query.bucket}".into());
        }
        return Ok(TemplatePart::Query(query.into()));
    }
    if let Some((name, _)) = name
        .split_once(':')
        .filter(|(name, _)| pattern.find_capture(name).is_some())
    {
        return Err(format!(
            "a type belongs in the rule's path; here, write {{{name}}}"
        ));
    }
    let plain = name.strip_prefix('*').unwrap_or(name);
    match pattern.find_capture(plain) {
        Some(capture) => Ok(TemplatePart::Capture(capture)),
        None => Err(format!(
            "{{{name}}} is not in the rule's path: {}; {{host}}, {{header.NAME}} and {{query.NAME}} may also be used, and the names under the rule's key captures",
            list_captures(pattern.as_str(), pattern.captures())
        )),
    }
}

/// Whether `name` can be the name of a header field.
#[must_use]
pub(crate) fn is_field_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

/// The text of a capture that shares its segment with fixed text. Like a whole segment, it must not be `.` or `..`,
/// because backends and lock services build paths from such parts.
fn mixed_capture_text<'s>(
    capture: &PathCapture,
    segments: &'s PathSegments,
    fold_case: bool,
) -> Result<Cow<'s, str>, NamingError> {
    let is_odd = |part: &str| matches!(part, "" | "." | "..");
    let text = capture.cut(segments_of(capture, segments)?, fold_case);
    text.filter(|text| !text.split('/').any(is_odd)).ok_or(ambiguous(
        "the part of the path that names the resource is . or .., or starts or ends with a slash",
    ))
}

/// The text of the path's segments in which a capture lies.
pub(super) fn segments_of<'s>(
    capture: &PathCapture,
    segments: &'s PathSegments,
) -> Result<&'s str, NamingError> {
    let segment = capture.segment;
    let text = match (capture.rest, segments.tail) {
        (false, _) => segments.at(segment),
        (true, None) => segments.from(segment),
        (true, Some(_)) => {
            return Err(ambiguous(
                "the part of the path that names the resource has an empty segment, an encoded slash or a control character",
            ));
        }
    };
    match memchr::memchr2(b';', b'\\', text.as_bytes()) {
        None => Ok(text),
        Some(_) if segments.is_key && capture.rest => Ok(text),
        Some(_) if text.contains(';') => Err(ambiguous("a segment that names the resource has a ;")),
        // Only an S3 key can have a backslash here. A store on Windows could treat it as the segment's end.
        Some(_) => Err(ambiguous("a segment that names the resource has a backslash")),
    }
}

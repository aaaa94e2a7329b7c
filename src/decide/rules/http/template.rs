//! Templates for the names of resources, such as `bucket/{bucket}`.
//!
//! A template has fixed texts, and between them parts of the request: captures of the path, the rule's named
//! captures, `{host}`, `{header.NAME}` and `{query.NAME}`. A capture of one segment never has a slash, so a slash between two
//! such captures keeps names apart. Other parts can have any text. Then two resources can get the same name
//! and share a fence, which refuses too many writes, never too few. But one resource must never get two
//! names. Therefore requests are refused here if backends could read them in different ways. Only a `+` in the query
//! is too common for that: such a request gets the name of each reading.

use std::borrow::Cow;

use super::capture::NamedCapture;
use super::field_value::{Unnamed, ambiguous, bad, header_value, host, query_value};
use super::ids::{Combination, Ids};
use super::path::Segments;
use super::pattern::{Capture, Pattern};
use super::query::Plus;
use super::request::Asked;
use crate::decide::rules::fold::fold;
use crate::decide::rules::pieces::{Piece, list_captures, split};
use crate::decide::rules::shape::{Shape, ShapePart};

/// How a rule names its resource.
#[derive(Clone, Debug)]
pub struct Template {
    text: Box<str>,
    parts: Box<[Part]>,
    /// Those of the rule's named captures that it uses.
    captures: Box<[NamedCapture]>,
}

#[derive(Clone, Debug)]
enum Part {
    Text(Box<str>),
    Capture(Capture),
    /// The named capture with this index.
    Named(usize),
    Host,
    Header(Box<str>),
    Query(Box<str>),
}

impl Template {
    /// Reads a template for the captures of `pattern`.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn parse(text: &str, pattern: &Pattern) -> Result<Template, String> {
        Template::parse_with(text, pattern, &[])
    }

    /// The same for a rule with named captures.
    pub(crate) fn parse_with(
        text: &str,
        pattern: &Pattern,
        named: &[NamedCapture],
    ) -> Result<Template, String> {
        let pieces = split(text)?;
        let is_used = |capture: &&NamedCapture| {
            let mut pieces = pieces.iter();
            pieces.any(|piece| matches!(piece, Piece::Hole(name) if **name == *capture.name))
        };
        let captures: Box<[_]> = named.iter().filter(is_used).cloned().collect();
        let parts = pieces.iter().map(|piece| match *piece {
            Piece::Text(text) => Ok(Part::Text(text.into())),
            Piece::Hole(name) => match captures.iter().position(|capture| *capture.name == *name) {
                Some(index) => Ok(Part::Named(index)),
                None => read_source(name, pattern),
            },
        });
        Ok(Template {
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
        self.parts.iter().any(|part| matches!(part, Part::Host))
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
            Part::Text(text) => ShapePart::Text(text.clone()),
            Part::Capture(Capture { rest: false, .. }) | Part::Host => ShapePart::Segment,
            Part::Named(index) if self.captures[*index].id_type.is_some() => ShapePart::Segment,
            Part::Capture(_) | Part::Named(_) | Part::Header(_) | Part::Query(_) => ShapePart::Any,
        });
        let mut shape = Shape::new(&self.text, parts);
        let in_path = self.parts.iter().filter_map(|part| match part {
            Part::Capture(capture) => Some((&capture.name, capture.id_type)),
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
            Part::Header(header) => Some(&**header),
            _ => None,
        });
        own.chain(self.captures.iter().flat_map(NamedCapture::headers))
    }

    /// Whether so many segments of a path give the whole name.
    pub(super) fn needs_only(&self, segments: usize) -> bool {
        let reads_further = |part: &Part| matches!(part, Part::Capture(capture) if capture.rest || capture.segment >= segments);
        !self.parts.iter().any(reads_further)
    }

    /// Each way to read a `+` in the query that can give another name.
    #[inline]
    pub(super) fn plus_readings(&self, asked: &Asked<'_>) -> &'static [Plus] {
        let has_two = asked.query.is_some_and(|query| query.contains('+'))
            && self.parts.iter().any(|part| matches!(part, Part::Query(_)));
        match has_two {
            true => &[Plus::Space, Plus::Itself],
            false => &[Plus::Space],
        }
    }

    /// All names that the request has. Each allocates, so this is not for a request's usual way.
    pub(super) fn names(
        &self,
        ids: &Ids<'_>,
        asked: &Asked<'_>,
        segments: &Segments,
        fold_case: bool,
    ) -> Result<Vec<String>, Unnamed> {
        let mut names = Vec::new();
        for ids in ids.combinations() {
            for plus in self.plus_readings(asked) {
                let mut name = String::new();
                self.fill(asked, (segments, ids, *plus), fold_case, &mut name)?;
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Appends the resource's name to `into`. After an error, `into` can have a part of the name.
    pub(super) fn fill(
        &self,
        asked: &Asked<'_>,
        (segments, ids, plus): (&Segments, Combination<'_>, Plus),
        fold_case: bool,
        into: &mut String,
    ) -> Result<(), Unnamed> {
        let start = into.len();
        let fields = asked.request.fields;
        for part in &self.parts {
            match part {
                Part::Text(text) => into.push_str(text),
                Part::Capture(capture) if capture.id_type.is_some() => {
                    let id = capture.id_in(segments_of(capture, segments)?, fold_case);
                    into.push_str(&id.ok_or(bad("a segment that names the resource has another type"))?);
                }
                Part::Capture(capture) if capture.is_whole() => {
                    into.push_str(segments_of(capture, segments)?)
                }
                Part::Capture(capture) => into.push_str(&part_of(capture, segments, fold_case)?),
                Part::Named(index) => into.push_str(ids.id(*index).ok_or(bad("an id is missing"))?),
                Part::Host => host(asked.request.host, fields)?.push(into),
                Part::Header(name) => into.push_str(header_value(fields, name)?),
                Part::Query(name) => into.push_str(&query_value(asked.query.unwrap_or(""), name, plus)?),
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

fn read_source(name: &str, pattern: &Pattern) -> Result<Part, String> {
    if name == "host" {
        return Ok(Part::Host);
    }
    if let Some(header) = name.strip_prefix("header.") {
        if !is_field_name(header) {
            return Err(format!("{header:?} is not the name of a header field"));
        }
        if header.eq_ignore_ascii_case("host") {
            return Err("for the host, write {host}, without header.".into());
        }
        return Ok(Part::Header(header.into()));
    }
    if let Some(query) = name.strip_prefix("query.") {
        if query.is_empty() {
            return Err("{query.} lacks the name of a query field, as in {query.bucket}".into());
        }
        return Ok(Part::Query(query.into()));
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
        Some(capture) => Ok(Part::Capture(capture)),
        None => Err(format!(
            "{{{name}}} is not in the rule's path: {}; {{host}}, {{header.NAME}} and {{query.NAME}} may also be used, and the names under the rule's key captures",
            list_captures(pattern.as_str(), pattern.captures())
        )),
    }
}

/// Whether `name` can be the name of a header field.
#[must_use]
pub fn is_field_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

/// What a capture takes of a segment that it shares with fixed text. Like a whole segment, it can't be `.` or
/// `..`: backends and lock services make paths of such parts.
fn part_of<'s>(capture: &Capture, segments: &'s Segments, fold_case: bool) -> Result<Cow<'s, str>, Unnamed> {
    let is_odd = |part: &str| matches!(part, "" | "." | "..");
    let text = capture.cut(segments_of(capture, segments)?, fold_case);
    text.filter(|text| !text.split('/').any(is_odd)).ok_or(ambiguous(
        "the part of the path that names the resource is . or .., or starts or ends with a slash",
    ))
}

/// The segments that a capture stands in.
pub(super) fn segments_of<'s>(capture: &Capture, segments: &'s Segments) -> Result<&'s str, Unnamed> {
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
        // Only a key of S3 can have one. A store on Windows could take it for the segment's end.
        Some(_) => Err(ambiguous("a segment that names the resource has a backslash")),
    }
}

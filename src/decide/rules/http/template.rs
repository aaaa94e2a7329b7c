//! Templates for the names of resources, such as `bucket/{bucket}`.
//!
//! A template has fixed texts, and between them parts of the request: captures of the path, the rule's named
//! captures, `{host}`, `{header.NAME}` and `{query.NAME}`. A capture of one segment never has a slash, so a slash between two
//! such captures keeps names apart. Other parts can have any text. Then two resources can get the same name
//! and share a fence, which refuses too many writes, never too few. But one resource must never get two
//! names. Therefore requests are refused here if backends could read them in different ways. Only a `+` in the query
//! is too common for that: such a request gets the name of each reading.

use std::borrow::Cow;

use httparse::Header;

use super::capture::NamedCapture;
use super::host::{self, Host};
use super::ids::{Combination, Ids};
use super::path::Segments;
use super::pattern::{Capture, Pattern};
use super::query::{Plus, decode, same_key};
use super::request::Asked;
use crate::base::Reason;
use crate::base::field::same_variable;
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

/// Why a resource could not be named.
pub(super) type Unnamed = (Reason, &'static str);

/// Why the names of a request are not known.
pub(super) enum NoNames {
    /// A named capture has no valid id.
    Capture,
    Part(Unnamed),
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
        shape.has_type = self.parts.iter().any(|part| match part {
            Part::Capture(capture) => capture.id_type.is_some(),
            Part::Named(index) => self.captures[*index].id_type.is_some(),
            Part::Text(_) | Part::Host | Part::Header(_) | Part::Query(_) => false,
        });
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

    /// The request with each reading of its query that can give another name.
    #[inline]
    pub(super) fn readings<'a>(&self, asked: &Asked<'a>) -> impl Iterator<Item = Asked<'a>> + use<'a> {
        let has_two = asked.query.is_some_and(|query| query.contains('+'))
            && self.parts.iter().any(|part| matches!(part, Part::Query(_)));
        let plus = Plus::Itself;
        std::iter::once(*asked).chain(has_two.then_some(Asked { plus, ..*asked }))
    }

    /// All names that the request has. Each allocates, so this is not for a request's usual way.
    pub(super) fn names(
        &self,
        asked: &Asked<'_>,
        segments: &Segments,
        fold_case: bool,
    ) -> Result<Vec<String>, NoNames> {
        let mut names = Vec::new();
        for ids in Ids::of(&self.captures, asked)
            .map_err(|_| NoNames::Capture)?
            .combinations()
        {
            for reading in self.readings(asked) {
                let mut name = String::new();
                let filled = self.fill(&reading, (segments, ids), fold_case, &mut name);
                filled.map_err(NoNames::Part)?;
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Appends the resource's name to `into`. After an error, `into` can have a part of the name.
    pub(super) fn fill(
        &self,
        asked: &Asked<'_>,
        (segments, ids): (&Segments, Combination<'_>),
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
                Part::Query(name) => {
                    into.push_str(&query_value(asked.query.unwrap_or(""), name, asked.plus)?)
                }
            }
        }
        if fold_case {
            fold(into, start);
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

fn bad(detail: &'static str) -> Unnamed {
    (Reason::BadRequest, detail)
}

fn ambiguous(detail: &'static str) -> Unnamed {
    (Reason::AmbiguousPath, detail)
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

fn host<'a>(host: &'a str, fields: &[Header<'_>]) -> Result<Host<'a>, Unnamed> {
    let host = Host::read(host).ok_or(bad(
        "the rule names its resource by the host, and the Host field is missing or can't be read",
    ))?;
    if host::others(fields).any(|other| other.is_none_or(|other| !other.same_name(&host))) {
        return Err(ambiguous(
            "the rule names its resource by the host, and a field names another host than Host does",
        ));
    }
    Ok(host)
}

/// The value of the only header field with this name. Fields count too if some backend could take their names
/// for this one.
pub(super) fn header_value<'a>(fields: &[Header<'a>], name: &str) -> Result<&'a str, Unnamed> {
    let alike = || fields.iter().filter(|field| same_variable(field.name, name));
    let field = alike()
        .find(|field| field.name.eq_ignore_ascii_case(name))
        .ok_or(bad("a header field that names the resource is missing"))?;
    if alike().nth(1).is_some() {
        return Err(ambiguous("a header field that names the resource was sent twice"));
    }
    let value = std::str::from_utf8(field.value)
        .map_err(|_| bad("a header field that names the resource is not UTF-8"))?
        .trim_matches([' ', '\t']);
    check_value(value)?;
    Ok(value)
}

/// The value of the only query field with this name. Fields count too if some backend could take their names
/// for this one.
fn query_value<'a>(query: &'a str, name: &str, plus: Plus) -> Result<Cow<'a, str>, Unnamed> {
    if query.contains([';', '#', '\\']) || query.bytes().any(|b| b <= b' ' || b == 0x7f) {
        return Err(ambiguous(
            "the query names the resource and can be read in two ways",
        ));
    }
    let decode =
        |text| decode(text, plus).ok_or(ambiguous("the query names the resource and has a bad encoding"));
    let mut found = None;
    for pair in query.split('&') {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let key = decode(key)?;
        if same_key(&key, name) && found.replace((key == name, value)).is_some() {
            return Err(ambiguous("a query field that names the resource was sent twice"));
        }
    }
    let Some((true, value)) = found else {
        return Err(bad("a query field that names the resource is missing"));
    };
    let value = decode(value)?;
    check_value(&value)?;
    Ok(value)
}

/// Refuses a value that a backend could read as another name.
pub(super) fn check_value(value: &str) -> Result<(), Unnamed> {
    if value.is_empty() {
        return Err(bad("a field that names the resource is empty"));
    }
    let is_odd = value.chars().any(|c| c.is_control() || c == '\\')
        || value.split('/').any(|segment| matches!(segment, "" | "." | ".."));
    match is_odd {
        true => Err(ambiguous(
            "a field that names the resource can be read in two ways",
        )),
        false => Ok(()),
    }
}

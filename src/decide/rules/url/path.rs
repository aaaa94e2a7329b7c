//! Decodes the path of an HTTP request, and refuses every path that a backend could read in another way. Otherwise a
//! client with a stale token could reach a fenced resource under a spelling that the rules map to another resource.
//!
//! [`read`] decodes a path into segments, or says why the path is ambiguous. [`readings`] lists what a
//! backend could make of an ambiguous path, so that the caller can find out whether a rule could match it.
//! This module knows no rules.
//!
//! With [`PathStrictness::Lenient`], a path may have empty segments and encoded slashes (`%2F`). A backend may keep
//! them, drop the empty segments or decode the slashes, and each way gives another number of segments.
//! Therefore a path has two parts:
//!
//! - The *firm* segments stand before the first empty segment and the first encoded slash. All backends read them alike, so
//!   only these segments are compared, and only these can name a resource.
//! - Of the rest, the [`PathTail`], only the smallest and the largest possible number of segments are known.
//!
//! A pattern matches if all of its segments except `{*rest}` are firm, and every backend finds something for
//! `{*rest}`. It does not match if no backend could find a path that fits it. In all other cases the request
//! is refused.
//!
//! The tail can't lead back into the firm part, because `.`, `..`, segments with nothing before a `;`,
//! backslashes and control characters are refused there too, also between encoded slashes.
//!
//! A path that doesn't decode to UTF-8 is ambiguous: overlong forms of `/` and `.` are not UTF-8, and names
//! must be text.

use std::iter;
use std::ops::Range;

use smallvec::SmallVec;

/// Which paths are accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PathStrictness {
    /// Only paths that every backend reads in the same way.
    #[default]
    Strict,
    /// Also paths with empty segments or encoded slashes, if no rule looks at these. If no rule has a path, every path
    /// is accepted.
    Lenient,
}

/// The segments of a path. The buffers are used again for each request.
#[derive(Debug, Default)]
pub(crate) struct PathSegments {
    /// The bytes of an encoded path, until they are checked.
    pub(crate) decoded: Vec<u8>,
    /// The decoded firm part of the path.
    pub(crate) text: String,
    /// Where each firm segment stands in `text`.
    pub(crate) firm: SmallVec<Range<usize>, 12>,
    /// What follows the firm segments. A strict path has no tail.
    pub(crate) tail: Option<PathTail>,
    /// The places in `text` of the characters that were percent-encoded without need.
    pub(crate) escaped: Vec<usize>,
    /// `%2F` is a character of its segment.
    pub(crate) keeps_slashes: bool,
    /// The path is the bucket and the key of an S3 request.
    pub(crate) is_key: bool,
    pub(crate) backslashes: BackslashMode,
}

/// How the backslashes in the keys of one request to S3 are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum BackslashMode {
    /// As ordinary characters. No key has had one so far.
    #[default]
    Unseen,
    /// As ordinary characters. Some key has had one.
    Seen,
    /// As slashes, and several in a row as one.
    Slashes,
}

/// How many segments can follow the firm segments, depending on the backend.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PathTail {
    pub(crate) min_segments: usize,
    pub(crate) max_segments: usize,
}

impl PathSegments {
    /// The number of firm segments. A trailing slash adds none.
    pub(crate) fn count(&self) -> usize {
        self.firm.len()
    }

    /// A firm segment, decoded.
    pub(crate) fn at(&self, index: usize) -> &str {
        &self.text[self.firm[index].clone()]
    }

    /// The segments from `index` to the end of a path without a tail, with the slashes between them.
    pub(crate) fn from(&self, index: usize) -> &str {
        &self.text[self.firm[index].start..self.firm[self.firm.len() - 1].end]
    }

    /// Stores a path without parsing it. Nothing is then known about it, not even the number of its segments.
    pub(crate) fn store_unparsed(&mut self, path: &str) {
        path.clone_into(&mut self.text);
        self.firm.clear();
        self.escaped.clear();
        self.tail = Some(PathTail {
            min_segments: 0,
            max_segments: path.len(),
        });
    }
}

/// Reads `path`, which ends before the query, into `into`.
///
/// # Errors
/// The path is ambiguous. The text says which part a backend could read in another way.
pub(crate) fn read(path: &str, paths: PathStrictness, into: &mut PathSegments) -> Result<(), &'static str> {
    into.firm.clear();
    into.text.clear();
    into.escaped.clear();
    into.tail = None;
    into.is_key = false;
    if !path.starts_with('/') {
        return Err("the target is not a path that starts with a slash");
    }
    let tail = match paths {
        PathStrictness::Strict => None,
        PathStrictness::Lenient => tail_start(path),
    };
    let Some(start) = tail else {
        return read_firm(path, into);
    };
    let (firm, tail) = path.split_at(start);
    if start == 1 && (tail.starts_with('/') || tail.as_bytes().get(..3).is_some_and(is_encoded_slash)) {
        return Err("the path starts with two slashes, so that it could be read as a host and a path");
    }
    into.tail = Some(read_tail(tail, &mut into.decoded)?);
    read_firm(firm, into)
}

/// [`read`] for a store that treats `%2F` as part of a segment, not as a slash. `%2F` stays encoded, in capitals.
///
/// # Errors
/// As for [`read`]. Dots between encoded slashes are refused too, because a store may use the segment as a file path.
pub(crate) fn read_with_kept_slashes(
    path: &str,
    paths: PathStrictness,
    into: &mut PathSegments,
) -> Result<(), &'static str> {
    if !path.as_bytes().windows(3).any(is_encoded_slash) {
        return read(path, paths, into);
    }
    read_tail(path, &mut into.decoded)?;
    read(&path.replace("%2F", "%252F").replace("%2f", "%252F"), paths, into)
}

/// Where the first segment starts that is empty or has an encoded slash. A trailing slash starts no segment.
fn tail_start(path: &str) -> Option<usize> {
    let empty = path.find("//").map(|at| at + 1);
    let encoded = path.as_bytes().windows(3).position(is_encoded_slash);
    let encoded = encoded.and_then(|at| Some(path[..at].rfind('/')? + 1));
    empty.into_iter().chain(encoded).min()
}

fn is_encoded_slash(bytes: &[u8]) -> bool {
    bytes.eq_ignore_ascii_case(b"%2f")
}

fn read_firm(path: &str, into: &mut PathSegments) -> Result<(), &'static str> {
    if is_plain(path.as_bytes()) {
        into.text.push_str(path);
    } else {
        decode(path, false, &mut into.decoded)?;
        into.text
            .push_str(std::str::from_utf8(&into.decoded).map_err(|_| NOT_UTF8)?);
        let bytes = percent_decoded(path).flatten().enumerate();
        let escaped = bytes.filter(|(_, (byte, is_encoded))| *is_encoded && needs_no_encoding(*byte));
        into.escaped.extend(escaped.map(|(at, _)| at));
    }
    let bytes = into.text.as_bytes();
    let mut start = 1;
    for end in memchr::memchr_iter(b'/', bytes).skip(1).chain([bytes.len()]) {
        // Nothing follows a trailing slash, and it names nothing.
        if start < bytes.len() {
            check_segment(&bytes[start..end])?;
            into.firm.push(start..end);
        }
        start = end + 1;
    }
    Ok(())
}

/// Whether a segment can have this character as it is (RFC 3986, 3.3).
fn needs_no_encoding(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@".contains(&byte)
}

fn read_tail(tail: &str, decoded: &mut Vec<u8>) -> Result<PathTail, &'static str> {
    decode(tail, true, decoded)?;
    std::str::from_utf8(decoded).map_err(|_| NOT_UTF8)?;
    let mut max_segments = 0;
    let mut filled = 0;
    for segment in decoded.split(|b| *b == b'/') {
        max_segments += 1;
        if !segment.is_empty() {
            check_segment(segment)?;
            filled += 1;
        }
    }
    // A backend that doesn't decode slashes, and drops empty segments, may find even fewer.
    let undecoded = tail.split('/').filter(|segment| !segment.is_empty()).count();
    Ok(PathTail {
        min_segments: undecoded.min(filled),
        max_segments,
    })
}

/// Percent-decodes a part of a path, and refuses bytes that could be read in another way.
fn decode(path: &str, allows_slash: bool, decoded: &mut Vec<u8>) -> Result<(), &'static str> {
    decoded.clear();
    for byte in percent_decoded(path) {
        let (byte, is_encoded) = byte.ok_or("the path has a bad percent-encoding")?;
        if !(allows_slash && byte == b'/') {
            check_byte(byte, is_encoded)?;
        }
        decoded.push(byte);
    }
    Ok(())
}

/// The bytes of a percent-encoded text, and whether each was encoded. `None` is a `%` without two hex digits
/// after it.
pub(crate) fn percent_decoded(text: &str) -> impl Iterator<Item = Option<(u8, bool)>> {
    let mut rest = text.as_bytes();
    iter::from_fn(move || {
        let (first, tail) = rest.split_first()?;
        rest = tail;
        if *first != b'%' {
            return Some(Some((*first, false)));
        }
        let digit = |index: usize| char::from(*tail.get(index)?).to_digit(16);
        let byte = digit(0).zip(digit(1)).map(|(high, low)| (high * 16 + low) as u8);
        if byte.is_some() {
            rest = &tail[2..];
        }
        Some(byte.map(|byte| (byte, true)))
    })
}

pub(crate) const NOT_UTF8: &str = "the path does not decode to UTF-8";

fn check_byte(byte: u8, encoded: bool) -> Result<(), &'static str> {
    match (byte, encoded) {
        (b'/', true) => Err(
            "the path has an encoded slash (%2F); if the store keeps it inside a name, set encoded_slashes: keep",
        ),
        (b'\\', _) => Err("the path has a backslash"),
        (b'#' | b'?' | b' ', false) => Err("the path has a character that must be encoded"),
        (0..=0x1f | 0x7f, _) => Err("the path has a control character"),
        _ => Ok(()),
    }
}

/// Whether every character stands for itself. There is no early exit, so that the compiler can check many
/// bytes at once.
pub(crate) fn is_plain(path: &[u8]) -> bool {
    path.iter().fold(true, |plain, b| {
        plain & (*b > b' ') & (*b < 0x7f) & (*b != b'%') & (*b != b'\\') & (*b != b'#') & (*b != b'?')
    })
}

/// Refuses segments that a backend may drop or resolve. Some backends cut off a `;` and what follows it, so
/// only the text before the `;` counts.
pub(crate) fn check_segment(segment: &[u8]) -> Result<(), &'static str> {
    if segment.is_empty() {
        return Err("the path has an empty segment");
    }
    // All refused segments start with one of these.
    if !matches!(segment[0], b'.' | b';') {
        return Ok(());
    }
    let stem = memchr::memchr(b';', segment).map_or(segment, |n| &segment[..n]);
    match stem {
        b"" => Err("the path has a segment with nothing before its ;"),
        b"." | b".." => Err("the path has a . or .. segment"),
        _ => Ok(()),
    }
}

/// Two ways in which a backend could read an ambiguous path: with everything resolved, and with nothing
/// resolved. They only serve to find out whether a rule could match. No name is ever made from them.
pub(crate) fn readings(path: &str) -> [Vec<String>; 2] {
    let decoded = percent_decoded(path).map(|byte| byte.map_or(b'%', |(byte, _)| byte));
    let decoded: Vec<u8> = decoded.collect();
    let mut resolved = Vec::new();
    for segment in decoded.split(|b| matches!(b, b'/' | b'\\')) {
        let stem = segment.split(|b| *b == b';').next().unwrap_or_default();
        match stem {
            b"" | b"." => {}
            b".." => drop(resolved.pop()),
            name => resolved.push(String::from_utf8_lossy(name).into_owned()),
        }
    }
    let literal = path.strip_prefix('/').unwrap_or(path);
    [resolved, literal.split('/').map(String::from).collect()]
}

//! A fence's `path_from` key. It names the header field or query field that holds a request's *second path*, such as
//! the target of a move. This file parses the key, and reads a second path from a query.

use super::PathStrictness;
use super::path::{self, PathSegments};
use super::query::{self, PlusMeaning, QueryField};
use crate::base::percent;

/// [`super::HttpFence::path_from`], taken apart.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PathFrom<'a> {
    Header(&'a str),
    /// The query field `name`. The store leaves `prefix` out of the path in that field.
    Query {
        prefix: &'a str,
        name: &'a str,
    },
}

impl<'a> PathFrom<'a> {
    pub(crate) fn of(text: &'a str) -> PathFrom<'a> {
        match text.split_once('?') {
            Some((prefix, name)) => PathFrom::Query { prefix, name },
            None => PathFrom::Header(text),
        }
    }

    /// Whether both read the same field of a request.
    pub(super) fn is_same_field(self, other: PathFrom<'_>) -> bool {
        match (self, other) {
            (PathFrom::Header(mine), PathFrom::Header(theirs)) => mine.eq_ignore_ascii_case(theirs),
            (PathFrom::Query { name, .. }, PathFrom::Query { name: theirs, .. }) => name == theirs,
            _ => false,
        }
    }
}

/// Reads the path in a query field, and puts `prefix` in front of it. False if the query doesn't have the field.
pub(super) fn read_query(
    query: &str,
    (prefix, name): (&str, &str),
    paths: PathStrictness,
    into: &mut PathSegments,
) -> Result<bool, &'static str> {
    let value = match query::find(query, name) {
        QueryField::Absent => return Ok(false),
        QueryField::Unclear => return Err(UNCLEAR),
        QueryField::Once(value) => value,
    };
    let text = query::decode(value, PlusMeaning::Space).ok_or(NOT_A_PATH)?;
    // Hadoop reads `//host/path` as a URL, and `/a,/b` in some fields as a list.
    if !text.starts_with('/') || text.starts_with("//") || text.contains(",/") {
        return Err(NOT_A_PATH);
    }
    let segments: Vec<String> = format!("{prefix}{text}")
        .split('/')
        .map(percent::encoded)
        .collect();
    path::read(&segments.join("/"), paths, into).map_err(|_| NOT_A_PATH)?;
    // Backends differ on whether a + is a space. So the segments from the first + on move to the path's tail, which
    // is the part that no rule compares (see `url/path.rs`).
    if let Some((before, _)) = value.split_once('+') {
        let before = query::decode(before, PlusMeaning::Space).ok_or(NOT_A_PATH)?;
        let firm = prefix.matches('/').count() + before.matches('/').count() - 1;
        let moved = into.count().saturating_sub(firm);
        into.firm.truncate(firm);
        let tail = into.tail.get_or_insert_default();
        tail.min_segments += moved;
        tail.max_segments += moved;
    }
    Ok(true)
}

const UNCLEAR: &str =
    "the query field with the second path was sent twice, in another spelling, or beside a ;";
const NOT_A_PATH: &str = "the second path in the query must be one absolute path, without a host, a backslash, and empty, . or .. segments";

//! A fence's `path_from` key. It names the header field or query field that holds a request's *second path*, such as
//! the target of a move. This file also reads a second path from a query.

use std::sync::LazyLock;

use super::PathStrictness;
use super::path::{self, PathSegments};
use super::query::{self, PlusMeaning, QueryField};
use crate::base::percent;

/// The field of a request that holds a second path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PathFrom {
    /// The header field of this name.
    Header(Box<str>),
    /// A query field.
    Query {
        /// The start of the path, which the store leaves out in that field.
        prefix: Box<str>,
        /// The field's name.
        name: Box<str>,
    },
}

/// WebDAV's field, which the gate checks in each write.
pub(super) static DESTINATION: LazyLock<PathFrom> = LazyLock::new(|| PathFrom::Header("destination".into()));

impl PathFrom {
    pub(super) fn is_header(&self, name: &str) -> bool {
        matches!(self, PathFrom::Header(own) if own.eq_ignore_ascii_case(name))
    }

    /// Whether both read the same field of a request.
    pub(super) fn is_same_field(&self, other: &PathFrom) -> bool {
        match (self, other) {
            (_, PathFrom::Header(theirs)) => self.is_header(theirs),
            (PathFrom::Query { name, .. }, PathFrom::Query { name: theirs, .. }) => name == theirs,
            (PathFrom::Header(_), PathFrom::Query { .. }) => false,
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

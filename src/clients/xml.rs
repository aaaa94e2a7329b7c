//! Extracts single values from the small XML responses of S3 and STS, by a plain text search.

use bytes::Bytes;
use hyper::Response;

/// The text of the first element with this name, as it is written.
pub(super) fn xml_element<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    let body = std::str::from_utf8(response.body()).ok()?;
    let (_, rest) = body.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

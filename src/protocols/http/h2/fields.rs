//! Converts trailers and response heads between HTTP/1.1 and HTTP/2. The gate always speaks HTTP/1.1 to the backend,
//! also for a client that speaks HTTP/2.

use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use super::head::is_connection_specific;

/// Trailers as lines of HTTP/1.1.
pub(super) fn trailer_lines(trailers: &HeaderMap) -> Vec<u8> {
    let mut lines = Vec::new();
    for (name, value) in trailers {
        for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
            lines.extend_from_slice(part);
        }
    }
    lines
}

/// The head of a response in the form of HTTP/2.
pub(super) fn response<'a>(status: u16, fields: impl Iterator<Item = (&'a str, &'a [u8])>) -> Response<()> {
    let mut response = Response::new(());
    // The conversion can't fail, because the response parser accepts only statuses of three digits.
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    *response.headers_mut() = fields_of(fields);
    response
}

/// These fields, except connection-specific fields and those that HTTP/2 can't carry.
pub(super) fn fields_of<'a>(fields: impl Iterator<Item = (&'a str, &'a [u8])>) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in fields {
        if let (Ok(name), Ok(value)) = (
            HeaderName::from_bytes(name.as_bytes()),
            HeaderValue::from_bytes(value),
        ) && !is_connection_specific(&name)
        {
            map.append(name, value);
        }
    }
    map
}

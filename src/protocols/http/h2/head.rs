//! Writes the headers of an HTTP/2 request as an HTTP/1.1 *head*: a request line and header lines. The gate judges and
//! forwards only this text, and `parse_request` reads it as strictly as any other head. So this module refuses only
//! requests whose meaning could change in the conversion. Fields with the same name end up next to each other.

use http::header::{CONTENT_LENGTH, COOKIE, HOST, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};

use super::super::gate_response::HttpRefusal;
use crate::wire::http1::BodyFraming;

/// Fields that are not allowed in HTTP/2 (RFC 9113, 8.2.2). The h2 crate refuses most of them.
const CONNECTION_FIELDS: [&str; 5] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// Appends the head to `out`, and returns how the body is framed for the backend. `is_bodiless` says that the
/// request ended with its head.
///
/// # Errors
/// The head is malformed.
pub(crate) fn write_head(
    out: &mut Vec<u8>,
    parts: &Parts,
    is_bodiless: bool,
) -> Result<BodyFraming, HttpRefusal> {
    let uri = &parts.uri;
    let framing = framing(&parts.headers, is_bodiless)?;
    out.extend_from_slice(parts.method.as_str().as_bytes());
    out.push(b' ');
    if parts.method == Method::CONNECT {
        // The target is only written so that `parse_request` can read the line and refuse the CONNECT.
        out.extend_from_slice(uri.authority().map_or("", |a| a.as_str()).as_bytes());
    } else {
        // The h2 crate requires a :scheme, but keeps it only if there is an :authority.
        if uri.authority().is_some() && !matches!(uri.scheme_str(), Some("http" | "https")) {
            return Err(malformed_request("the :scheme is neither http nor https"));
        }
        let target = uri.path_and_query().map_or("", |p| p.as_str());
        if !target.starts_with('/') && target != "*" {
            return Err(malformed_request("the :path doesn't begin with a slash"));
        }
        out.extend_from_slice(target.as_bytes());
    }
    out.extend_from_slice(b" HTTP/1.1\r\n");
    write_host(out, parts)?;
    write_fields(out, &parts.headers)?;
    if framing == BodyFraming::Chunked {
        field(out, "transfer-encoding", b"chunked");
    } else if framing == BodyFraming::None
        && matches!(parts.method, Method::PUT | Method::POST | Method::PATCH)
    {
        // Some servers require a length for these methods.
        field(out, "content-length", b"0");
    }
    out.extend_from_slice(b"\r\n");
    Ok(framing)
}

/// The body's framing. The h2 crate checks the body against `content-length`, and `parse_request` checks that there is
/// only one such field.
fn framing(headers: &HeaderMap, is_bodiless: bool) -> Result<BodyFraming, HttpRefusal> {
    match headers.get(CONTENT_LENGTH) {
        Some(value) => std::str::from_utf8(value.as_bytes())
            .ok()
            .filter(|text| text.bytes().all(|b| b.is_ascii_digit()))
            .and_then(|text| text.parse().ok())
            .map(BodyFraming::Length)
            .ok_or_else(|| malformed_request("the content-length is not a number")),
        None if is_bodiless => Ok(BodyFraming::None),
        None => Ok(BodyFraming::Chunked),
    }
}

/// Writes `:authority` or the `host` field. If both are there, they must be equal (RFC 9113, 8.3.1).
fn write_host(out: &mut Vec<u8>, parts: &Parts) -> Result<(), HttpRefusal> {
    let authority = parts.uri.authority().map(|a| a.as_str().as_bytes());
    let mut hosts = parts.headers.get_all(HOST).iter().map(|value| value.as_bytes());
    match (authority, hosts.next(), hosts.next()) {
        (_, _, Some(_)) => Err(malformed_request("two host fields")),
        (Some(authority), Some(host), None) if !authority.eq_ignore_ascii_case(host) => {
            Err(malformed_request("the host differs from the :authority"))
        }
        (Some(host), _, None) | (None, Some(host), None) => {
            field(out, "host", host);
            Ok(())
        }
        (None, None, None) => Err(malformed_request("neither :authority nor host")),
    }
}

fn write_fields(out: &mut Vec<u8>, headers: &HeaderMap) -> Result<(), HttpRefusal> {
    if headers.values().any(|value| has_outer_space(value.as_bytes())) {
        return Err(malformed_request("a field's value begins or ends with space"));
    }
    let mut has_cookies = false;
    for (name, value) in headers {
        if name == COOKIE {
            // All cookies are joined into one field, at the position of the first one.
            if !std::mem::replace(&mut has_cookies, true) {
                write_cookies(out, &mut headers.get_all(COOKIE).iter());
            }
            continue;
        }
        if name == HOST {
            continue;
        }
        if is_connection_specific(name) {
            return Err(malformed_request(
                "HTTP/2 does not allow connection-specific header fields",
            ));
        }
        field(out, name.as_str(), value.as_bytes());
    }
    Ok(())
}

/// HTTP/2 clients may send each cookie in its own field. In HTTP/1.1 there is one field for all of them (RFC
/// 9113, 8.2.3).
fn write_cookies<'a>(out: &mut Vec<u8>, cookies: &mut impl Iterator<Item = &'a HeaderValue>) {
    let Some(first) = cookies.next() else { return };
    out.extend_from_slice(b"cookie: ");
    out.extend_from_slice(first.as_bytes());
    for cookie in cookies {
        out.extend_from_slice(b"; ");
        out.extend_from_slice(cookie.as_bytes());
    }
    out.extend_from_slice(b"\r\n");
}

/// Whether a value begins or ends with white space. HTTP/1.1 ignores that space, but in HTTP/2 it makes the request
/// malformed (RFC 9113, 8.2.1).
fn has_outer_space(value: &[u8]) -> bool {
    let is_space = |byte: Option<&u8>| matches!(byte, Some(b' ' | b'\t'));
    is_space(value.first()) || is_space(value.last())
}

/// Whether the field is about the connection, and not about the request.
pub(crate) fn is_connection_specific(name: &HeaderName) -> bool {
    CONNECTION_FIELDS.contains(&name.as_str())
}

fn field(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn malformed_request(detail: &str) -> HttpRefusal {
    HttpRefusal::bad_request(400, detail)
}

#[cfg(test)]
mod tests {
    use super::write_head;
    use crate::wire::http1::{BodyFraming, HeaderStorage, parse_request};
    use http::Request;

    fn written(request: http::request::Builder, is_bodiless: bool) -> Result<(String, BodyFraming), String> {
        let (parts, ()) = request
            .body(())
            .expect("the test's request can be built")
            .into_parts();
        let mut out = Vec::new();
        let framing =
            write_head(&mut out, &parts, is_bodiless).map_err(|response| response.refusal.detail)?;
        Ok((String::from_utf8(out).expect("the test's head is text"), framing))
    }

    #[test]
    fn the_strict_parser_takes_the_written_head() {
        let request = Request::put("https://store.test:9000/b/k%20x?partNumber=1")
            .header("fencing-token", "34")
            .header("cookie", "a=1")
            .header("x-amz-date", "20261129T000000Z")
            .header("cookie", "b=2");
        let (head, framing) = written(request, false).unwrap();
        assert_eq!(
            head,
            "PUT /b/k%20x?partNumber=1 HTTP/1.1\r\nhost: store.test:9000\r\nfencing-token: 34\r\ncookie: a=1; b=2\r\n\
             x-amz-date: 20261129T000000Z\r\ntransfer-encoding: chunked\r\n\r\n"
        );
        assert_eq!(framing, BodyFraming::Chunked);
        let read = parse_request(head.as_bytes(), &mut HeaderStorage::new()).map(|head| head.framing);
        assert_eq!(read, Ok(BodyFraming::Chunked));
    }

    #[test]
    fn two_hosts_are_refused() {
        let request = Request::get("http://a.test/r").header("host", "b.test");
        assert_eq!(
            written(request, true).unwrap_err(),
            "the host differs from the :authority"
        );
        let request = Request::get("http://a.test/r")
            .header("host", "a.test")
            .header("host", "a.test");
        assert_eq!(written(request, true).unwrap_err(), "two host fields");
    }

    #[test]
    fn a_host_field_takes_the_place_of_an_authority() {
        let (head, _) = written(Request::get("/r").header("host", "a.test"), true).unwrap();
        assert_eq!(head, "GET /r HTTP/1.1\r\nhost: a.test\r\n\r\n");
        assert!(written(Request::get("/r"), true).is_err());
    }

    #[test]
    fn space_around_a_value_is_refused() {
        for value in [" 9", "9 ", "\t9", "9\t", " "] {
            for name in ["fencing-token", "x-a", "cookie"] {
                let request = Request::get("http://a.test/r").header(name, value);
                assert!(written(request, true).is_err(), "{name}: {value:?}");
            }
        }
    }

    #[test]
    fn an_empty_put_says_that_it_is_empty() {
        let (head, framing) = written(Request::put("http://a.test/r"), true).unwrap();
        assert!(head.ends_with("content-length: 0\r\n\r\n"), "{head}");
        assert_eq!(framing, BodyFraming::None);
        let (head, _) = written(Request::delete("http://a.test/r"), true).unwrap();
        assert!(!head.contains("content-length"), "{head}");
    }

    #[test]
    fn fields_of_a_connection_and_other_schemes_are_refused() {
        let request = Request::get("http://a.test/r").header("transfer-encoding", "chunked");
        assert!(
            written(request, true)
                .unwrap_err()
                .contains("connection-specific")
        );
        let request = Request::get("ftp://a.test/r");
        assert!(written(request, true).unwrap_err().contains(":scheme"));
    }

    #[test]
    fn a_length_that_is_no_number_is_refused() {
        for length in ["+5", "5, 5", "", "18446744073709551616"] {
            let request = Request::put("http://a.test/r").header("content-length", length);
            assert!(written(request, false).is_err(), "{length}");
        }
    }
}

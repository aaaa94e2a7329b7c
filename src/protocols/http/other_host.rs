//! The HTTP response to a client whose IP address is not in the listener's `allow`. See [`RefusedHost`].

use serde_json::json;

use crate::gate::RefusedHost;
use crate::wire::refusal::HOST_NOT_ALLOWED;

/// The response to a client that began with the bytes `start`. A listener for S3 answers with the XML of S3.
pub(super) fn response(host: &RefusedHost, start: &[u8], is_s3: bool) -> Vec<u8> {
    if start.starts_with(b"PRI ") {
        return http2_goaway(&host.text());
    }
    let detail = &host.detail;
    let (kind, body) = match is_s3 {
        true => ("xml", s3_error(detail)),
        false => ("problem+json", problem(detail)),
    };
    format!(
        "HTTP/1.1 403 Forbidden\r\nFencegate-Reason: {HOST_NOT_ALLOWED}\r\nFencegate-Detail: {detail}\r\n\
         Content-Type: application/{kind}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{}",
        body.len(),
        if start.starts_with(b"HEAD ") { "" } else { &body }
    )
    .into()
}

fn s3_error(detail: &str) -> String {
    format!(
        "<Error><Code>AccessDenied</Code><Message>fencegate: {detail}</Message><Reason>{HOST_NOT_ALLOWED}</Reason>\
         <Applied>no</Applied></Error>\n"
    )
}

fn problem(detail: &str) -> String {
    let problem = json!({
        "type": format!("urn:fencegate:{HOST_NOT_ALLOWED}"),
        "title": "This host may not connect",
        "status": 403,
        "detail": detail,
        "reason": HOST_NOT_ALLOWED,
        "applied": "no",
    });
    format!("{problem}\n")
}

/// An empty SETTINGS frame, and a GOAWAY frame with the text.
fn http2_goaway(text: &str) -> Vec<u8> {
    let frame = |kind: u8, payload: &[u8]| {
        let len = (payload.len() as u32).to_be_bytes();
        [&len[1..], &[kind, 0, 0, 0, 0, 0], payload].concat()
    };
    let goaway = [&NO_STREAM[..], &REFUSED_STREAM, text.as_bytes()].concat();
    [frame(SETTINGS, &[]), frame(GOAWAY, &goaway)].concat()
}

const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const NO_STREAM: [u8; 4] = [0; 4];
const REFUSED_STREAM: [u8; 4] = 7_u32.to_be_bytes();

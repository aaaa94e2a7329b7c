//! HTTP: adds the header field with the token to each request. A `Host` that names the local port becomes the
//! gate's, unless the request is signed. Everything else is forwarded as it came.

use super::{BUF_BYTES, Broken, OneWay, Port, send};
use crate::wire::http1::{BodyReader, Framing, HeaderStorage, Piece, find_head_end, parse_request};

/// Forwards the requests of one connection.
pub(super) async fn forward(requests: &mut OneWay, port: &Port) -> Result<(), Broken> {
    while let Some(head_len) = receive_head(requests).await? {
        let head: Vec<u8> = requests.received.drain(..head_len).collect();
        let framing = parse_request(&head, &mut HeaderStorage::new()).map(|head| head.framing);
        send(&mut requests.to, &with_token(&head, port)).await?;
        match framing {
            Ok(framing) if forward_body(requests, framing).await? => {}
            _ => break,
        }
    }
    // The client has ended its side, or the gate will refuse the request. No other request can begin after
    // it.
    requests.pass_all().await
}

/// Receives a whole head, and returns its length. `None` if the client has ended its side, or if the head is
/// too long.
async fn receive_head(requests: &mut OneWay) -> Result<Option<usize>, Broken> {
    let mut seen = 0;
    loop {
        let head_len = find_head_end(&requests.received, seen);
        seen = requests.received.len();
        if head_len.is_some() || seen > HEAD_BYTES_MAX || !requests.receive().await? {
            return Ok(head_len);
        }
    }
}

/// Forwards a body. False if it is malformed, or if the client has ended its side before the body's end.
async fn forward_body(requests: &mut OneWay, framing: Framing) -> Result<bool, Broken> {
    let mut body = BodyReader::new(framing, HEAD_BYTES_MAX);
    while !body.is_done() {
        let (len, needs_more) = match body.next(&requests.received) {
            Ok(Piece::Data { skip, len }) => (skip + len, false),
            Ok(Piece::NeedMore { skip }) => (skip, true),
            Ok(Piece::End { consumed, .. }) => (consumed, false),
            Err(_) => return Ok(false),
        };
        requests.pass(len).await?;
        if needs_more && !requests.receive().await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The head with the token's field instead of all fields of that name.
fn with_token(head: &[u8], port: &Port) -> Vec<u8> {
    let is_signed = lines(head)
        .any(|line| value_of(line, "authorization").is_some_and(|value| value.starts_with(b"AWS4-")));
    let mut out = Vec::with_capacity(head.len() + 64);
    let (mut is_dropped, mut has_token) = (false, false);
    for line in lines(head) {
        // A line that begins with a space continues the field before it.
        if !line.starts_with(b" ") && !line.starts_with(b"\t") {
            is_dropped = value_of(line, &port.header).is_some();
        }
        if is_dropped {
            continue;
        }
        match value_of(line, "host") {
            Some(host) if !is_signed && port.is_named_by(host) => {
                out.extend_from_slice(format!("Host: {}\r\n", port.via.gate.host).as_bytes());
            }
            _ => out.extend_from_slice(line),
        }
        // The field follows the request line. Empty lines may stand before that line.
        if !has_token && line.len() > 2 {
            has_token = true;
            out.extend_from_slice(format!("{}: {}\r\n", port.header, port.token).as_bytes());
        }
    }
    out
}

fn lines(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    head.split_inclusive(|byte| *byte == b'\n')
}

fn value_of<'l>(line: &'l [u8], name: &str) -> Option<&'l [u8]> {
    let colon = line.iter().position(|byte| *byte == b':')?;
    let is_it = line[..colon].trim_ascii().eq_ignore_ascii_case(name.as_bytes());
    is_it.then(|| line[colon + 1..].trim_ascii())
}

impl Port {
    fn is_named_by(&self, host: &[u8]) -> bool {
        let name = host.strip_suffix(format!(":{}", self.number).as_bytes());
        name.is_some_and(|name| name == b"127.0.0.1" || name.eq_ignore_ascii_case(b"localhost"))
    }
}

/// The answer to a client if the gate can't be reached.
pub(super) fn bad_gateway(detail: &str) -> String {
    format!(
        "HTTP/1.1 502 Bad Gateway\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{detail}\n",
        detail.len() + 1
    )
}

const HEAD_BYTES_MAX: usize = 16 * BUF_BYTES;

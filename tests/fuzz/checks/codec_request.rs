//! Requests: any bytes, in any pieces, are read and written to the backend. An accepted request has only one
//! meaning: the codec, the codec again on its own output, and a simple second reader agree about it.

use fencegate::internals::wire::http1::{
    BodyFraming, ForwardedFields, HeaderStorage, HttpVersion, RequestHead, find_head_end, parse_request,
    write_request_head,
};

use super::body::{self, End};
use super::plain::{self, Body, PlainHead};
use super::{Draw, shown};

/// Later requests of the same connection are not checked.
const REQUESTS_MAX: usize = 4;

/// The input is everything that a client sends on one connection.
pub fn check(data: &[u8]) {
    let mut draw = Draw::of(data);
    let mut rest = data;
    for _ in 0..REQUESTS_MAX {
        let end = find_head_end(rest, 0);
        assert_eq!(
            end,
            found_in_pieces(rest, &mut draw),
            "in pieces the head ends at another place: {}",
            shown(rest)
        );
        let Some(end) = end else { return };
        assert!(end <= rest.len());
        let (head, tail) = rest.split_at(end);
        let Some(framing) = check_head(head) else { return };
        let body = body::check(framing, tail, &mut draw);
        if body.end != End::Whole {
            return;
        }
        rest = &tail[body.consumed..];
    }
}

/// Finds the end of a head as the gate does: after each read, the search continues where it stopped.
pub fn found_in_pieces(bytes: &[u8], draw: &mut Draw) -> Option<usize> {
    let mut seen = 0;
    while seen < bytes.len() {
        let more = seen + 1 + draw.below((bytes.len() - seen).min(40));
        if let Some(end) = find_head_end(&bytes[..more], seen) {
            return Some(end);
        }
        seen = more;
    }
    None
}

/// Checks a head. Returns how its body ends, or `None` if the codec refuses the head.
fn check_head(raw: &[u8]) -> Option<BodyFraming> {
    let mut storage = HeaderStorage::new();
    let head = match parse_request(raw, &mut storage) {
        Ok(head) => head,
        Err(error) => {
            assert!(matches!(error.status, 400 | 417 | 431 | 501 | 505));
            return None;
        }
    };
    let received = read_with_simple_reader(skip_blank_lines(raw));
    check_meaning(&head, &received);
    let forwarded = ForwardedFields {
        client_ip: "192.0.2.7",
        proto: "https",
        via: "1.1",
    };
    for pass_upgrade in [false, true] {
        for forwarded in [None, Some(&forwarded)] {
            check_written(&head, &received, forwarded, pass_upgrade);
        }
    }
    Some(head.framing)
}

fn skip_blank_lines(mut raw: &[u8]) -> &[u8] {
    while let Some(rest) = raw.strip_prefix(b"\r\n") {
        raw = rest;
    }
    raw
}

fn read_with_simple_reader(head: &[u8]) -> PlainHead {
    plain::head(head).unwrap_or_else(|| {
        panic!(
            "the codec accepts a head that the simple reader can't read: {}",
            shown(head)
        )
    })
}

/// The codec and the simple reader agree about the received request.
fn check_meaning(head: &RequestHead<'_, '_>, received: &PlainHead) {
    let (method, target, version) = received.request_line().expect("a request line has three words");
    assert_eq!(method, head.method.as_bytes());
    assert!(target.ends_with(head.target.as_bytes()) || matches!(head.target, "/" | "*"));
    assert!(head.target.starts_with('/') || (head.target == "*" && head.method == "OPTIONS"));
    assert!(!head.method.eq_ignore_ascii_case("connect") && !head.method.eq_ignore_ascii_case("trace"));
    match head.version {
        HttpVersion::V10 => assert_eq!(version, b"HTTP/1.0"),
        HttpVersion::V11 => assert_eq!(version, b"HTTP/1.1"),
    }
    if head.version == HttpVersion::V11 || !received.all("host").is_empty() {
        assert_eq!(received.all("host"), [head.host.as_bytes()]);
    }
    assert_eq!(received.request_body(), Some(framing(head.framing)));
    let fields = head.fields.iter();
    let fields: Vec<_> = fields
        .map(|f| {
            (
                f.name.to_ascii_lowercase(),
                plain::without_spaces(f.value).to_vec(),
            )
        })
        .collect();
    assert_eq!(fields, received.fields);
    let closes = received.list("connection").iter().any(|word| word == "close");
    let keeps = received
        .list("connection")
        .iter()
        .any(|word| word == "keep-alive");
    assert_eq!(
        head.keep_alive,
        !closes && (keeps || head.version == HttpVersion::V11)
    );
}

fn framing(framing: BodyFraming) -> Body {
    match framing {
        BodyFraming::None => Body::None,
        BodyFraming::Length(length) => Body::Length(length),
        BodyFraming::Chunked => Body::Chunked,
        BodyFraming::UntilClose => panic!("a request's body never ends by closing the connection"),
    }
}

/// The head that goes to the backend is the same request, and the codec reads it back with the same result.
fn check_written(
    head: &RequestHead<'_, '_>,
    received: &PlainHead,
    forwarded: Option<&ForwardedFields<'_>>,
    pass_upgrade: bool,
) {
    let mut out = vec![];
    write_request_head(&mut out, head, forwarded, pass_upgrade);
    assert_eq!(
        find_head_end(&out, 0),
        Some(out.len()),
        "this is more or less than one head: {}",
        shown(&out)
    );
    let sent = read_with_simple_reader(&out);
    let line = sent
        .request_line()
        .expect("a written request line has three words");
    assert_eq!(
        line,
        (head.method.as_bytes(), head.target.as_bytes(), &b"HTTP/1.1"[..])
    );
    let upgrades = pass_upgrade && head.wants_upgrade;
    assert_eq!(
        sent.fields,
        expected_fields(head, received, forwarded, upgrades),
        "{}",
        shown(&out)
    );
    assert_eq!(sent.request_body(), received.request_body());
    let mut storage = HeaderStorage::with_limit(usize::MAX);
    let again = parse_request(&out, &mut storage)
        .unwrap_or_else(|error| panic!("the codec refuses its own output, {error}: {}", shown(&out)));
    assert_eq!(
        (
            again.method,
            again.target,
            again.host,
            again.framing,
            again.expect_continue
        ),
        (
            head.method,
            head.target,
            sent_host(head),
            head.framing,
            head.expect_continue
        )
    );
    assert_eq!((again.version, again.keep_alive), (HttpVersion::V11, true));
    assert_eq!(
        again.connection_auth,
        head.connection_auth && !received.is_hop_by_hop("authorization")
    );
    assert_eq!(again.wants_upgrade, upgrades);
    let mut twice = vec![];
    write_request_head(&mut twice, &again, None, pass_upgrade);
    let mut once = vec![];
    write_request_head(&mut once, head, None, pass_upgrade);
    if forwarded.is_none() {
        assert_eq!(twice, once, "the second output differs from the first");
    }
}

/// A request of HTTP/1.0 may name no host.
fn sent_host<'b>(head: &RequestHead<'_, 'b>) -> &'b str {
    if head.host.is_empty() {
        "localhost"
    } else {
        head.host
    }
}

/// The fields that the backend must receive, made from the request as the simple reader sees it.
fn expected_fields(
    head: &RequestHead<'_, '_>,
    received: &PlainHead,
    forwarded: Option<&ForwardedFields<'_>>,
    upgrades: bool,
) -> Vec<(String, Vec<u8>)> {
    let goes =
        |name: &str| !(received.is_hop_by_hop(name) || name == "expect" && head.version == HttpVersion::V10);
    let mut fields: Vec<_> = received
        .fields
        .iter()
        .filter(|(name, _)| goes(name))
        .cloned()
        .collect();
    if received.all("host").is_empty() {
        fields.insert(0, ("host".into(), sent_host(head).into()));
    }
    if let Some(forwarded) = forwarded {
        let has_proto = fields.iter().any(|(name, _)| name == "x-forwarded-proto");
        fields.push(("x-forwarded-for".into(), forwarded.client_ip.into()));
        if !has_proto {
            fields.push(("x-forwarded-proto".into(), forwarded.proto.into()));
        }
        fields.push(("via".into(), format!("{} fencegate", forwarded.via).into()));
    }
    if upgrades {
        fields.extend(upgrade_fields(received));
    }
    fields
}

/// The fields of an upgrade: one `Upgrade` for each protocol except `h2c`, TLS and HTTP/1.1, and the `Connection` for them.
pub fn upgrade_fields(received: &PlainHead) -> Vec<(String, Vec<u8>)> {
    let all = received.all("upgrade").join(&b","[..]);
    let words = all.split(|b| *b == b',').map(plain::without_spaces);
    let mut fields: Vec<_> = words
        .filter(|word| !word.is_empty() && !word.eq_ignore_ascii_case(b"h2c"))
        .filter(|word| !word.eq_ignore_ascii_case(b"http/1.1"))
        .filter(|word| !word.eq_ignore_ascii_case(b"tls") && !word.to_ascii_lowercase().starts_with(b"tls/"))
        .map(|word| ("upgrade".to_owned(), word.to_vec()))
        .collect();
    fields.push(("connection".into(), b"Upgrade".into()));
    fields
}

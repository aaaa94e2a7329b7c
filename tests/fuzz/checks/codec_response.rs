//! Answers: any bytes, in any pieces, are read for several methods and written to clients of both versions. A
//! client that knows only RFC 9112 reads the same response as the codec has written.

use fencegate::internals::wire::http1::{
    BodyFraming, HeaderStorage, HttpVersion, ResponseHead, ResponseOptions, find_head_end, parse_response,
    write_response_head,
};

use super::body::{self, End};
use super::codec_request::{found_in_pieces, upgrade_fields};
use super::plain::{self, Body, PlainHead};
use super::{Draw, shown};

/// Later answers of the same connection are not checked. Interim answers count too.
const RESPONSES_MAX: usize = 4;

/// The input is everything that a backend sends. It is checked as the response to each of these methods.
pub fn check(data: &[u8]) {
    for method in ["GET", "HEAD", "PUT"] {
        let mut draw = Draw::of(data);
        let mut rest = data;
        for _ in 0..RESPONSES_MAX {
            let end = find_head_end(rest, 0);
            assert_eq!(
                end,
                found_in_pieces(rest, &mut draw),
                "in pieces the head ends at another place: {}",
                shown(rest)
            );
            let Some(end) = end else { break };
            let (head, tail) = rest.split_at(end);
            let Some(framing) = check_head(head, method) else {
                break;
            };
            let body = body::check(framing, tail, &mut draw);
            if body.end != End::Whole {
                break;
            }
            rest = &tail[body.consumed..];
        }
    }
}

fn check_head(raw: &[u8], method: &str) -> Option<BodyFraming> {
    let mut storage = HeaderStorage::new();
    let head = parse_response(raw, method, &mut storage).ok()?;
    let received = plain::head(raw).unwrap_or_else(|| panic!("the simple reader can't read {}", shown(raw)));
    assert_eq!(
        status(&received).map(|(status, _reason)| status),
        Some(head.status),
        "{}",
        shown(raw)
    );
    assert_eq!(
        received.response_body(method, head.status),
        Some(framing(head.framing)),
        "{}",
        shown(raw)
    );
    for client in [HttpVersion::V10, HttpVersion::V11] {
        for close in [false, true] {
            let body = head.framing_for(client);
            let options = ResponseOptions {
                client,
                close: close || body == BodyFraming::UntilClose,
                body,
            };
            // A client of HTTP/1.0 gets no interim answers.
            if client == HttpVersion::V11 || !head.is_interim() {
                check_written(&head, &received, method, options);
            }
        }
    }
    Some(head.framing)
}

fn status(head: &PlainHead) -> Option<(u16, &[u8])> {
    let rest = head.first.strip_prefix(b"HTTP/1.")?;
    let [b'0' | b'1', b' ', digits @ ..] = rest else {
        return None;
    };
    let (digits, reason) = digits.split_at_checked(3)?;
    let reason = match reason {
        [] => reason,
        [b' ', reason @ ..] => reason,
        _ => return None,
    };
    let digits = std::str::from_utf8(digits).ok()?;
    Some((digits.parse().ok()?, reason))
}

fn framing(framing: BodyFraming) -> Body {
    match framing {
        BodyFraming::None => Body::None,
        BodyFraming::Length(length) => Body::Length(length),
        BodyFraming::Chunked => Body::Chunked,
        BodyFraming::UntilClose => Body::UntilClose,
    }
}

/// The head that goes to the client is the same response, and the codec reads it back with the same result. Its
/// body ends as `options` say.
fn check_written(head: &ResponseHead<'_, '_>, received: &PlainHead, method: &str, options: ResponseOptions) {
    let mut out = vec![];
    write_response_head(&mut out, head, options);
    assert_eq!(
        find_head_end(&out, 0),
        Some(out.len()),
        "this is more or less than one head: {}",
        shown(&out)
    );
    let sent = plain::head(&out).unwrap_or_else(|| panic!("the simple reader can't read {}", shown(&out)));
    assert!(sent.first.starts_with(b"HTTP/1.1 "));
    assert_eq!(status(&sent), status(received));
    assert_eq!(
        sent.response_body(method, head.status),
        Some(framing(options.body)),
        "{}",
        shown(&out)
    );
    if options.client == HttpVersion::V10 {
        assert!(
            sent.all("transfer-encoding").is_empty(),
            "a client of HTTP/1.0 doesn't know chunks: {}",
            shown(&out)
        );
    }
    assert_eq!(
        sent.fields,
        expected_fields(&sent, head, received, options),
        "{}",
        shown(&out)
    );
    let mut storage = HeaderStorage::with_limit(usize::MAX);
    let again =
        parse_response(&out, method, &mut storage).unwrap_or_else(|error| panic!("{error}: {}", shown(&out)));
    assert_eq!((again.status, again.framing), (head.status, options.body));
    if !again.is_interim() && head.status != 101 {
        let open = !options.close && options.body != BodyFraming::UntilClose;
        assert_eq!(again.keep_alive, open, "{}", shown(&out));
    }
    let mut twice = vec![];
    write_response_head(&mut twice, &again, options);
    assert_eq!(twice, out, "the second output differs from the first");
}

/// The fields that the client must receive. The value of `Transfer-Encoding` is taken from the output,
/// because `check_written` has already checked the framing.
fn expected_fields(
    sent: &PlainHead,
    head: &ResponseHead<'_, '_>,
    received: &PlainHead,
    options: ResponseOptions,
) -> Vec<(String, Vec<u8>)> {
    let is_coding = |name: &str| name == "transfer-encoding";
    let kept = received
        .fields
        .iter()
        .filter(|(name, _)| !received.is_hop_by_hop(name) && !is_coding(name));
    let mut fields: Vec<_> = kept.cloned().collect();
    if let Some(at) = sent.fields.iter().position(|(name, _)| is_coding(name)) {
        fields.insert(
            at.min(fields.len()),
            ("transfer-encoding".into(), b"chunked".into()),
        );
        fields[at].1.clone_from(&sent.fields[at].1);
    }
    if head.status == 101 {
        fields.extend(upgrade_fields(received));
    } else if !head.is_interim() && (options.close || options.client == HttpVersion::V10) {
        let word: &[u8] = if options.close { b"close" } else { b"keep-alive" };
        fields.push(("connection".into(), word.into()));
    }
    fields
}

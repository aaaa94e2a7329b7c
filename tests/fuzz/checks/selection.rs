//! What the checks of JSON, XML and forms share: the readers of bodies, and what must hold for each of them.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use httparse::Header;

use super::Draw;
pub(super) use fencegate::internals::wire::body::{
    BodyFormat, BodySelector, BodyValue, DEPTH_MAX, LazyBody, UnreadableBodyError,
};

pub(super) fn body<'a>(bytes: &'a [u8], fields: &'a [Header<'a>]) -> LazyBody<'a> {
    LazyBody::new(bytes, fields, 1 << 20)
}

pub(super) fn content_type(value: &[u8]) -> Header<'_> {
    Header {
        name: "Content-Type",
        value,
    }
}

/// Returns `None` if the body or the selection is refused.
pub(super) fn select<'b>(
    body: &'b LazyBody<'_>,
    format: BodyFormat,
    text: &str,
) -> Option<Vec<BodyValue<'b>>> {
    let selected = body
        .select(&BodySelector::parse(format, text).unwrap())
        .inspect_err(check_error);
    body.read_as(format).inspect_err(check_error).ok()?;
    selected.ok()
}

/// Whether `all` has these texts in this order, perhaps with others between them.
pub(super) fn includes(all: &[BodyValue<'_>], texts: &[Vec<u8>]) -> bool {
    let mut rest = all.iter();
    texts
        .iter()
        .all(|wanted| rest.any(|value| matches!(value, BodyValue::Text(text) if text.as_bytes() == wanted)))
}

/// The input may also be a selector, a `Content-Type` or broken gzip. Good gzip changes no value.
pub(super) fn check_other_uses(data: &[u8], label: &[u8], format: BodyFormat, text: &str) {
    let fields = [
        content_type(label),
        Header {
            name: "Content-Encoding",
            value: b"gzip",
        },
    ];
    let plain = body(data, &fields[..1]);
    if let Ok(selector) = BodySelector::parse(format, &String::from_utf8_lossy(data)) {
        let _may_be_refused = plain.select(&selector);
    }
    select(&body(data, &[content_type(data)]), format, text);
    let mut draw = Draw::of(data);
    if draw.one_in(32) {
        let mut packed = gzip(data);
        assert_eq!(
            select(&body(&packed, &fields), format, text),
            select(&plain, format, text)
        );
        let at = draw.below(packed.len());
        packed[at] ^= 1 << draw.below(8);
        let broken = body(&packed, &fields);
        assert!(
            select(&broken, format, text).is_none_or(|values| Some(values) == select(&plain, format, text))
        );
    }
}

/// An error goes to the client and to the log.
fn check_error(error: &UnreadableBodyError) {
    let text = error.to_string();
    assert!(text.len() < 300 && !text.contains(char::is_control), "{text:?}");
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

//! The start of a TCP session: a PROXY header and a preface, read from any bytes. The result must not depend
//! on how the bytes are split. Each value must be at the place that the format gives it: a second, simple
//! reading of the bytes checks this.

use std::net::SocketAddr;

use fencegate::internals::wire::preface::{self, PrefaceStatus};
use fencegate::internals::wire::proxy::{self, ProxyAddresses, ProxyHeader};

use super::{Draw, shown};

const MAX: usize = 2048;

pub fn check(data: &[u8]) {
    check_header(data);
    check_preface(data);
    check_written(data);
}

fn check_header(data: &[u8]) {
    let complete = ProxyHeader::parse(data, MAX);
    let mut draw = Draw::of(data);
    for _ in 0..4 {
        // With fewer bytes, the result is the same, or the parser asks for more. It is never a different one.
        let part = &data[..draw.below(data.len() + 1)];
        match (ProxyHeader::parse(part, MAX), &complete) {
            (Ok(None), _) => {}
            (Ok(Some(early)), Ok(Some(late))) => assert_eq!(early, *late, "{}", shown(data)),
            (Err(early), Err(late)) => assert_eq!(early, *late, "{}", shown(data)),
            (early, late) => panic!("{early:?} became {late:?}: {}", shown(data)),
        }
    }
    if let Ok(None) = complete {
        assert!(proxy::wanted(data) > 0 && data.len() < MAX, "{}", shown(data));
    }
    let Ok(Some((header, len))) = complete else { return };
    assert!(len <= data.len() && len <= MAX);
    check_wanted(data, len);
    if data[0] == b'\r' {
        check_tlvs(data, &header, len);
    }
    // With one byte less, the header is not complete.
    assert_eq!(
        ProxyHeader::parse(&data[..len - 1], MAX),
        Ok(None),
        "{}",
        shown(data)
    );
}

/// A caller that always reads as many bytes as `wanted` says ends exactly at the end of the header.
fn check_wanted(data: &[u8], len: usize) {
    let mut received = 0;
    while ProxyHeader::parse(&data[..received], MAX) == Ok(None) {
        received += proxy::wanted(&data[..received]);
        assert!(received <= len, "{received} of {len}: {}", shown(data));
    }
    assert_eq!(received, len);
}

/// The TLVs follow the addresses without a gap, and end where the header ends.
fn check_tlvs(data: &[u8], header: &ProxyHeader<'_>, len: usize) {
    let address_length = match data[13] {
        0x11 | 0x12 => 12,
        0x21 | 0x22 => 36,
        0x31 | 0x32 => 216,
        _ => 0,
    };
    let mut at = 16 + address_length;
    for (kind, value) in header.tlvs() {
        assert_eq!(data[at], kind);
        assert_eq!(
            usize::from(u16::from_be_bytes([data[at + 1], data[at + 2]])),
            value.len()
        );
        assert_eq!(&data[at + 3..at + 3 + value.len()], value);
        at += 3 + value.len();
    }
    assert_eq!(at, len, "{}", shown(data));
}

fn check_preface(data: &[u8]) {
    let complete = preface::parse(data, MAX);
    let mut draw = Draw::of(data);
    for _ in 0..4 {
        let part = &data[..draw.below(data.len() + 1)];
        match (&preface::parse(part, MAX), &complete) {
            (Ok(PrefaceStatus::Incomplete), _) => {}
            (early, late) => assert_eq!(early, late, "{}", shown(data)),
        }
    }
    let Ok(PrefaceStatus::Whole(line, len)) = complete else {
        return;
    };
    let end = if data[..len].ends_with(b"\r\n") {
        "\r\n"
    } else {
        "\n"
    };
    let start = match line.token {
        Some(token) => format!("FENCE {} {token}", line.resource),
        None => format!("FENCE {}", line.resource),
    };
    let text = std::str::from_utf8(&data[..len]).unwrap();
    let labels = text.strip_prefix(&start).and_then(|rest| rest.strip_suffix(end));
    let labels: Vec<&str> = labels
        .unwrap_or_else(|| panic!("{}", shown(data)))
        .split(' ')
        .collect();
    // Only keywords with their values follow the token, each at most once.
    let mut keywords = vec!["LOCK", "TOKENS", "HOLDER"];
    assert_eq!(labels[0], "", "{}", shown(data));
    for pair in labels[1..].chunks(2) {
        let at = keywords
            .iter()
            .position(|known| known.eq_ignore_ascii_case(pair[0]));
        keywords.remove(at.unwrap_or_else(|| panic!("{}", shown(data))));
        assert!(
            pair.get(1).is_some_and(|value| !value.is_empty()),
            "{}",
            shown(data)
        );
    }
}

/// A written header is read back with the same addresses.
fn check_written(data: &[u8]) {
    let mut draw = Draw::of(data);
    let mut address = |v6: bool| -> SocketAddr {
        let port = draw.below(65_536) as u16;
        let mut byte = || draw.below(256) as u8;
        match v6 {
            false => ([byte(), byte(), byte(), byte()], port).into(),
            true => (std::array::from_fn::<u8, 16, _>(|_| byte()), port).into(),
        }
    };
    for v6 in [false, true] {
        let addresses = ProxyAddresses {
            source: address(v6),
            destination: address(v6),
        };
        let mut out = Vec::new();
        proxy::write(&mut out, addresses);
        let (header, len) = ProxyHeader::parse(&out, MAX).unwrap().unwrap();
        assert_eq!((header.addresses, len), (Some(addresses), out.len()));
    }
}

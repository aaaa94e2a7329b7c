//! Parses the HTTP header field `X-Forwarded-For`, to which each proxy appends the address of its peer. A client can
//! forge entries, so the caller has to decide which of them to trust.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use httparse::Header;

pub(crate) const FIELD: &str = "x-forwarded-for";

/// Stands for a client whose address a proxy has not reported. No host has this address.
pub(crate) const UNKNOWN_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The addresses in all `X-Forwarded-For` fields, from the last to the first. An entry that is empty or not an
/// address gives [`UNKNOWN_CLIENT`]. If such an entry were skipped, the entry before it would take its place, and the
/// client may have forged that entry.
pub(crate) fn nearest_first(fields: &[Header<'_>]) -> impl Iterator<Item = IpAddr> {
    let lines = fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(FIELD));
    let entries = lines.flat_map(|line| line.value.split(|byte| *byte == b','));
    entries
        .rev()
        .map(|entry| address(entry).map_or(UNKNOWN_CLIENT, |ip| ip.to_canonical()))
}

/// Parses one entry. Some proxies add the port, or put an IPv6 address in brackets.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry.trim_ascii()).ok()?;
    if let Some(bracketed) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return bracketed.parse::<Ipv6Addr>().ok().map(IpAddr::V6);
    }
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse().ok().or_else(with_port)
}

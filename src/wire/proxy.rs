//! HAProxy's PROXY protocol, versions 1 and 2. A proxy in front of the gate sends this header at the start of a
//! connection. It has the client's address and, in version 2, further type-length-value fields (TLVs). The result
//! is the same however the bytes are split.
//!
//! The parser is strict, because the header can carry the fencing token. It refuses reserved values, lengths that run
//! past their bounds and wrong checksums, and it refuses a wrong byte as soon as that byte arrives. If a header
//! announces more than the allowed length, it is refused before the rest arrives.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

pub(crate) use super::MalformedError;

/// The start of version 2.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The bytes of signature, version and command, family, and length.
const V2_FIXED_LEN: usize = 16;
/// The start of version 1.
const WORD: &[u8; 6] = b"PROXY ";
/// The shortest line of version 1, its end included: `PROXY UNKNOWN`.
const LINE_MIN: usize = 15;
/// The longest line of version 1, its end included.
const LINE_MAX: usize = 107;
/// The bytes of two paths of Unix sockets.
const UNIX_BYTES: usize = 216;

/// The kind of a TLV that holds the header's checksum.
pub(crate) const CRC32C: u8 = 0x03;

/// Both ends of a connection, as the sender names them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProxyAddresses {
    /// The client.
    pub source: SocketAddr,
    /// The address that the client connected to.
    pub destination: SocketAddr,
}

/// A header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProxyHeader<'a> {
    /// `None` if the sender connects on its own behalf, or names no TCP addresses.
    pub addresses: Option<ProxyAddresses>,
    /// Whole TLVs, one after the other.
    tlvs: &'a [u8],
}

impl<'a> ProxyHeader<'a> {
    /// Reads the header that `bytes` begin with, and says how long it is; `None` if the header is not whole
    /// yet. A header of more than `max` bytes is malformed.
    ///
    /// # Errors
    /// [`MalformedError`] for bytes that can't become a header.
    pub fn parse(bytes: &'a [u8], max: usize) -> Result<Option<(ProxyHeader<'a>, usize)>, MalformedError> {
        let parsed = match bytes.first() {
            None => return Ok(None),
            Some(b'\r') => parse_v2(bytes, max)?,
            Some(_) => line(bytes)?,
        };
        match parsed {
            Some((_, len)) if len > max => Err(TOO_LONG),
            None if bytes.len() >= max => Err(TOO_LONG),
            other => Ok(other),
        }
    }

    /// All TLVs, in order.
    pub fn tlvs(&self) -> impl Iterator<Item = (u8, &'a [u8])> {
        let mut left = self.tlvs;
        std::iter::from_fn(move || {
            let (kind, value, rest) = split_tlv(left)?;
            left = rest;
            Some((kind, value))
        })
    }
}

const TOO_LONG: MalformedError = MalformedError("the header is longer than max_header_bytes");

/// How many more bytes surely belong to a header that [`ProxyHeader::parse`] has found incomplete. A caller that reads
/// no more than these never consumes bytes that follow the header.
#[must_use]
pub fn wanted(bytes: &[u8]) -> usize {
    let least = match (bytes.first(), bytes.get(14..V2_FIXED_LEN)) {
        (None, _) => 1,
        (Some(b'\r'), None) => V2_FIXED_LEN,
        (Some(b'\r'), Some(length)) => V2_FIXED_LEN + usize::from(u16::from_be_bytes([length[0], length[1]])),
        (Some(_), _) => LINE_MIN,
    };
    least.saturating_sub(bytes.len()).max(1)
}

type ParsedProxyHeader<'a> = Result<Option<(ProxyHeader<'a>, usize)>, MalformedError>;

fn parse_v2(bytes: &[u8], max: usize) -> ParsedProxyHeader<'_> {
    if !prefixes_match(bytes, SIGNATURE) {
        return Err(MalformedError("this is not a PROXY header"));
    }
    // Each byte is checked by itself, so that a wrong one is refused before the next has come.
    let Some(command) = bytes.get(12) else {
        return Ok(None);
    };
    if !matches!(command, 0x20 | 0x21) {
        return Err(MalformedError(
            "a PROXY header must have version 2, and the command LOCAL or PROXY",
        ));
    }
    let Some(family) = bytes.get(13).copied() else {
        return Ok(None);
    };
    let block =
        address_bytes(family).ok_or(MalformedError("a PROXY header's family or protocol is reserved"))?;
    let Some(length) = bytes.get(14..V2_FIXED_LEN) else {
        return Ok(None);
    };
    let len = V2_FIXED_LEN + usize::from(u16::from_be_bytes([length[0], length[1]]));
    if len > max {
        return Err(TOO_LONG);
    }
    if len < V2_FIXED_LEN + block {
        return Err(MalformedError("a PROXY header is too short for its addresses"));
    }
    let Some(whole) = bytes.get(..len) else {
        return Ok(None);
    };
    let (addresses, tlvs) = whole[V2_FIXED_LEN..].split_at(block);
    check_tlvs(whole, tlvs)?;
    let is_local = *command == 0x20;
    let addresses = read_addresses(family, addresses).filter(|_| !is_local);
    Ok(Some((ProxyHeader { addresses, tlvs }, len)))
}

/// How many bytes the addresses of a family and protocol have; `None` for a reserved one.
fn address_bytes(family: u8) -> Option<usize> {
    match family {
        0x00 => Some(0),
        0x11 | 0x12 => Some(12),
        0x21 | 0x22 => Some(36),
        0x31 | 0x32 => Some(UNIX_BYTES),
        _ => None,
    }
}

/// The addresses of a TCP connection. Datagrams and Unix sockets have none that mean anything here.
fn read_addresses(family: u8, block: &[u8]) -> Option<ProxyAddresses> {
    let size = match family {
        0x11 => 4,
        0x21 => 16,
        _ => return None,
    };
    let ip = |at: usize| match block.get(at..at + size)? {
        &[a, b, c, d] => Some(IpAddr::from([a, b, c, d])),
        bytes => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?)),
    };
    let port = |at: usize| Some(u16::from_be_bytes(block.get(at..at + 2)?.try_into().ok()?));
    Some(ProxyAddresses {
        source: SocketAddr::new(ip(0)?, port(2 * size)?),
        destination: SocketAddr::new(ip(size)?, port(2 * size + 2)?),
    })
}

/// Checks that the TLVs fill the header exactly, and that a checksum is right.
fn check_tlvs(whole: &[u8], tlvs: &[u8]) -> Result<(), MalformedError> {
    let mut left = tlvs;
    let mut sums = 0;
    while !left.is_empty() {
        let (kind, value, rest) =
            split_tlv(left).ok_or(MalformedError("a TLV runs past the end of its header"))?;
        if kind == CRC32C {
            sums += 1;
            verify_checksum(whole, whole.len() - rest.len() - value.len(), value)?;
        }
        left = rest;
    }
    match sums {
        0 | 1 => Ok(()),
        _ => Err(MalformedError("a PROXY header has two checksums")),
    }
}

fn verify_checksum(whole: &[u8], at: usize, value: &[u8]) -> Result<(), MalformedError> {
    let wanted = <[u8; 4]>::try_from(value)
        .map_err(|_| MalformedError("a PROXY header's checksum must have four bytes"))?;
    let found = [&whole[..at], &[0; 4], &whole[at + 4..]]
        .into_iter()
        .fold(0, crc32c::crc32c_append);
    match found == u32::from_be_bytes(wanted) {
        true => Ok(()),
        false => Err(MalformedError("a PROXY header's checksum is wrong")),
    }
}

fn split_tlv(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let [kind, high, low, rest @ ..] = bytes else {
        return None;
    };
    let len = usize::from(u16::from_be_bytes([*high, *low]));
    let (value, rest) = rest.split_at_checked(len)?;
    Some((*kind, value, rest))
}

// ---- version 1

fn line(bytes: &[u8]) -> ParsedProxyHeader<'_> {
    if !prefixes_match(bytes, WORD) {
        return Err(MalformedError("this is not a PROXY header"));
    }
    let window = &bytes[..bytes.len().min(LINE_MAX)];
    let Some(end) = memchr::memchr(b'\n', window) else {
        return match bytes.len() < LINE_MAX {
            true => Ok(None),
            false => Err(MalformedError("a PROXY line is longer than 107 bytes")),
        };
    };
    const WRONG: MalformedError =
        MalformedError("a PROXY line must have TCP4 or TCP6 with valid addresses, or UNKNOWN");
    let text = window[..end].strip_suffix(b"\r").ok_or(WRONG)?;
    let text = std::str::from_utf8(text).map_err(|_| WRONG)?;
    let addresses = match text.split(' ').collect::<Vec<_>>()[1..] {
        [family @ ("TCP4" | "TCP6"), source, destination, from, to] => {
            let address = |ip: &str, at: &str| {
                let ip: IpAddr = ip.parse().ok()?;
                (ip.is_ipv4() == (family == "TCP4")).then_some(SocketAddr::new(ip, port(at)?))
            };
            Some(ProxyAddresses {
                source: address(source, from).ok_or(WRONG)?,
                destination: address(destination, to).ok_or(WRONG)?,
            })
        }
        // The rest of such a line is to be ignored.
        ["UNKNOWN", ..] => None,
        _ => return Err(WRONG),
    };
    Ok(Some((ProxyHeader { addresses, tlvs: &[] }, end + 1)))
}

/// A port in digits, without leading zeros. The standard library alone would also take a plus sign.
fn port(text: &str) -> Option<u16> {
    let sound = text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    sound.then(|| text.parse().ok()).flatten()
}

/// Whether both begin with the same bytes, as far as the shorter one goes.
fn prefixes_match(bytes: &[u8], wanted: &[u8]) -> bool {
    bytes.iter().zip(wanted).all(|(a, b)| a == b)
}

// ---- writing

/// Appends a header of version 2 without TLVs. If only one of the addresses is of IPv6, the other one is
/// written as IPv6 too.
pub fn write(out: &mut Vec<u8>, addresses: ProxyAddresses) {
    out.extend_from_slice(SIGNATURE);
    let ProxyAddresses { source, destination } = addresses;
    match (source.ip(), destination.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            out.extend_from_slice(&[0x21, 0x11, 0, 12]);
            out.extend_from_slice(&from.octets());
            out.extend_from_slice(&to.octets());
        }
        (from, to) => {
            out.extend_from_slice(&[0x21, 0x21, 0, 36]);
            out.extend_from_slice(&as_v6(from).octets());
            out.extend_from_slice(&as_v6(to).octets());
        }
    }
    out.extend_from_slice(&source.port().to_be_bytes());
    out.extend_from_slice(&destination.port().to_be_bytes());
}

fn as_v6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

#[cfg(test)]
mod tests;

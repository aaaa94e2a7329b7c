//! Parses the host of an HTTP request, and compares hosts as backends do: letter case and a final dot don't matter, and
//! a default port may be left out. So all spellings of a host match the same rule and give the same resource name.

use std::borrow::Cow;
use std::net::Ipv6Addr;

use httparse::Header;

use crate::base::field::same_variable;

/// The name or address of a host, and its port.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostPort<'a> {
    name: HostName<'a>,
    pub(crate) port: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
enum HostName<'a> {
    /// A name without its final dot, or an IPv4 address.
    Plain(&'a str),
    V6(Ipv6Addr),
}

/// Header fields that some backends prefer to `Host`.
const HOST_OVERRIDE_FIELDS: [&str; 3] = ["x-forwarded-host", "x-original-host", "x-host"];

impl<'a> HostPort<'a> {
    /// Reads `NAME` or `[ADDRESS]`, with or without `:PORT`; `None` for anything else.
    pub(crate) fn read(text: &'a str) -> Option<HostPort<'a>> {
        let (name, rest) = match text.strip_prefix('[') {
            Some(inside) => {
                let (address, rest) = inside.split_once(']')?;
                (HostName::V6(address.parse().ok()?), rest)
            }
            None => {
                let (name, rest) = text.split_at(text.find(':').unwrap_or(text.len()));
                let name = name.strip_suffix('.').unwrap_or(name);
                let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
                // A backend that removes all final dots would read `a..` as `a`.
                let has_odd_dots = name.ends_with('.') || name.contains("..");
                if name.is_empty() || has_odd_dots || !name.bytes().all(is_plain) {
                    return None;
                }
                (HostName::Plain(name), rest)
            }
        };
        let port = match rest {
            "" => None,
            rest => Some(rest.strip_prefix(':')?.parse().ok()?),
        };
        Some(HostPort { name, port })
    }

    /// Whether both are the same host. Ports don't count.
    pub(crate) fn same_name(&self, other: &HostPort<'_>) -> bool {
        match (self.name, other.name) {
            (HostName::Plain(a), HostName::Plain(b)) => a.eq_ignore_ascii_case(b),
            (HostName::V6(a), HostName::V6(b)) => a == b,
            (_, _) => false,
        }
    }

    /// Whether both are the same host and port. The default ports equal a missing port.
    pub(crate) fn same_authority(&self, other: &HostPort<'_>) -> bool {
        let port = |host: &HostPort<'_>| host.port.filter(|port| !is_default_port(*port));
        self.same_name(other) && port(self) == port(other)
    }

    /// Whether this is a subdomain of `domain`, at any depth.
    pub(crate) fn is_subdomain_of(&self, domain: &HostPort<'_>) -> bool {
        let (HostName::Plain(name), HostName::Plain(domain)) = (self.name, domain.name) else {
            return false;
        };
        let at = name.len().checked_sub(domain.len());
        at.and_then(|at| name.split_at_checked(at))
            .is_some_and(|(front, end)| {
                front.len() > 1 && front.ends_with('.') && end.eq_ignore_ascii_case(domain)
            })
    }

    /// The name without the final dot and the port, in the letter case in which it was written.
    pub(crate) fn name(&self) -> Cow<'a, str> {
        match self.name {
            HostName::Plain(name) => name.into(),
            HostName::V6(address) => format!("[{address}]").into(),
        }
    }

    /// Appends the name in lower case, without the port.
    pub(crate) fn push(&self, into: &mut String) {
        into.extend(self.name().chars().map(|c| c.to_ascii_lowercase()));
    }
}

/// Whether clients can leave this port out.
pub(crate) fn is_default_port(port: u16) -> bool {
    matches!(port, 80 | 443)
}

/// The hosts in fields that some backends prefer to `Host`. `None` is a field that can't be read as a host.
pub(crate) fn others<'a>(fields: &'a [Header<'a>]) -> impl Iterator<Item = Option<HostPort<'a>>> {
    fields
        .iter()
        .filter(|field| {
            HOST_OVERRIDE_FIELDS
                .iter()
                .any(|name| same_variable(field.name, name))
        })
        .map(|field| HostPort::read(std::str::from_utf8(field.value).ok()?.trim_matches([' ', '\t'])))
}

#[cfg(test)]
mod tests {
    use super::HostPort;

    fn read(text: &str) -> HostPort<'_> {
        HostPort::read(text).unwrap()
    }

    #[test]
    fn all_spellings_of_a_host_give_the_same_name() {
        for (text, name) in [
            ("Store.test:8080", "store.test"),
            ("store.test.", "store.test"),
            ("[::1]:80", "[::1]"),
            ("[0:0::1]", "[::1]"),
        ] {
            let mut into = String::new();
            read(text).push(&mut into);
            assert_eq!(into, name);
        }
        for bad in [
            "", ".", "a..", "a..b", ":80", "a b", "a:b", "a:", "[::1", "[x]", "[::1]x", "u@a", "a/b",
        ] {
            assert!(HostPort::read(bad).is_none(), "{bad:?}");
        }
    }

    #[test]
    fn a_default_port_equals_a_missing_port() {
        for (a, b, same) in [
            ("a.test", "A.test.:80", true),
            ("a.test:443", "a.test", true),
            ("a.test:8080", "a.test", false),
            ("a.test", "b.test", false),
            ("[::1]", "[0::1]", true),
        ] {
            assert_eq!(read(a).same_authority(&read(b)), same, "{a} {b}");
        }
    }

    #[test]
    fn only_subdomains_are_below_a_domain() {
        let domain = read("b.test");
        assert!(read("a.B.test").is_subdomain_of(&domain) && read("x.a.b.test.").is_subdomain_of(&domain));
        for other in ["b.test", "ab.test", ".b.test", "a.b.test.org", "[::1]"] {
            assert!(!read(other).is_subdomain_of(&domain), "{other}");
        }
    }
}

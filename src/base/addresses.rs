//! Parses and matches a set of TCP addresses: one host, a network or any host, with one port or a range of ports.
//! Users write such sets in `hold --catch` and in `upstream.destinations`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::IpNet;

/// `HOST:PORT`, `CIDR:PORT` or `*:PORT`. In place of `PORT`, `FIRST-LAST` is a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AddressSet {
    pub(crate) hosts: HostSet,
    pub(crate) ports: RangeInclusive<u16>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum HostSet {
    Ip(IpAddr),
    /// A host name, in lower case.
    Name(String),
    /// A network with more than one address.
    Network(IpNet),
    Any,
}

impl AddressSet {
    /// Parses the text. Returns `None` if it has none of the forms of [`AddressSet`].
    pub(crate) fn read(text: &str) -> Option<AddressSet> {
        let (hosts, ports) = text.trim().rsplit_once(':')?;
        // Without brackets, the last group of an IPv6 address would be taken for its port.
        if hosts.contains(':') && !hosts.contains([']', '/']) {
            return None;
        }
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        let ports = first.parse().ok()?..=last.parse().ok()?;
        let hosts = HostSet::read(hosts)?;
        (!ports.is_empty() && !ports.contains(&0)).then_some(AddressSet { hosts, ports })
    }

    /// Whether the set has this [`canonical`] address. A host name matches no address, because nothing is resolved here.
    pub(crate) fn contains(&self, address: SocketAddr) -> bool {
        self.has_port(address.port())
            && match &self.hosts {
                HostSet::Ip(ip) => *ip == address.ip(),
                HostSet::Name(_) => false,
                HostSet::Network(network) => network.contains(&address.ip()),
                HostSet::Any => true,
            }
    }

    pub(crate) fn has_port(&self, port: u16) -> bool {
        self.ports.contains(&port)
    }

    pub(crate) fn shares_port(&self, other: &AddressSet) -> bool {
        self.has_port(*other.ports.start()) || other.has_port(*self.ports.start())
    }

    pub(crate) fn name(&self) -> Option<&str> {
        match &self.hosts {
            HostSet::Name(name) => Some(name),
            HostSet::Ip(_) | HostSet::Network(_) | HostSet::Any => None,
        }
    }

    /// Whether the set is a single `HOST:PORT`.
    pub(crate) fn is_one_server(&self) -> bool {
        self.is_one_host() && self.ports.len() == 1
    }

    pub(crate) fn is_one_host(&self) -> bool {
        matches!(self.hosts, HostSet::Ip(_) | HostSet::Name(_))
    }
}

impl HostSet {
    fn read(text: &str) -> Option<HostSet> {
        let bare = match text.strip_prefix('[') {
            Some(rest) => rest.split_once(']').map(|(ip, len)| format!("{ip}{len}"))?,
            None => text.to_owned(),
        };
        if let Ok(network) = bare.parse().or_else(|_| bare.parse::<IpAddr>().map(IpNet::from)) {
            return HostSet::of(network);
        }
        // A name needs a letter, because a resolver would read `10.1` as an address.
        let is_name = text.contains(|sign: char| sign.is_ascii_alphabetic())
            && text
                .chars()
                .all(|sign| sign.is_ascii_alphanumeric() || "-._".contains(sign));
        match text {
            "*" => Some(HostSet::Any),
            _ => is_name.then(|| HostSet::Name(text.to_ascii_lowercase())),
        }
    }

    fn of(network: IpNet) -> Option<HostSet> {
        let free_bits = network.max_prefix_len() - network.prefix_len();
        let ip = network.network().to_canonical();
        Some(match free_bits {
            0 => HostSet::Ip(canonical((ip, 0).into()).ip()),
            _ => HostSet::Network(IpNet::new(ip, IpNet::from(ip).prefix_len() - free_bits).ok()?),
        })
    }
}

impl fmt::Display for AddressSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = *self.ports.start();
        let last = *self.ports.end();
        match &self.hosts {
            HostSet::Ip(ip) => SocketAddr::new(*ip, port).fmt(f),
            HostSet::Name(name) => write!(f, "{name}:{port}"),
            HostSet::Network(network) => write!(f, "{network}:{port}"),
            HostSet::Any => write!(f, "*:{port}"),
        }?;
        if last > port {
            write!(f, "-{last}")?;
        }
        Ok(())
    }
}

/// The address that a connection to `address` really reaches. An IPv4-mapped IPv6 address becomes IPv4, and
/// `0.0.0.0` and `::` become loopback.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

#[cfg(test)]
mod tests {
    use super::AddressSet;

    #[test]
    fn spellings_of_the_same_addresses_are_equal() {
        for (text, clean) in [
            (" Kafka-1.Test:9092", "kafka-1.test:9092"),
            ("0.0.0.0:1", "127.0.0.1:1"),
            ("[::]:1", "[::1]:1"),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1:1"),
            ("10.0.0.1/32:1", "10.0.0.1:1"),
            ("10.0.0.1/24:1", "10.0.0.0/24:1"),
            ("[fd00::]/64:1", "fd00::/64:1"),
            ("[fd00::/64]:1", "fd00::/64:1"),
            ("::ffff:0:0/96:1", "0.0.0.0/0:1"),
            ("*:1", "*:1"),
            ("a-b:7-7", "a-b:7"),
            ("[::]:1-65535", "[::1]:1-65535"),
        ] {
            assert_eq!(AddressSet::read(text).unwrap().to_string(), clean);
            assert_eq!(AddressSet::read(text), AddressSet::read(clean));
        }
        for wrong in
            "a:2-1 a:0-1 a:1- a:-1 a:1-2-3 a a: :1 a:0 a:65536 a:* *.a:1 fd00::1:2 10.1:1 10.0.0.0/33:1 tcp://a:1 u@a:1 [a]:1".split(' ')
        {
            assert_eq!(AddressSet::read(wrong), None, "{wrong}");
        }
    }
}

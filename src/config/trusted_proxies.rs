//! Finds the real client of an HTTP request that has come through load balancers. The gate believes `X-Forwarded-For`
//! only as far as it was written by proxies in the listener's `trusted_proxies`.

use std::net::IpAddr;

use httparse::Header;
use ipnet::IpNet;

use crate::wire::forwarded_for;

/// The proxies that an HTTP listener trusts to report the client's address.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrustedProxies {
    pub(super) networks: Vec<IpNet>,
    /// Whether each connection from these proxies begins with a PROXY header.
    pub(crate) send_header: bool,
}

impl TrustedProxies {
    /// Whether the whole network `hosts` lies inside one trusted network.
    pub(super) fn contains(&self, hosts: &IpNet) -> bool {
        self.networks.iter().any(|network| network.contains(hosts))
    }

    /// Whether this address is a trusted proxy. The placeholder for an unknown client never is.
    pub(crate) fn is_trusted_ip(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        ip != forwarded_for::UNKNOWN_CLIENT && self.networks.iter().any(|network| network.contains(&ip))
    }

    /// The client of a request whose connection comes from `source`. This follows `X-Forwarded-For` backwards from
    /// `source`, and stops at the first address that is not a trusted proxy, or at the start of the list. A trusted
    /// proxy has written that entry, whereas the client may have forged the entries before it.
    pub(crate) fn client(&self, source: IpAddr, fields: &[Header<'_>]) -> IpAddr {
        let mut earlier = forwarded_for::nearest_first(fields);
        let mut client = source;
        while self.is_trusted_ip(client)
            && let Some(named) = earlier.next()
        {
            client = named;
        }
        client
    }
}

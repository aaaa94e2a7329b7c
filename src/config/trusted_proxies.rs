//! Decides which address of a request is the client's, if proxies stand in front of an HTTP listener.

use std::net::IpAddr;

use httparse::Header;
use ipnet::IpNet;

use crate::wire::forwarded_for;

/// The peers that may tell an HTTP listener who the client is.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrustedProxies {
    pub(super) networks: Vec<IpNet>,
    /// Each of their connections begins with a PROXY header.
    pub(crate) send_header: bool,
}

impl TrustedProxies {
    pub(super) fn contains(&self, hosts: &IpNet) -> bool {
        self.networks.iter().any(|network| network.contains(hosts))
    }

    /// An unknown client is never a trusted proxy.
    pub(crate) fn includes(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        ip != forwarded_for::UNKNOWN_CLIENT && self.networks.iter().any(|network| network.contains(&ip))
    }

    /// The client of a request that has come from `source`: the last address that is no trusted proxy, or else the first
    /// address. A trusted proxy has written it, whereas the client may have made up the addresses before it.
    pub(crate) fn client(&self, source: IpAddr, fields: &[Header<'_>]) -> IpAddr {
        let mut earlier = forwarded_for::nearest_first(fields);
        let mut client = source;
        while self.includes(client)
            && let Some(named) = earlier.next()
        {
            client = named;
        }
        client
    }
}

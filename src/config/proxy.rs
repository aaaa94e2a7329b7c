//! The keys for load balancers in front of a listener: `accept_proxy` for the PROXY protocol, which listeners of
//! several protocols have, and `trusted_proxies` of HTTP. A rule can read a field (TLV) of the PROXY header, so this
//! file also parses the type numbers of TLVs.

use ipnet::IpNet;

use super::kinds::{List, Optional};
use super::reader::{ConfigReader, KeyPlaces};
use super::rule::Network;
use super::shape::ScalarForm;
use super::trusted_proxies::TrustedProxies;
use super::values::{Flag, whole};
use crate::{scalars, section};

section! {
    /// The proxies in front of a listener for HTTP.
    pub(super) struct ProxyKeys = "a listener" {
        /// The networks or IP addresses of your load balancers. fencegate believes their X-Forwarded-For: the client is the
        /// last address outside this list. The listener's allow still checks the peer, and each other allow checks the client.
        trusted_proxies: Optional<List<Network>> => "[10.0.0.2, 10.0.0.3]",
        /// Whether each connection from trusted_proxies begins with a PROXY header, version 1 or 2. Other hosts connect
        /// without one. If left out, false.
        accept_proxy: Optional<Flag> => "true",
    }
}

impl ProxyKeys {
    pub(super) fn into_proxies(self, reader: &mut ConfigReader) -> TrustedProxies {
        let networks = self.trusted_proxies.unwrap_or_default();
        let send_header = self.accept_proxy == Some(true);
        if send_header && !self.places.has("trusted_proxies") {
            let message = "needs trusted_proxies, or each host could name any client; add that key with the addresses of \
                 your load balancers";
            reader.problem_at_key(&self.places, "accept_proxy", message);
        }
        if IpNet::aggregate(&networks)
            .iter()
            .any(|network| network.prefix_len() == 0)
        {
            let message = "this list trusts every host, so a client can choose its address for the log and for allow; \
                 list only your load balancers";
            reader.warn_at_key(&self.places, "trusted_proxies", message);
        }
        TrustedProxies {
            networks,
            send_header,
        }
    }
}

scalars! {
    /// The type number of a TLV (type-length-value field) in a PROXY header.
    pub Tlv(u8): "the kind of a TLV", "kinds of TLVs", ScalarForm::Number(1, 255, "0x[0-9a-fA-F]{1,2}|[0-9]+"), tlv;
}

/// Whether each connection begins with a PROXY header. `written` is the value of the key `accept_proxy`. Its default
/// is `reads_tlvs`, which says whether a rule reads a TLV.
pub(crate) fn accept_proxy(
    reader: &mut ConfigReader,
    places: &KeyPlaces,
    written: Option<bool>,
    reads_tlvs: bool,
) -> bool {
    match written {
        None => {
            reader.imply(places, "accept_proxy", reads_tlvs);
            reads_tlvs
        }
        Some(false) if reads_tlvs => {
            let message = format!(
                "{}: the rule reads a TLV, which needs a PROXY header; leave this key out, or write true",
                places.path("accept_proxy")
            );
            reader.problem(places.key("accept_proxy"), message);
            false
        }
        Some(accepted) => accepted,
    }
}

fn tlv(text: &str) -> Result<u8, String> {
    let kind = match text.strip_prefix("0x") {
        Some(digits) if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_hexdigit()) => {
            u8::from_str_radix(digits, 16).ok()
        }
        Some(_) => None,
        None => whole(text).and_then(|n| u8::try_from(n).ok()),
    };
    match kind {
        Some(3) => Err(format!(
            "{text:?} is the TLV of the header's checksum; for your own TLVs, use 0xE0 to 0xEF"
        )),
        Some(4) => Err(format!(
            "{text:?} is the TLV for padding (NOOP); for your own TLVs, use 0xE0 to 0xEF"
        )),
        Some(kind @ 1..) => Ok(kind),
        Some(0) | None => Err(format!(
            "{text:?} is not the kind of a TLV, from 0x01 to 0xFF; for your own TLVs, use 0xE0 to 0xEF"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::tlv;

    #[test]
    fn a_tlv_has_a_kind_that_nothing_else_means() {
        assert_eq!(
            (tlv("0xE0"), tlv("0xef"), tlv("234"), tlv("0x2")),
            (Ok(0xe0), Ok(0xef), Ok(234), Ok(2))
        );
        for bad in ["0xE00", "256", "0", "0x", "E0", "3", "0x04", "-1", "0x+1", ""] {
            assert!(tlv(bad).is_err(), "{bad:?}");
        }
    }
}

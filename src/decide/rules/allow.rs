//! A rule's `allow` key: which clients may present tokens, by IP address, by verified TLS certificate, or by both.
//!
//! A request without a token is checked only if the rule has `action: pass`, or if the gate logs in to the backend
//! with its own credentials.

use std::net::IpAddr;

use ipnet::IpNet;

use super::glob::fits;
use crate::base::ClientCert;

/// The client that sends a request.
#[derive(Clone, Copy, Debug)]
pub struct ClientIdentity<'a> {
    /// The peer's address.
    pub ip: IpAddr,
    /// The client's certificate, if the listener has verified one.
    pub cert: Option<&'a ClientCert>,
}

impl ClientIdentity<'_> {
    /// A client without a certificate.
    #[must_use]
    pub fn at(ip: IpAddr) -> ClientIdentity<'static> {
        ClientIdentity { ip, cert: None }
    }
}

/// Which clients may present tokens. A client must fit both fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientAllowlist {
    /// The networks; empty for every address.
    pub cidr: Box<[IpNet]>,
    /// The pattern that the client's certificate must match; `None` if the client needs no certificate.
    pub(crate) client_cert: Option<CertPattern>,
}

/// A pattern for one name of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertPattern {
    text: Box<str>,
    name: CertNameKind,
    /// The part of `text` after the kind of name.
    pattern: Box<str>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CertNameKind {
    Common,
    Dns,
    Uri,
}

impl ClientAllowlist {
    /// Whether this client may present tokens.
    #[must_use]
    pub(crate) fn allows(&self, from: &ClientIdentity<'_>) -> bool {
        let known = self
            .client_cert
            .as_ref()
            .is_none_or(|pattern| from.cert.is_some_and(|cert| pattern.matches(cert)));
        known && self.fits_address(from.ip)
    }

    /// Whether the address is in one of the networks.
    #[must_use]
    pub(crate) fn fits_address(&self, ip: IpAddr) -> bool {
        // A socket of both families shows an IPv4 address as an IPv6 one.
        let ip = ip.to_canonical();
        self.cidr.is_empty() || self.cidr.iter().any(|net| net.contains(&ip))
    }
}

impl CertPattern {
    /// Reads `CN=…`, `SAN=DNS:…` or `SAN=URI:…`, in which `*` stands for any characters.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the pattern.
    pub(crate) fn parse(text: &str) -> Result<CertPattern, String> {
        let kinds = [
            ("CN=", CertNameKind::Common),
            ("SAN=DNS:", CertNameKind::Dns),
            ("SAN=URI:", CertNameKind::Uri),
        ];
        let found = kinds
            .into_iter()
            .find_map(|(start, name)| Some((name, text.strip_prefix(start)?)));
        match found {
            Some((name, pattern)) if !pattern.is_empty() => Ok(CertPattern {
                text: text.into(),
                name,
                pattern: pattern.into(),
            }),
            _ => Err(format!(
                "{text:?} is not a name in a certificate; write CN=NAME, SAN=DNS:NAME or SAN=URI:NAME, with * for any characters"
            )),
        }
    }

    /// The pattern as written in the configuration.
    #[must_use]
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether one of the certificate's names fits.
    #[must_use]
    pub(crate) fn matches(&self, cert: &ClientCert) -> bool {
        match self.name {
            CertNameKind::Common => cert
                .common_name
                .as_deref()
                .is_some_and(|name| fits(&self.pattern, name)),
            CertNameKind::Uri => cert.uris.iter().any(|uri| fits(&self.pattern, uri)),
            // DNS names have no letter case.
            CertNameKind::Dns => {
                let pattern = self.pattern.to_ascii_lowercase();
                let mut names = cert.dns_names.iter();
                names.any(|name| fits(&pattern, &name.to_ascii_lowercase()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CertPattern, ClientAllowlist, ClientIdentity};
    use crate::base::ClientCert;

    fn cert(common_name: &str) -> ClientCert {
        ClientCert {
            common_name: Some(common_name.into()),
            dns_names: vec!["a.Orders.example".into()],
            uris: vec!["spiffe://x/ns/orders/sa/a".into()],
        }
    }

    #[test]
    fn a_pattern_must_fit_the_whole_name() {
        for (pattern, name, takes) in [
            ("CN=orders-*", "orders-1", true),
            ("CN=orders-*", "orders-", true),
            ("CN=orders-*", "x-orders-1", false),
            ("CN=orders-*", "Orders-1", false),
            ("CN=orders", "orders-1", false),
            ("CN=*-a-*-b", "1-a-2-b", true),
            ("CN=*-a-*-b", "1-a-b", false),
            ("CN=a*a", "a", false),
            ("CN=*", "", true),
        ] {
            let read = CertPattern::parse(pattern).unwrap();
            assert_eq!(read.matches(&cert(name)), takes, "{pattern} {name}");
        }
        let dns = |text| CertPattern::parse(text).unwrap().matches(&cert("x"));
        assert!(dns("SAN=DNS:*.orders.EXAMPLE") && !dns("SAN=DNS:orders.example"));
        assert!(dns("SAN=URI:spiffe://x/ns/orders/*") && !dns("SAN=URI:spiffe://x/ns/Orders/*"));
        assert!(
            !CertPattern::parse("CN=*")
                .unwrap()
                .matches(&ClientCert::default())
        );
        for bad in ["", "orders", "cn=a", "CN=", "SAN=a", "SAN=DNS:", "O=a", "CN = a"] {
            assert!(CertPattern::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn address_and_certificate_must_both_fit() {
        let allow = ClientAllowlist {
            cidr: ["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()].into(),
            client_cert: Some(CertPattern::parse("CN=a").unwrap()),
        };
        let a = cert("a");
        let b = cert("b");
        for (ip, cert, fits) in [
            ("10.1.2.3", Some(&a), true),
            ("::ffff:10.1.2.3", Some(&a), true),
            ("fd00::1", Some(&a), true),
            ("10.1.2.3", Some(&b), false),
            ("10.1.2.3", None, false),
            ("11.1.2.3", Some(&a), false),
            ("::ffff:11.1.2.3", Some(&a), false),
            ("fe00::1", Some(&a), false),
        ] {
            let ip = ip.parse().unwrap();
            assert_eq!(allow.allows(&ClientIdentity { ip, cert }), fits, "{ip} {cert:?}");
        }
    }
}

//! Finds the bucket in the host name of an S3 request. A client can name the bucket in the host (`lake.s3.example.com`)
//! or in the path (*path style*). Both must lead to the same resource. A host that stores could read in different ways
//! is refused.

use std::net::Ipv4Addr;

use super::host::HostPort;

/// The values of `s3.domains`: the domains whose subdomains name buckets. They are in lower case, and the longest comes
/// first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct S3Domains(Box<[Box<str>]>);

/// A host, taken apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct S3Address<'h> {
    /// `None` if the bucket is in the path.
    pub(crate) bucket: Option<&'h str>,
    /// The host of the same request in path style.
    pub(crate) host: &'h str,
}

impl S3Domains {
    /// The names must come from [`S3Domains::parse_one`].
    pub(crate) fn new(mut names: Vec<Box<str>>) -> S3Domains {
        names.sort_by_key(|name| std::cmp::Reverse(name.len()));
        S3Domains(names.into())
    }

    /// Reads one domain of the configuration. A port is ignored.
    pub(crate) fn parse_one(text: &str) -> Result<Box<str>, String> {
        let read = |text| HostPort::read(text).map(|host| host.name().to_ascii_lowercase());
        let place = text.split_once("://").map_or(text, |(_, rest)| rest);
        let place = place.split('/').next().unwrap_or_default();
        let bare = place.rsplit('@').next().unwrap_or_default();
        let bare = bare.trim_start_matches(['*', '.']);
        match read(bare) {
            Some(name) if bare == text => Ok(name.into()),
            // The text is not shown, because a URL could have a password.
            Some(name) => Err(format!(
                "write only the domain, {name:?}; it includes the buckets below it"
            )),
            None => Err("this is not a host name, as s3.example.com".into()),
        }
    }

    /// The names in the order of the alphabet.
    pub(crate) fn names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.0.iter().map(ToString::to_string).collect();
        names.sort();
        names
    }

    /// Whether both lists of domains find the same bucket in each host that neither refuses.
    pub(crate) fn agree_with(&self, other: &S3Domains) -> bool {
        self.0
            .iter()
            .chain(&other.0)
            .all(|name| match (self.read(name), other.read(name)) {
                (Ok(one), Ok(other)) => one == other,
                _ => true,
            })
    }

    /// Two domains of which the first is a subdomain of the second.
    pub(crate) fn nested(&self) -> Option<(&str, &str)> {
        self.0.iter().find_map(|name| {
            let above = self.0.iter().find(|above| bucket_below(name, above).is_some())?;
            Some((&**name, &**above))
        })
    }

    /// Finds the bucket in the value of a Host field.
    ///
    /// # Errors
    /// The gate doesn't know how the store reads this host.
    #[inline]
    pub(crate) fn read<'h>(&self, text: &'h str) -> Result<S3Address<'h>, &'static str> {
        let in_path = Ok(S3Address {
            bucket: None,
            host: text,
        });
        let name = &text[..text.bytes().position(|byte| byte == b':').unwrap_or(text.len())];
        // No domain ends in a number, so a name of only digits and dots is some spelling of an IPv4 address.
        if name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') || text.starts_with('[') {
            return in_path;
        }
        for domain in &self.0 {
            if same_host(name, domain) {
                return in_path;
            }
            if let Some(bucket) = bucket_below(name, domain) {
                return match is_host_bucket(bucket) {
                    true => Ok(S3Address {
                        bucket: Some(bucket),
                        host: &text[bucket.len() + 1..],
                    }),
                    false => Err(AMBIGUOUS_HOST),
                };
            }
        }
        if same_host(name, "localhost") {
            return in_path;
        }
        let plain = name.trim_end_matches('.').to_ascii_lowercase();
        let mut domains = self.0.iter();
        match domains.any(|domain| bucket_below(&plain, domain).is_some()) {
            true => Err(AMBIGUOUS_HOST),
            false => Err(UNKNOWN_HOST),
        }
    }

    /// Whether this name of the configuration is an IP address, below which there can be no bucket.
    pub(crate) fn is_address(name: &str) -> bool {
        name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok()
    }
}

#[inline]
fn same_host(name: &str, domain: &str) -> bool {
    name.strip_suffix('.')
        .unwrap_or(name)
        .eq_ignore_ascii_case(domain)
}

/// The part of `name` before the domain. The comparison is exact: with a capital letter in the domain or a final dot,
/// MinIO looks for the bucket in the path, and other stores in the host.
#[inline]
fn bucket_below<'h>(name: &'h str, domain: &str) -> Option<&'h str> {
    name.strip_suffix(domain)?.strip_suffix('.')
}

#[inline]
fn is_host_bucket(name: &str) -> bool {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_');
    name.bytes().all(is_plain) && !name.is_empty() && !name.starts_with('.') && !name.ends_with('.')
}

const UNKNOWN_HOST: &str = "the host is none of s3.domains and no bucket below them; add the store's domain to s3.domains, \
    or use the gate's IP address";
const AMBIGUOUS_HOST: &str =
    "stores differ on which bucket this host names; write it in small letters, and without a final dot";

#[cfg(test)]
mod tests {
    use super::{AMBIGUOUS_HOST, S3Domains, UNKNOWN_HOST};

    #[test]
    fn a_host_names_a_bucket_only_in_the_spelling_that_all_stores_read_alike() {
        let domains = S3Domains::new(vec!["s3.test".into(), "eu.s3.test".into()]);
        for (host, wanted) in [
            ("s3.test", Ok(None)),
            ("S3.Test.:9000", Ok(None)),
            ("eu.s3.test", Ok(None)),
            ("10.0.0.1:80", Ok(None)),
            ("[::1]:80", Ok(None)),
            ("LocalHost:8080", Ok(None)),
            ("", Ok(None)),
            ("lake.s3.test:9000", Ok(Some("lake"))),
            ("my.lake.s3.test", Ok(Some("my.lake"))),
            ("lake.eu.s3.test", Ok(Some("lake"))),
            ("Lake.s3.test", Err(AMBIGUOUS_HOST)),
            ("lake.S3.test", Err(AMBIGUOUS_HOST)),
            ("lake.s3.test.", Err(AMBIGUOUS_HOST)),
            (".s3.test", Err(AMBIGUOUS_HOST)),
            ("a%2fb.s3.test", Err(AMBIGUOUS_HOST)),
            ("lakes3.test", Err(UNKNOWN_HOST)),
            ("lake.localhost", Err(UNKNOWN_HOST)),
            ("lake.127.0.0.1", Err(UNKNOWN_HOST)),
            ("s3.test.evil", Err(UNKNOWN_HOST)),
        ] {
            assert_eq!(domains.read(host).map(|address| address.bucket), wanted, "{host}");
        }
        assert_eq!(domains.read("lake.s3.test:90").unwrap().host, "s3.test:90");
        assert_eq!(domains.nested(), Some(("eu.s3.test", "s3.test")));
    }

    #[test]
    fn a_domain_is_a_host_name() {
        assert_eq!(S3Domains::parse_one("S3.test.:9000").as_deref(), Ok("s3.test"));
        for text in ["*.s3.test", ".s3.test", "https://u:secret@s3.test/"] {
            let error = S3Domains::parse_one(text).unwrap_err();
            assert!(
                error.contains("\"s3.test\"") && !error.contains("secret"),
                "{error}"
            );
        }
        assert!(S3Domains::parse_one("s3 test").is_err());
    }
}

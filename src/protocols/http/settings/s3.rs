//! The configuration key `s3` of an HTTP listener, which says that the store speaks S3. It changes the defaults of
//! `errors` and `paths`, and forbids rules that would let a write to an object pass without a check of its token.

use super::{ErrorFormat, HttpKeys};
use crate::config::{AnyNumber, ConfigReader, ScalarForm};
use crate::decide::rules::{HostPattern, HttpRule, PathStrictness, S3Domains};
use crate::{scalars, section};

section! {
    /// An S3 store.
    pub struct S3StoreKeys = "s3" => S3Domains {
        /// The host names by which clients reach the store. BUCKET.DOMAIN names a bucket, so the store must
        /// know each domain that clients use in this way. Other host names are refused. IP addresses and
        /// localhost always work, with the bucket in the path: for them, `s3: {}` is enough.
        domains: AnyNumber<S3Domain> => "[s3.example.com]",
    }
}

scalars! {
    /// A host name of the store.
    pub S3Domain(Box<str>): "a host name", "host names", ScalarForm::Text, S3Domains::parse_one;
}

impl S3StoreKeys {
    #[expect(clippy::unnecessary_wraps, reason = "section! calls it")]
    fn check(mut self, reader: &mut ConfigReader) -> Option<S3Domains> {
        // Without a value, `s3: {}` would not be shown at all.
        reader.imply(&self.places, "domains", Vec::<String>::new());
        self.domains.retain(|name| !S3Domains::is_address(name));
        let domains = S3Domains::new(self.domains);
        if let Some((inner, outer)) = domains.nested() {
            let message = format!(
                "a store that only knows {outer} takes {inner} for a bucket, and then writes aren't fenced; use \
                 both only if the store knows both"
            );
            reader.warn_at_value(&self.places, "domains", Some(message));
        }
        Some(domains)
    }
}

/// With `s3`, sets the defaults for an S3 store. Without `s3`, warns if the listener seems to have such a store.
pub(super) fn imply(reader: &mut ConfigReader, keys: &mut HttpKeys) {
    let places = &keys.places;
    if keys.s3.is_none() {
        if keys.errors == ErrorFormat::S3 {
            let message = "without the key s3, a stale holder can get past the rules by a bucket in the host name, or by keys \
                 in a body; add s3: { domains: [the store's host names] }";
            reader.warn_at_key(places, "errors", message);
        }
        return;
    }
    if !places.has("errors") {
        keys.errors = ErrorFormat::S3;
        reader.imply(places, "errors", "s3");
    }
    if !places.has("paths") {
        keys.paths = PathStrictness::Lenient;
        reader.imply(places, "paths", "lenient");
    }
}

/// Reports rules with `action: pass`. An S3 request can write other objects than its path names, so it needs a fence.
pub(super) fn refuse_pass_rules(reader: &mut ConfigReader, keys: &HttpKeys, rules: &[HttpRule]) {
    let read = keys.rules.iter().flatten().filter(|_| keys.s3.is_some());
    for (_, read) in rules.iter().zip(read).filter(|(rule, _)| rule.passes()) {
        let message = "pass is not for a listener with the key s3, because one request can write other objects than its \
             path names; give the rule a resource and missing: pass";
        reader.problem_at_value(&read.keys.places, "action", message);
    }
}

/// Refuses a rule for a host that names a bucket. It would never match, and its writes could pass unfenced.
pub(super) fn check_hosts(reader: &mut ConfigReader, keys: &HttpKeys, rules: &[HttpRule]) {
    let Some(domains) = &keys.s3 else { return };
    for rule in rules {
        let mut hosts = rule.conditions.hosts.iter().map(HostPattern::as_str);
        let names_bucket = |host: &&str| {
            let sample = host.to_ascii_lowercase().replace('*', "any");
            domains
                .read(&sample)
                .is_ok_and(|address| address.bucket.is_some())
        };
        if let Some(host) = hosts.find(names_bucket) {
            let message = format!(
                "{}: the rule {:?} asks for the host {host}, but rules see the bucket in the path and only the domain in \
                 the host; remove host, and begin the path with the bucket",
                keys.places.path("s3"),
                rule.name
            );
            reader.problem(keys.places.key("s3"), message);
        }
    }
}

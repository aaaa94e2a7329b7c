//! The configuration of an HTTP listener. This file declares its top-level keys, checks that they fit together, and
//! builds the [`HttpSettings`] that the gate runs with. Users read the doc comments inside `section!` as help texts.

mod captures;
mod conflicts;
mod rule;
mod s3;
mod scalars;
mod timeouts;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::rule::HttpRuleKeys;
use self::s3::S3StoreKeys;
use self::scalars::{HttpMethodName, HttpStatusCode, SiteName};
use super::credentials::{HttpCredentialKeys, UpstreamAuth, is_credential_field};
use super::gate_response::HttpRefusal;
use super::site::VirtualHost;
use crate::base::Secret;
use crate::config::{
    BodySize, CheckedListener, Choice, ConfigReader, Count, DrainDelays, Flag, HeadSize, HttpUrl, Linted,
    List, ListOfRules, ListenerKeys, MaybeEmpty, Optional, Positive, RandomFile, UnmatchedKeys,
    UpstreamCredentials, UpstreamKeys, WithPlace, build_rules,
};
use crate::decide::rules::{
    HttpRule, HttpRuleInput, HttpRules, PathStrictness, RequestContent, RuleMode, RuleScratch, S3Extraction,
};
use crate::{section, words};

/// The checked keys of a listener that speaks HTTP.
#[derive(Debug)]
pub struct HttpSettings {
    /// The keys, as they are read.
    pub keys: HttpKeys,
    /// The rules, the safe methods, and what happens to requests that no rule matches.
    pub rules: Arc<HttpRules>,
}

impl HttpSettings {
    /// The credentials with which the gate logs in for its clients.
    pub(super) fn credentials(&self) -> Option<&UpstreamCredentials<UpstreamAuth>> {
        self.keys.upstream.credentials.as_ref()
    }

    /// The secret of `upstream.referer_file`, if this request gets it. Only writes that match a rule get it.
    #[inline]
    pub(super) fn referer_for(&self, is_write: bool, rule: Option<&HttpRule>) -> Option<&Secret> {
        let referer = self.keys.upstream.referer_file.as_ref();
        referer.filter(|_| is_write && rule.is_some())
    }

    /// Whether the gate's S3 user was created by an old version of the command `fencegate lock-down`, which gave that
    /// user a copy of the client's rights.
    pub(super) fn has_copied_user(&self) -> bool {
        self.credentials()
            .is_some_and(|credentials| credentials.current().is_copied_user())
    }

    /// The virtual host that the gate asks the backend for (`upstream.host`). `None` if the client chooses it.
    pub(super) fn site(&self) -> Option<VirtualHost<'_>> {
        let upstream = &self.keys.upstream;
        Some(VirtualHost {
            host: upstream.host.as_deref()?,
            has_tls: upstream.url.scheme == "https",
            is_signed: self.keys.s3.is_some(),
        })
    }

    /// Applies the rules to a request. Its claims (each a resource with its token) are stored in `scratch`.
    #[inline]
    pub(super) fn extract<'a>(
        &self,
        request: &HttpRuleInput<'a>,
        content: RequestContent<'_>,
        scratch: &mut RuleScratch,
    ) -> S3Extraction<'_, 'a> {
        let judged = match &self.keys.s3 {
            Some(domains) => self.rules.extract_s3(domains, request, content.keys(), scratch),
            None => {
                let taken = self.rules.extract(request, content, scratch);
                S3Extraction {
                    rule: taken.rule,
                    write: taken.write,
                    ..S3Extraction::default()
                }
            }
        };
        if !self.rules.former.is_empty() && !judged.needs_keys {
            self.rules.add_names_of_other_s3(judged.rule, request, scratch);
        }
        if self.only_observes() {
            scratch.claims.waive();
        }
        judged
    }

    /// Whether the listener has `mode: observe`.
    #[inline]
    pub(super) fn only_observes(&self) -> bool {
        self.rules.listener.only_observes
    }

    /// The mode of the request's rule, if a redirect of this request has to lead back to the gate.
    pub(super) fn redirect_check_mode(&self, is_write: bool, rule: Option<&HttpRule>) -> Option<RuleMode> {
        let rule =
            rule.filter(|rule| is_write && self.keys.redirects == RedirectPolicy::Refuse && !rule.passes());
        rule.map(|rule| rule.mode)
    }

    /// Refuses a field that is not allowed as a trailer of a request.
    pub(super) fn check_trailer(&self, name: &str) -> Result<(), HttpRefusal> {
        if self.rules.reads_header(name) && !self.only_observes() {
            return Err(HttpRefusal::in_trailers());
        }
        if self.credentials().is_some() && is_credential_field(name) {
            return Err(HttpRefusal::bad_request(
                400,
                "a trailer holds credentials; leave it out",
            ));
        }
        Ok(())
    }
}

section! {
    /// A listener that speaks HTTP/1.1 and HTTP/2.
    pub struct HttpKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The store that the requests go to.
        upstream: HttpUpstreamKeys,
        /// The store is an S3 store. Rules then see each request as the objects that it touches, as
        /// /BUCKET/KEY. With this key, errors is s3 and paths is lenient, unless you set them.
        s3: Optional<S3StoreKeys> => "{ domains: [s3.example.com] }",
        /// The format of fencegate's own error answers: problem is JSON (RFC 9457), and s3 is the XML that S3
        /// clients expect.
        errors: Choice<ErrorFormat> = "problem",
        /// strict refuses paths with empty segments (//) or %2F. lenient accepts them in parts of the path
        /// that no resource is named after. If no rule has a path or a host, and the listener has neither s3
        /// nor upstream.credentials, lenient accepts every path.
        paths: Choice<PathStrictness> = "strict",
        /// keep is for a store that takes %2F for a character of its segment, as in a package's name. Resources keep
        /// it as %2F. With refuse, the key paths decides.
        encoded_slashes: Choice<EncodedSlashes> = "refuse",
        /// allow takes a request that asks the store for another method, in a header field such as
        /// X-HTTP-Method-Override or in _method. It is fenced under both methods.
        method_override: Choice<MethodOverride> = "refuse",
        /// The methods that only read. Every other method is a write. A rule can have its own list.
        safe_methods: MaybeEmpty<WithPlace<Linted<HttpMethodName>>> = "[GET, HEAD, OPTIONS, PROPFIND, REPORT, SEARCH]",
        /// pass lets clients switch to another protocol, such as WebSocket. fencegate can't fence anything on
        /// such a connection.
        upgrades: Choice<UpgradePolicy> = "refuse",
        /// pass lets the store redirect a write of an enforcing rule to another address than fencegate's.
        /// fencegate can't fence the write there.
        redirects: Choice<RedirectPolicy> = "refuse",
        /// Whether fencegate adds X-Forwarded-For, X-Forwarded-Proto and Via to requests.
        forwarded: Flag = "true",
        /// Limits for clients.
        limits: HttpLimits = "{}",
        /// What happens to requests that no rule matches.
        unmatched: UnmatchedKeys = "{}",
        /// The rules. The first rule that matches a request counts.
        rules: Optional<ListOfRules<HttpRuleKeys>> => "[{ name: orders, match: { path: \"/orders/{id:int}\" }, resource: \"orders/{id}\", token: { header: Fencing-Token } }]",
    }
}

section! {
    /// The store.
    pub struct HttpUpstreamKeys = "an upstream" {
        /// The store's address: http://HOST:PORT, https://HOST:PORT or unix:/PATH.
        url: HttpUrl => "http://127.0.0.1:9000",
        /// How long the store may take for the head of its answer after it has got the whole request, and
        /// how long it may pause afterwards.
        response_timeout: Positive = "1h",
        /// How long a write may still take effect after its answer was lost. This must be at least the
        /// longest time that the store works on one request. If it is too short, an older write can take
        /// effect after a newer one. If left out, response_timeout. If both are left out, 60s.
        settle_after: Optional<Positive> => "60s",
        /// last_byte is for a store that drops a write if its body doesn't come whole. first_byte is for a
        /// store that writes while the body comes. fencegate never cuts such a write once it has begun.
        commit_point: Choice<CommitPointSetting> = "last_byte",
        /// Statuses that a proxy in front of the store sends by itself. After such an answer, the write may
        /// still take effect.
        in_doubt_statuses: List<HttpStatusCode> = "[502, 504]",
        /// The Host field that the store gets, for a server with several sites. fencegate also translates the
        /// URLs in fields such as Destination and Location. If left out, the store gets the client's Host field.
        /// With s3, a signature covers that field, so fencegate refuses a request that has another one.
        host: Optional<SiteName> => "files.example.com",
        /// With this key, fencegate logs in to the store itself, and drops the credentials that clients
        /// send. fencegate reads the files again when they change.
        credentials: Optional<HttpCredentialKeys> => "{ basic: { username: gate, password_file: /run/secrets/store } }",
        /// With s3: the file with a random secret. fencegate sends it as the field Referer of each write that a rule admits,
        /// so that the store's policy can deny all other writes. `fencegate lock-down` prints that policy.
        referer_file: Optional<RandomFile> => "/run/secrets/referer",
        ..shared: UpstreamKeys,
    }
}

section! {
    /// Limits for clients.
    pub struct HttpLimits = "limits" {
        /// How long the head of a request may take to arrive.
        header_timeout: Positive = "10s",
        /// How large the head of a request may be.
        max_header_bytes: HeadSize = "64KiB",
        /// How large a body may be that a rule reads, also after gzip. Other bodies have no limit. Up to 1GiB.
        max_body_bytes: BodySize = "1MiB",
        /// How long a client may pause between two requests, while it sends a body, and while it reads an
        /// answer. A reader may pause so long for each 512KiB that its connection has carried, up to ten times.
        idle_timeout: Positive = "60s",
        /// How many requests may wait for older writes at the same time.
        max_waiting: Count = "1024",
    }
}

/// The format of the gate's own error answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorFormat {
    /// RFC 9457, as JSON.
    Problem,
    /// The XML of S3.
    S3,
}

/// From which byte on the gate must assume that a write can take effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitPointSetting {
    /// Right before its last byte. The backend drops a write that doesn't come whole.
    LastByte,
    /// Right before its first byte. The backend writes while the body comes.
    FirstByte,
}

/// Whether a connection may switch to another protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpgradePolicy {
    /// The gate refuses a request for an upgrade.
    Refuse,
    /// The gate relays an upgraded connection, and fences nothing on it.
    Pass,
}

/// Whether the backend may redirect a fenced write past the gate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedirectPolicy {
    /// The client gets an error in place of the redirect.
    Refuse,
    /// The client gets the redirect.
    Pass,
}

/// How the store reads `%2F` in a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EncodedSlashes {
    /// That is not known, so the key `paths` decides.
    Refuse,
    /// As a character of its segment.
    Keep,
}

/// Whether a request may ask the store for another method.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MethodOverride {
    /// The gate refuses it.
    Refuse,
    /// The gate fences it under both methods.
    Allow,
}

words! {
    EncodedSlashes: "refuse" => EncodedSlashes::Refuse, "keep" => EncodedSlashes::Keep;
    MethodOverride: "refuse" => MethodOverride::Refuse, "allow" => MethodOverride::Allow;
    RedirectPolicy: "refuse" => RedirectPolicy::Refuse, "pass" => RedirectPolicy::Pass;
    ErrorFormat: "problem" => ErrorFormat::Problem, "s3" => ErrorFormat::S3;
    PathStrictness: "strict" => PathStrictness::Strict, "lenient" => PathStrictness::Lenient;
    UpgradePolicy: "refuse" => UpgradePolicy::Refuse, "pass" => UpgradePolicy::Pass;
    CommitPointSetting: "last_byte" => CommitPointSetting::LastByte, "first_byte" => CommitPointSetting::FirstByte;
}

/// The protocols inside TLS. The first one is preferred.
const ALPN: &[&[u8]] = &[b"h2", b"http/1.1"];

/// Checks the keys of a listener. `None` means that a problem was reported.
pub(crate) fn check(reader: &mut ConfigReader, mut keys: HttpKeys) -> Option<CheckedListener<HttpSettings>> {
    s3::imply(reader, &mut keys);
    let settle_after = timeouts::settle_after(reader, &keys.upstream);
    let backend = &keys.upstream;
    let mut listener = keys
        .listener
        .listener(reader, ALPN, &backend.shared, &backend.url, settle_after)?;
    check_safe_methods(reader, &keys);
    let read = keys.rules.as_deref().unwrap_or_default();
    // With `first_byte`, the gate can't stop a paused upload before `idle_timeout`. Only then does `settle_after`
    // begin.
    let stall = match backend.commit_point {
        CommitPointSetting::FirstByte => keys.limits.idle_timeout,
        CommitPointSetting::LastByte => Duration::ZERO,
    };
    let drain = DrainDelays { stall, settle_after };
    let (mut rules, fences) = build_rules(reader, &keys.listener, drain, read, HttpRuleKeys::build);
    if let Some(credentials) = &backend.credentials {
        Arc::make_mut(&mut listener).role = credentials.current().role();
        if listener.role.is_none() || keys.listener.check_role_clients(reader, &backend.places) {
            credentials.check_clients(reader, &keys.listener, &backend.places);
        }
        rules
            .iter_mut()
            .for_each(|rule| rule.terms.lends_credentials = true);
    }
    s3::check_hosts(reader, &keys, &rules);
    s3::refuse_pass_rules(reader, &keys, &rules);
    check_site(reader, &keys, &rules);
    check_lock_down(reader, &keys);
    warn_of_rules(reader, &keys, &rules);
    rule::warn_of_narrow_rules(reader, (read, &rules), &keys.safe_methods, keys.unmatched.writes);
    conflicts::check(reader, (&listener, &keys), (read, &rules));
    let safe_methods = keys.safe_methods.iter().map(|method| method.value.clone());
    Some(CheckedListener {
        listener,
        rules: rules.len(),
        fences,
        settings: HttpSettings {
            rules: Arc::new(
                HttpRules {
                    rules: rules.into(),
                    safe_methods: safe_methods.collect(),
                    paths: keys.paths,
                    unmatched: keys.unmatched,
                    s3: keys.s3.clone(),
                    keeps_slashes: keys.encoded_slashes == EncodedSlashes::Keep,
                    allows_override: keys.method_override == MethodOverride::Allow,
                    listener: reader.listener_terms(),
                    ..HttpRules::default()
                }
                .with_shortcuts(),
            ),
            keys,
        },
    })
}

/// Checks `upstream.host`. With this key, all host names lead to the same data, so no rule may depend on the host.
fn check_site(reader: &mut ConfigReader, keys: &HttpKeys, rules: &[HttpRule]) {
    if keys.upstream.host.is_none() {
        return;
    }
    let depends_on_host = |rule: &HttpRule| {
        !rule.conditions.hosts.is_empty() || rule.fences.iter().any(|fence| fence.resource.has_host())
    };
    let message = if keys.s3.is_some() && keys.upstream.credentials.is_some() {
        "is for clients that keep their own signature; if the gate signs, use credentials.s3.host"
    } else if rules.iter().any(depends_on_host) {
        "leads each host name to the same data, so no rule may depend on the host; give each site its own listener"
    } else {
        return;
    };
    reader.problem_at_key(&keys.upstream.places, "host", message);
}

fn check_lock_down(reader: &mut ConfigReader, keys: &HttpKeys) {
    let upstream = &keys.upstream;
    if upstream.referer_file.is_some() && keys.s3.is_none() {
        reader.problem_at_key(
            &upstream.places,
            "referer_file",
            "is only for a listener with the key s3",
        );
    }
    if upstream
        .credentials
        .iter()
        .any(|own| own.current().is_copied_user())
    {
        let message = "the gate's user has a copy of the job's rights, so the job keeps what you take from it at the store; \
             `fencegate lock-down` prints the way to a lock-down without a copy";
        reader.warn_at_key(&upstream.places, "credentials", message);
    }
}

fn check_safe_methods(reader: &mut ConfigReader, keys: &HttpKeys) {
    let path = keys.places.path("safe_methods");
    reader.show_list(
        &keys.places,
        "safe_methods",
        keys.safe_methods.iter().map(|method| &*method.value),
    );
    for method in &keys.safe_methods {
        let name = &*method.value;
        if let "PUT" | "POST" | "PATCH" | "DELETE" | "MOVE" | "COPY" | "MKCOL" | "PROPPATCH" = name {
            let message =
                format!("{path}: {name} writes on most stores, and safe methods are not fenced as writes");
            reader.warn(method.at, message);
        }
    }
}

/// Warns of rules that are allowed, but risky.
fn warn_of_rules(reader: &mut ConfigReader, keys: &HttpKeys, rules: &[HttpRule]) {
    let places = &keys.places;
    let fences = |rule: &HttpRule| rule.mode == RuleMode::Enforce && !rule.fences.is_empty();
    if keys.upgrades == UpgradePolicy::Pass && rules.iter().any(fences) {
        let message = "fencegate can't fence an upgraded connection; use this only if the store takes no writes on such \
             connections";
        reader.warn_at_key(places, "upgrades", message);
    }
    if keys.redirects == RedirectPolicy::Pass && rules.iter().any(fences) {
        let message = "fencegate can't fence a write that follows a redirect past it; use this only if all redirects \
             lead to an address of this gate";
        reader.warn_at_key(places, "redirects", message);
    }
    let unmatched = [("writes", keys.unmatched.writes), ("reads", keys.unmatched.reads)];
    let unclear = "requests that the store could read in another way, such as a path with //";
    reader.warn_of_observing_rules(places, rules, &unmatched, Some(unclear));
    let read = keys.rules.iter().flatten();
    for (rule, read) in rules.iter().zip(read) {
        read.keys.warn(reader, rule, &keys.safe_methods);
    }
}

//! The keys that the rules of all protocols have, and the checks between the rules of one listener.
//!
//! A rule matches some requests, and says where their resource and their token are found. One such pair of resource
//! and token is a *fence* of the rule. The gate compares the token with the resource's *mark*, its highest token so
//! far. Each protocol reads its own keys for the match and the fences, and then calls [`build_rules`].

use std::collections::HashMap;
use std::time::Duration;

use ipnet::IpNet;

use super::key::ConfigSection;
use super::kinds::{Choice, List, Optional, PlacedValue};
use super::listener::ListenerKeys;
use super::observing;
use super::problem::FilePosition;
use super::reader::{ConfigReader, KeyPlaces};
use super::shape::ScalarForm;
use super::values::{Name, Positive, Span, show_duration, whole};
use crate::base::TokenFormat;
use crate::decide::rules::{
    AnyRule, CertPattern, ClientAllowlist, FenceSummary, MissingTokenPolicy, PatternKind, ReadPolicy,
    RuleAction, RuleMode, RuleTerms, TokenPattern, TokenScope, UnmatchedPolicies, UnmatchedPolicy,
    covered_rules, warning_about_glob,
};
use crate::{scalars, section, words};

section! {
    /// What all rules have, beside what they fence.
    pub struct CommonRuleKeys = "a rule" {
        /// The name of the rule in metrics, logs and answers.
        name: Name => "orders",
        /// The clients that may send tokens. If you set both cidr and client_cert, a client must match both.
        /// If left out, all clients may. With upstream.credentials, the rule refuses all requests of other
        /// clients, also those without a token. So does a rule with action: pass.
        allow: Optional<AllowKeys>,
        /// What happens to a write without a token. deny refuses it. pass lets it through. pass_until_fenced
        /// lets it through until the first token was seen for the resource.
        missing: Choice<MissingTokenPolicy> = "deny",
        /// enforce refuses what must not pass. observe lets the rule's requests through, and `fencegate traffic` shows
        /// what enforce would have refused. At a listener with mode: observe, each rule observes.
        mode: Choice<RuleMode> = "enforce",
        /// How long a request with a higher token may wait until older writes have ended. If left out,
        /// settle_after plus 5s. With commit_point: first_byte, the listener's idle_timeout is added.
        drain_timeout: Optional<Span> => "65s",
        /// A mark that nobody has used for this long is deleted, and a floor rises to it: on resources
        /// without a mark, lower tokens are stale. Only for tokens that grow across all locks. It must be longer
        /// than a lock is ever waited for and held. If left out, marks stay for ever.
        forget_after: Optional<Positive> => "1h",
    }
}

section! {
    /// The clients that may send tokens.
    pub struct AllowKeys = "allow" => ClientAllowlist {
        /// The networks of these clients, such as 10.0.0.0/8, or single IP addresses.
        cidr: Optional<List<Network>> => "[10.0.0.0/8]",
        /// A name in the client's verified certificate: CN=…, SAN=DNS:… or SAN=URI:…. A * stands for any
        /// characters.
        client_cert: Optional<CertName> => "CN=orders-*",
    }
}

section! {
    /// How a token is written, and how far it may raise the mark.
    pub struct FormatKeys = "token" {
        /// How tokens are written. integer is a decimal number, hex a hexadecimal number. pair is two
        /// numbers: EPOCH.COUNTER.
        format: Choice<TokenFormat> = "integer",
        /// The most by which a token may exceed the highest token so far. fencegate refuses larger steps, so
        /// that one wrong, huge number can't lock out all others. The first token of a resource may have any
        /// value. Only for `format: integer`.
        max_step: Optional<MaxTokenStep> => "1000000",
    }
}

section! {
    /// What happens to requests that no rule matches.
    pub struct UnmatchedKeys = "unmatched" => UnmatchedPolicies {
        /// What happens to reads that no rule matches.
        reads: Choice<UnmatchedPolicy> = "pass",
        /// What happens to writes that no rule matches.
        writes: Choice<UnmatchedPolicy> = "deny",
    }
}

scalars! {
    /// A network, or one address.
    pub Network(IpNet): "a network", "networks", ScalarForm::Like("[0-9a-fA-F:.]+(/[0-9]+)?"), network;
    /// A name in a certificate.
    pub CertName(CertPattern): "a name as \"CN=orders-*\"", "names", ScalarForm::Text, CertPattern::parse;
    /// A regular expression that finds the token in a longer value.
    pub TokenExpression(TokenPattern): "a regular expression", "regular expressions", ScalarForm::Text, TokenPattern::parse
        => |reader, _, text| reader.regex_cache.read(text, &mut reader.problems);
    /// The value of `max_step`: the most by which a token may exceed the mark.
    pub MaxTokenStep(u64): "a number", "numbers", ScalarForm::Number(1, u64::MAX, "[0-9]+"), step;
}

words! {
    TokenFormat: "integer" => TokenFormat::Integer, "hex" => TokenFormat::Hex, "pair" => TokenFormat::Pair;
    MissingTokenPolicy: "deny" => MissingTokenPolicy::Deny, "pass" => MissingTokenPolicy::Pass, "pass_until_fenced" => MissingTokenPolicy::PassUntilFenced;
    RuleMode: "enforce" => RuleMode::Enforce, "observe" => RuleMode::Observe;
    RuleAction: "fence" => RuleAction::Fence, "deny" => RuleAction::Deny, "pass" => RuleAction::Pass;
    ReadPolicy: "raise" => ReadPolicy::Raise, "ignore" => ReadPolicy::Ignore;
    TokenScope: "session" => TokenScope::Session, "transaction" => TokenScope::Transaction;
    UnmatchedPolicy: "pass" => UnmatchedPolicy::Pass, "deny" => UnmatchedPolicy::Deny;
}

impl AllowKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<ClientAllowlist> {
        let warning = self.client_cert.as_ref().and_then(warning_about_certificate);
        reader.warn_at_value(&self.places, "client_cert", warning);
        if self.cidr.is_none() && self.client_cert.is_none() {
            let message = format!(
                "{} allows nobody; give it cidr, client_cert or both, or leave it out",
                self.places.name()
            );
            reader.problem(self.places.at, message);
            return None;
        }
        Some(ClientAllowlist {
            cidr: self.cidr.unwrap_or_default().into(),
            client_cert: self.client_cert,
        })
    }
}

impl UnmatchedKeys {
    fn check(self, _: &mut ConfigReader) -> Option<UnmatchedPolicies> {
        Some(UnmatchedPolicies {
            reads: self.reads,
            writes: self.writes,
        })
    }
}

impl FormatKeys {
    /// Reports `max_step` with a token format other than `integer`, where the distance of two tokens has no meaning.
    pub(crate) fn check_step(&self, reader: &mut ConfigReader) {
        if self.max_step.is_some() && self.format != TokenFormat::Integer {
            let message = format!(
                "{} is for format: integer; the distance between two tokens of format: {} has no meaning",
                self.places.path("max_step"),
                self.format.as_str()
            );
            reader.problem(self.places.value("max_step"), message);
        }
    }
}

impl CommonRuleKeys {
    fn build(&self, reader: &mut ConfigReader, index: usize, drain: DrainDelays) -> RuleTerms {
        RuleTerms {
            name: self.name.as_str().into(),
            index,
            allow: self.allow.clone(),
            missing: self.missing,
            mode: observing::mode_of_rule(reader, &self.places, self.mode),
            drain_timeout: self.checked_drain_timeout(reader, drain),
            forget_after: self.forget_after,
            ..RuleTerms::default()
        }
    }

    /// The rule's `drain_timeout` or its default: how long a request with a higher token may wait for older writes.
    fn checked_drain_timeout(&self, reader: &mut ConfigReader, drain: DrainDelays) -> Duration {
        let DrainDelays { stall, settle_after } = drain;
        let Some(drain_timeout) = self.drain_timeout else {
            let timeout = stall.saturating_add(settle_after).saturating_add(DRAIN_MARGIN);
            reader.imply(&self.places, "drain_timeout", show_duration(timeout));
            return timeout;
        };
        if drain_timeout < settle_after {
            let message = format!(
                "{} is less than settle_after ({drain_timeout:?} < {settle_after:?}): after a crash, or a lost answer, a new holder gets 503 before its turn comes",
                self.places.path("drain_timeout"),
            );
            reader.warn(self.places.value("drain_timeout"), message);
        }
        drain_timeout
    }

    fn check_forget_after(&self, reader: &mut ConfigReader) {
        if self.forget_after.is_some() && self.missing == MissingTokenPolicy::PassUntilFenced {
            let message = format!(
                "{} ends missing: pass_until_fenced: once a mark is forgotten, writes without a token are refused on all resources of this rule, also on new ones; add forget_after when all clients send tokens",
                self.places.path("forget_after")
            );
            reader.warn(self.places.value("forget_after"), message);
        }
    }

    /// Reports a `client_cert` where the listener verifies no certificates.
    fn check_certificates(&self, reader: &mut ConfigReader, listener: &ListenerKeys) {
        let asks = self.allow.iter().any(|allow| allow.client_cert.is_some());
        let verifies = listener.tls.iter().any(|tls| tls.client_ca_file.is_some());
        if asks && !verifies {
            let message = format!(
                "{}.client_cert needs the listener's tls.client_ca_file: without it no client's certificate is verified",
                self.places.path("allow")
            );
            reader.problem(self.places.value("allow"), message);
        }
    }
}

/// The two delays that an older holder's write can cause for a new holder. They add up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DrainDelays {
    /// How long the older holder may stall in the middle of a write that the gate doesn't abort.
    pub(crate) stall: Duration,
    /// How long a write whose response was lost may still take effect.
    pub(crate) settle_after: Duration,
}

impl DrainDelays {
    /// The delays at a listener that aborts each unfinished write of an older holder.
    pub(crate) fn without_stall(settle_after: Duration) -> DrainDelays {
        let stall = Duration::ZERO;
        DrainDelays { stall, settle_after }
    }
}

/// The default `drain_timeout` is this much longer than the sum of the [`DrainDelays`]. The margin covers the time to
/// store the new mark durably, and the time between two checks of the clock.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);

/// One rule whose keys are read and checked. `K` has the protocol's keys, and `F` is the protocol's type for a fence.
#[derive(Clone, Debug)]
pub struct ParsedRule<K, F> {
    /// The keys that the rules of all protocols have.
    pub(crate) terms: CommonRuleKeys,
    /// All keys of the rule.
    pub(crate) keys: K,
    /// The fences.
    pub(crate) fences: Vec<PlacedValue<F>>,
}

/// Builds the rules of one listener, and checks them against each other and against the listener. Returns the rules,
/// and all their fences with their positions in the file.
pub(crate) fn build_rules<K, F: Clone, R: AnyRule>(
    reader: &mut ConfigReader,
    listener: &ListenerKeys,
    drain: DrainDelays,
    read: &[ParsedRule<K, F>],
    build: impl Fn(&K, Box<[F]>, RuleTerms) -> R,
) -> (Vec<R>, Vec<(FilePosition, FenceSummary)>) {
    if !listener.places.has("rules") && !reader.only_observes() {
        let message = format!("{} has no rules: nothing is fenced", listener.places.name());
        reader.warn(listener.places.at, message);
    }
    let mut rules = Vec::<R>::new();
    let mut fences = Vec::new();
    let mut named = HashMap::new();
    for (index, one) in read.iter().enumerate() {
        let terms = &one.terms;
        terms.check_certificates(reader, listener);
        let first = *named.entry(&terms.name).or_insert(index);
        if first != index {
            let at = read[first].terms.places.value("name");
            let message = format!("two rules are named {:?}; the first is at {at}", terms.name);
            reader.problem(terms.places.value("name"), message);
        }
        let values = one.fences.iter().map(|fence| fence.value.clone()).collect();
        let rule = build(&one.keys, values, terms.build(reader, index, drain));
        let timeouts = reader.drain_timeouts.entry(listener.name.clone()).or_default();
        timeouts.insert(rule.name.clone(), rule.drain_timeout);
        terms.check_forget_after(reader);
        fences.extend(one.fences.iter().map(|placed| placed.at).zip(rule.fences()));
        rules.push(rule);
    }
    for (rule, first) in covered_rules(&rules) {
        let message = format!(
            "rule {:?} never matches: rule {:?} before it takes all of its requests",
            rule.name, first.name
        );
        reader.warn(read[rule.index].terms.places.at, message);
    }
    (rules, fences)
}

/// The keys of each fence of a rule. A rule has either `resource` and `token` for one fence, or a list `fences`. A
/// rule that denies or passes has no fence. The parameter `several` is the value of `fences`, and the callback `one`
/// builds a single fence from `resource` and `token`. `None` means that a problem was reported.
pub(crate) fn fences_of<R, T, F: ConfigSection>(
    reader: &mut ConfigReader,
    (places, action): (&KeyPlaces, RuleAction),
    (resource, token): (Option<R>, Option<T>),
    several: Option<Vec<F>>,
    one: impl FnOnce(KeyPlaces, R, T) -> F,
) -> Option<Vec<F>> {
    match action {
        RuleAction::Fence => {}
        RuleAction::Deny => return Some(no_fences(reader, places, "deny")),
        RuleAction::Pass => return Some(no_fences(reader, places, "pass")),
    }
    match (resource, token, several) {
        (Some(resource), Some(token), None) => Some(vec![one(places.clone(), resource, token)]),
        (None, None, Some(several)) => Some(several),
        (None, None, None) => {
            let name = places.name();
            let message = format!("{name} names nothing to fence; give it resource and token, or fences");
            reader.problem(places.at, message);
            None
        }
        (_, _, Some(_)) => {
            let key = places.first_of(&["resource", "token"]).unwrap_or("resource");
            let message = "can't be used together with fences; move it into the list";
            reader.problem_at_key(places, key, message);
            None
        }
        (resource, _, None) => {
            let lacks = if resource.is_none() { "resource" } else { "token" };
            reader.lacks(places, &F::keys(), lacks);
            None
        }
    }
}

/// Reports keys that are only for fences, in a rule whose `action` has no fence.
fn no_fences<F>(reader: &mut ConfigReader, places: &KeyPlaces, action: &str) -> Vec<F> {
    let useless = [
        "resource",
        "token",
        "fences",
        "captures",
        "missing",
        "reads",
        "drain_timeout",
        "scope",
        "forget_after",
    ];
    if let Some(key) = places.first_of(&useless) {
        let message = format!("has no effect with action: {action}; leave it out");
        reader.problem_at_key(places, key, &message);
    }
    Vec::new()
}

/// Warns if `client_cert` is a whole subject such as `CN=a,O=b` and not one name, or has another tool's pattern syntax.
fn warning_about_certificate(pattern: &CertPattern) -> Option<String> {
    let text = pattern.as_str();
    let starts_attribute = |at: &usize| {
        let rest = text[at + 1..].trim_start();
        ["O=", "OU=", "C=", "L=", "ST=", "DC=", "CN=", "SAN=", "DNS:"]
            .iter()
            .any(|start| rest.starts_with(start))
    };
    if let Some(at) = text
        .match_indices([',', '/'])
        .map(|(at, _)| at)
        .find(starts_attribute)
    {
        return Some(format!(
            "{text:?} is compared with one name of the certificate, not with its subject; write {:?}",
            &text[..at]
        ));
    }
    let name = ["CN=", "SAN=DNS:", "SAN=URI:"]
        .iter()
        .find_map(|kind| text.strip_prefix(kind))?;
    warning_about_glob(name, PatternKind::Value)
}

fn step(text: &str) -> Result<u64, String> {
    match whole(text) {
        Some(step @ 1..) => Ok(step),
        Some(0) | None => Err(format!(
            "{text:?} is not a whole number from 1 to 18446744073709551615"
        )),
    }
}

fn network(text: &str) -> Result<IpNet, String> {
    if let Ok(address) = text.parse::<std::net::IpAddr>() {
        return Ok(canonical(IpNet::from(address)));
    }
    let net: IpNet = text.parse().map_err(|_| {
        format!("{text:?} is not a network; write ADDRESS/BITS, as 10.0.0.0/8 or fd00::/8, or one address")
    })?;
    if net.addr() != net.network() {
        return Err(format!(
            "{text:?} has bits beyond its /{}; the network is {}",
            net.prefix_len(),
            net.trunc()
        ));
    }
    Ok(canonical(net))
}

/// Converts an IPv4-mapped IPv6 network to IPv4. The addresses of clients are converted in the same way before they
/// are compared.
fn canonical(net: IpNet) -> IpNet {
    match (net.network().to_canonical(), net.prefix_len()) {
        (v4 @ std::net::IpAddr::V4(_), bits @ 96..) if matches!(net, IpNet::V6(_)) => {
            IpNet::new(v4, bits - 96).unwrap_or(net)
        }
        _ => net,
    }
}

#[cfg(test)]
mod tests {
    use super::{network, step};

    #[test]
    fn networks_are_read_exactly() {
        for (text, shown) in [
            ("10.0.0.0/8", "10.0.0.0/8"),
            ("10.1.2.3", "10.1.2.3/32"),
            ("::1", "::1/128"),
            ("0.0.0.0/0", "0.0.0.0/0"),
            ("::ffff:10.0.0.0/104", "10.0.0.0/8"),
            ("::ffff:10.1.2.3", "10.1.2.3/32"),
        ] {
            assert_eq!(network(text).unwrap().to_string(), shown, "{text}");
        }
        for bad in [
            "",
            "10",
            "10.0.0.0/33",
            "10.0.0/8",
            "fd00::/129",
            "host",
            "10.0.0.0/-1",
        ] {
            assert!(network(bad).is_err(), "{bad}");
        }
        let told = |text| network(text).unwrap_err();
        assert!(told("10.1.0.0/8").contains("the network is 10.0.0.0/8"));
        assert!(told("fd00::1/8").contains("the network is fd00::/8"));
    }

    #[test]
    fn a_step_is_at_least_one() {
        assert_eq!(step("18446744073709551615"), Ok(u64::MAX));
        let bad = ["0", "-1", "1e6", "18446744073709551616", ""];
        assert!(bad.iter().all(|text| step(text).is_err()));
    }
}

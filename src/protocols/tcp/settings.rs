//! The configuration of a raw TCP listener. This file declares its keys, checks that they fit together, and builds the
//! [`TcpSettings`] that the gate runs with. Users read the doc comments inside `section!` as help texts.

use std::sync::Arc;

use super::backend::{ProxyProtocol, TcpUpstreamKeys};
use crate::config::{
    CheckedListener, CommonRuleKeys, ConfigReader, Count, DrainDelays, Either, Flag, FormatKeys, HeadSize,
    KeyPlaces, List, ListenerKeys, Optional, ParsedRule, PlacedValue, Positive, ScalarForm, Tlv, True,
    accept_proxy, build_rules, fences_of,
};
use crate::decide::rules::{FormerRules, RuleAction, TcpFence, TcpResource, TcpRule, TcpToken};
use crate::{scalars, section};

/// The checked keys of a listener of raw TCP.
#[derive(Debug)]
pub struct TcpSettings {
    /// The keys, as they are read.
    pub keys: TcpKeys,
    /// Whether each connection begins with a PROXY header.
    pub accept_proxy: bool,
    /// The rule that all sessions fall under.
    pub rule: Arc<TcpRule>,
}

section! {
    /// A listener of any protocol over TCP.
    pub struct TcpKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The store.
        upstream: TcpUpstreamKeys,
        /// Whether each connection begins with a PROXY header, version 1 or 2. If left out, as the rule needs
        /// it.
        accept_proxy: Optional<Flag> => "true",
        /// Limits for clients.
        limits: TcpLimits = "{}",
        /// The one rule that all sessions fall under.
        rules: List<TcpRuleKeys> => "[{ name: db, resource: db/main, token: { proxy_tlv: 0xE1 } }]",
    }
}

section! {
    /// Limits for clients.
    pub struct TcpLimits = "limits" {
        /// How long TLS, a PROXY header and a first line may take to arrive, together.
        header_timeout: Positive = "10s",
        /// How large a PROXY header or a first line may be.
        max_header_bytes: HeadSize = "64KiB",
        /// How long a session may be idle. If left out, for ever.
        idle_timeout: Optional<Positive> => "1h",
        /// How many sessions may wait at once for older ones.
        max_waiting: Count = "1024",
    }
}

section! {
    /// One rule.
    pub struct TcpRuleKeys = "a rule" => ParsedRule<(), TcpFence> {
        ..terms: CommonRuleKeys,
        /// The resource's name, or where the client names it.
        resource: Optional<Either<TcpResourceName, TcpSourceKeys>> => "db/main",
        /// Where the token comes from.
        token: Optional<TcpTokenKeys>,
        /// Several resources, each with its token, in place of resource and token.
        fences: Optional<List<TcpFenceKeys>>,
    }
}

section! {
    /// A resource and its token.
    pub struct TcpFenceKeys = "a fence" {
        /// The resource's name, or where the client names it.
        resource: Either<TcpResourceName, TcpSourceKeys> => "db/main",
        /// Where the token comes from.
        token: TcpTokenKeys,
    }
}

section! {
    /// Where a client says something: exactly one of the two.
    pub struct TcpSourceKeys = "resource" => TcpToken {
        /// The TLV of the PROXY header that holds it.
        proxy_tlv: Optional<Tlv> => "0xE0",
        /// true: the client sends it in a first line, FENCE RESOURCE TOKEN.
        preface: Optional<True> => "true",
    }
}

section! {
    /// Where a token comes from, and how it is written.
    pub struct TcpTokenKeys = "token" => TcpTokenSpec {
        /// The TLV of the PROXY header that holds it.
        proxy_tlv: Optional<Tlv> => "0xE1",
        /// true: the client sends it in a first line, FENCE RESOURCE TOKEN.
        preface: Optional<True> => "true",
        ..form: FormatKeys,
    }
}

scalars! {
    /// The name of a resource, in which nothing is captured.
    pub TcpResourceName(Box<str>): "a name as \"db/main\"", "names", ScalarForm::Text, resource_name;
}

/// Where a token comes from and how it is written.
#[derive(Clone, Debug)]
pub struct TcpTokenSpec {
    source: TcpToken,
    form: FormatKeys,
}

impl TcpSourceKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<TcpToken> {
        source(reader, &self.places, self.proxy_tlv, self.preface)
    }
}

impl TcpTokenKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<TcpTokenSpec> {
        self.form.check_step(reader);
        Some(TcpTokenSpec {
            source: source(reader, &self.places, self.proxy_tlv, self.preface)?,
            form: self.form,
        })
    }
}

fn source(
    reader: &mut ConfigReader,
    places: &KeyPlaces,
    tlv: Option<u8>,
    preface: Option<True>,
) -> Option<TcpToken> {
    match (tlv, preface) {
        (Some(kind), None) => Some(TcpToken::Tlv(kind)),
        (None, Some(True)) => Some(TcpToken::Preface),
        (Some(_), Some(True)) => {
            let message = "can't be used together with proxy_tlv; keep one of them";
            reader.problem_at_key(places, "preface", message);
            None
        }
        (None, None) => {
            let message = format!("{} lacks the key \"proxy_tlv\", or preface: true", places.name());
            reader.problem(places.at, message);
            None
        }
    }
}

impl TcpRuleKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<ParsedRule<(), TcpFence>> {
        let single = (self.resource, self.token);
        let one = |places, resource, token| TcpFenceKeys {
            places,
            resource,
            token,
        };
        let fences = fences_of(
            reader,
            (&self.places, RuleAction::Fence),
            single,
            self.fences,
            one,
        )?;
        let fences: Vec<PlacedValue<TcpFence>> = fences
            .into_iter()
            .filter_map(|fence| fence.build(reader))
            .collect();
        let mut by_preface = fences
            .iter()
            .filter(|fence| fence.value.token == TcpToken::Preface);
        if let (Some(_), Some(second)) = (by_preface.next(), by_preface.next()) {
            let message = format!(
                "{}: a second fence takes its token from the preface, but a session has only one preface; take this token from a proxy_tlv",
                self.places.path("fences")
            );
            reader.problem(second.at, message);
        }
        Some(ParsedRule {
            terms: self.terms,
            keys: (),
            fences,
        })
    }
}

impl TcpFenceKeys {
    fn build(self, reader: &mut ConfigReader) -> Option<PlacedValue<TcpFence>> {
        let TcpTokenSpec { source: token, form } = self.token;
        let resource = match self.resource {
            Either::Value(name) => TcpResource::Fixed(name),
            Either::Map(TcpToken::Tlv(kind)) => TcpResource::Tlv(kind),
            Either::Map(TcpToken::Preface) => TcpResource::Preface,
        };
        let wrong = match (&resource, token) {
            (TcpResource::Tlv(kind), TcpToken::Tlv(other)) if *kind == other => {
                "resource and token come from the same TLV; give each its own, as 0xE0 and 0xE1"
            }
            (TcpResource::Tlv(_), TcpToken::Preface) | (TcpResource::Preface, TcpToken::Tlv(_)) => {
                "resource and token come from different places; take both from TLVs, or both from the preface"
            }
            _ => {
                let value = TcpFence {
                    resource,
                    token,
                    format: form.format,
                    max_step: form.max_step,
                };
                let at = self.places.value("resource");
                return Some(PlacedValue { at, value });
            }
        };
        reader.problem(
            self.places.key("token"),
            format!("{}: {wrong}", self.places.name()),
        );
        None
    }
}

/// No ALPN protocol is offered, because the gate doesn't know what the clients and the backend speak.
const ALPN: &[&[u8]] = &[];

/// Checks the keys of a listener. `None` means that a problem was reported.
pub(crate) fn check(reader: &mut ConfigReader, keys: TcpKeys) -> Option<CheckedListener<TcpSettings>> {
    let backend = &keys.upstream;
    if backend.shared.tls.is_some() && backend.proxy_protocol == ProxyProtocol::V2 {
        // Backends want the header before the handshake.
        let message = "can't be v2 where the connection to the store has TLS";
        reader.problem_at_key(&backend.places, "proxy_protocol", message);
    }
    let listener =
        keys.listener
            .listener(reader, ALPN, &backend.shared, &backend.url, backend.settle_after)?;
    let listener_terms = reader.listener_terms();
    let build = |(): &(), fences, terms| TcpRule {
        terms,
        fences,
        listener: listener_terms.clone(),
        former: FormerRules::default(),
    };
    let drain = DrainDelays::without_stall(backend.settle_after);
    let (rules, mut fences) = build_rules(reader, &keys.listener, drain, &keys.rules, build);
    if let Some(second) = keys.rules.get(1) {
        // A raw TCP session has nothing, such as a path, by which the gate could choose among several rules.
        let places = &second.terms.places;
        let message = format!(
            "{} is a second rule, but a listener with protocol: tcp can have only one; to use several fences at once, list them under fences; for other clients, add another listener",
            places.name()
        );
        reader.problem(places.at, message);
        fences.truncate(keys.rules[0].fences.len());
    }
    let rule = rules.into_iter().next()?;
    backend.check_rule(reader, &rule, &keys.rules[0].terms.places);
    let accept_proxy = accept_proxy(reader, &keys.places, keys.accept_proxy, rule.reads_tlvs());
    Some(CheckedListener {
        listener,
        rules: 1,
        fences,
        settings: TcpSettings {
            keys,
            accept_proxy,
            rule: Arc::new(rule),
        },
    })
}

fn resource_name(text: &str) -> Result<Box<str>, String> {
    if text.is_empty() || text.len() > NAME_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(format!(
            "{text:?} is not the name of a resource; it must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
        ));
    }
    if text.contains(['{', '}']) {
        return Err(format!(
            "{text:?} has braces, and nothing is captured here: write one fixed name, or {{ proxy_tlv: 0xE0 }} or {{ preface: true }} without quotes"
        ));
    }
    Ok(text.into())
}

const NAME_BYTES_MAX: usize = 512;

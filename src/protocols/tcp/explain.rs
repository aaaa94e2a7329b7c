//! `fencegate explain` for raw TCP: says what the gate would do with a session that has a given resource and token. It puts
//! both where the listener's rule expects them, in a PROXY header's TLVs or in the preface, and applies the rule.

use super::TcpSettings;
use crate::config::ListenerConfig;
use crate::decide::rules::{
    BY_LOCK, ClientIdentity, RuleScratch, SessionOpening, TcpResource, TcpRule, TcpToken,
};
use crate::gate::{ExplainOutput, ExplainQuery, VerdictUnit};

/// Explains what the listener would do with the session in `asked`.
pub(crate) fn explain(
    listener: &ListenerConfig,
    settings: &TcpSettings,
    asked: &ExplainQuery,
) -> Result<String, String> {
    let Some(labels) = asked.labels().filter(|_| asked.words.is_empty()) else {
        return Err(format!(
            "listener {:?} uses raw TCP: a session has no method, URL or fields; describe the session with --resource and --token",
            &*listener.name
        ));
    };
    let rule = &settings.rule;
    if labels.names_a_lock() && !rule.reads_preface() {
        return Err("only a preface can name a lock, and this listener's rule reads none".into());
    }
    let token = asked.token.as_deref().or(labels.tokens.as_ref().map(|_| BY_LOCK));
    let (tlvs, preface) = presented(rule, asked.resource.as_deref(), token)?;
    let opening = SessionOpening { tlvs: &tlvs, preface };
    let mut scratch = RuleScratch::default();
    rule.extract(
        &opening,
        &labels,
        &ClientIdentity::at(asked.from),
        &mut scratch.claims,
    );
    let mut lines = ExplainOutput::about(listener);
    lines.add("session", &describe_opening(listener, settings));
    lines.add("rule", &format!("{}: takes every session", rule.name));
    lines.add_claims(&scratch, scratch.claims.objection().and(asked.token.as_deref()));
    lines.add_verdict(
        VerdictUnit::Session,
        &scratch.claims,
        Some(rule),
        "passes without a fence",
    );
    Ok(lines.0)
}

type ExplainedTlvs<'a> = Vec<(u8, &'a [u8])>;
type ExplainedPreface<'a> = Option<(&'a str, Option<&'a str>)>;

/// The TLVs and the preface that a client would send for this resource and this token.
fn presented<'a>(
    rule: &TcpRule,
    resource: Option<&'a str>,
    token: Option<&'a str>,
) -> Result<(ExplainedTlvs<'a>, ExplainedPreface<'a>), String> {
    let mut tlvs = ExplainedTlvs::new();
    for fence in &rule.fences {
        if let (TcpResource::Tlv(kind), Some(name)) = (&fence.resource, resource) {
            tlvs.push((*kind, name.as_bytes()));
        }
        if let (TcpToken::Tlv(kind), Some(text)) = (fence.token, token) {
            tlvs.push((kind, text.as_bytes()));
        }
    }
    match (resource, token) {
        _ if !rule.reads_preface() => Ok((tlvs, None)),
        (Some(name), token) => Ok((tlvs, Some((name, token)))),
        (None, Some(_)) => Err("a preface names a resource too: give --resource".into()),
        (None, None) => Ok((tlvs, None)),
    }
}

fn describe_opening(listener: &ListenerConfig, settings: &TcpSettings) -> String {
    let mut parts = Vec::new();
    if settings.accept_proxy {
        parts.push("a PROXY header");
    }
    if listener.tls.is_some() {
        parts.push("TLS");
    }
    if settings.rule.reads_preface() {
        parts.push("the line FENCE RESOURCE TOKEN");
    }
    match parts.is_empty() {
        true => "begins at once: the gate expects no PROXY header and no preface".into(),
        false => format!("opens with {}", parts.join(", then ")),
    }
}

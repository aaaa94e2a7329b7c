//! Builds explanations for people: why an HTTP rule matches a request or not, and which token the request carries.
//! No decision depends on these texts.

use super::path::{self, PathSegments};
use super::request::split_target;
use super::template::segments_of;
use crate::base::TokenFormat;
use crate::decide::rules::{
    HeadMatch, HttpFence, HttpRule, HttpRuleInput, HttpTokenCarrier, PathStrictness, RawToken,
    RequestConditions, TokenSource, ValuePattern,
};

/// Says why the rule matches the request, or why not. `head_match` is the result of the match.
pub(crate) fn explain_match(rule: &HttpRule, head_match: HeadMatch, request: &HttpRuleInput<'_>) -> String {
    let path = rule.path.as_str();
    let method = request.method;
    let methods = rule.methods.as_deref().unwrap_or_default().join(", ");
    let conditions = &rule.conditions;
    match head_match {
        HeadMatch::Matches => format!(
            "matches, by the path {path}{}{}",
            captures(rule, request),
            describe_conditions(conditions)
        ),
        HeadMatch::OtherPath => format!("does not match: the path is not {path}"),
        HeadMatch::OtherMethod if rule.methods.is_none() => {
            format!("does not match: it is only for writes, and {method} is a read")
        }
        HeadMatch::OtherMethod => {
            format!("does not match: the path is {path}, and {method} is not one of {methods}")
        }
        HeadMatch::MethodCase => {
            format!("ambiguous: {method} differs from one of {methods} only in letter case")
        }
        HeadMatch::Parameters if rule.path.is_mixed() => {
            format!("ambiguous: a segment of {path} has a ;, and some stores cut off what follows it")
        }
        HeadMatch::Parameters => {
            format!("ambiguous: the path is {path} only for a store that cuts off a ; and what follows it")
        }
        HeadMatch::Shifted => format!(
            "ambiguous: whether the path is {path} depends on how the store reads an empty segment or a %2F"
        ),
        HeadMatch::OtherHost => format!(
            "does not match: the path is {path}, and the host {} is not {}",
            request.host,
            hosts(conditions)
        ),
        HeadMatch::OtherHeader(index) => format!(
            "does not match: the path is {path}, and there is no header field {}",
            field(&conditions.headers[index])
        ),
        HeadMatch::OtherQuery(index) => format!(
            "does not match: the path is {path}, and there is no query field {}",
            field(&conditions.query[index])
        ),
        HeadMatch::Unclear(detail) => format!("ambiguous: {detail}"),
    }
}

/// Lists the text of each capture. Empty if all captures are whole segments, because their texts are then obvious.
fn captures(rule: &HttpRule, request: &HttpRuleInput<'_>) -> String {
    let pattern = &rule.path;
    let mut segments = PathSegments::default();
    let (target, _) = split_target(request.target);
    if !pattern.is_mixed() || path::read(target, PathStrictness::Lenient, &mut segments).is_err() {
        return String::new();
    }
    if pattern.fit(&segments, rule.fold_case) != HeadMatch::Matches {
        return String::new();
    }
    let shown = pattern.captures().filter_map(|name| {
        let capture = pattern.find_capture(name)?;
        let text = capture.cut(segments_of(&capture, &segments).ok()?, rule.fold_case)?;
        Some(format!(", {{{name}}} is {text:?}"))
    });
    shown.collect()
}

/// The conditions beside path and method, for a request that meets them.
fn describe_conditions(conditions: &RequestConditions) -> String {
    let mut text = String::new();
    if !conditions.hosts.is_empty() {
        text += &format!(", the host {}", hosts(conditions));
    }
    for (kind, pairs) in [("header", &conditions.headers), ("query", &conditions.query)] {
        for pair in pairs {
            text += &format!(", the {kind} field {}", field(pair));
        }
    }
    text
}

fn hosts(conditions: &RequestConditions) -> String {
    let hosts: Vec<&str> = conditions.hosts.iter().map(|host| host.as_str()).collect();
    hosts.join(" or ")
}

fn field((name, value): &(Box<str>, ValuePattern)) -> String {
    match value.as_str() {
        "" | "*" => name.to_string(),
        value => format!("{name} with {value:?}"),
    }
}

/// Describes what the request carries as the token of this fence.
pub(crate) fn describe_token(request: &HttpRuleInput<'_>, fence: &HttpFence) -> String {
    let format = fence.format.as_str();
    let text = match fence.token.find_token(request) {
        RawToken::Nothing => return "none".into(),
        RawToken::Odd(detail) => {
            return describe_repeated_headers(request, fence).unwrap_or_else(|| format!("none ({detail})"));
        }
        RawToken::One(text) => text,
    };
    let shown = String::from_utf8_lossy(&text).trim().to_owned();
    match fence.format.parse(&text) {
        Ok(token) => format!(
            "{} ({format}){}",
            fence.format.show(token),
            describe_token_source(&fence.token)
        ),
        Err(_) if fence.format == TokenFormat::Integer => format!("{shown} (not an integer)"),
        Err(_) => format!("{shown} (not a {format} token)"),
    }
}

/// The values of all header fields that could have the token, if there are several.
fn describe_repeated_headers(request: &HttpRuleInput<'_>, fence: &HttpFence) -> Option<String> {
    let HttpTokenCarrier::Header(_) = fence.token.carrier else {
        return None;
    };
    let fields = request.fields.iter().filter(|f| fence.token.reads_header(f.name));
    let sent: Vec<_> = fields
        .map(|f| String::from_utf8_lossy(f.value.trim_ascii()))
        .collect();
    (sent.len() > 1).then(|| format!("{} (sent {} times)", sent.join(" and "), sent.len()))
}

/// Where a token comes from. Empty for a single header field.
pub(crate) fn describe_token_source(source: &TokenSource) -> String {
    let carrier = match &source.carrier {
        HttpTokenCarrier::Header(names) if names.len() == 1 && source.pattern.is_none() => {
            return String::new();
        }
        HttpTokenCarrier::Header(names) => names.join(" or "),
        HttpTokenCarrier::Query(name) => format!("the query field {name}"),
        HttpTokenCarrier::Cookie(name) => format!("the cookie {name}"),
    };
    match source.pattern {
        None => format!(", from {carrier}"),
        Some(_) => format!(", from a part of {carrier}"),
    }
}

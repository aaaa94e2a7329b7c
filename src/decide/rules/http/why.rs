//! Explains in words why a rule takes a request or not, and what the request has as its token.

use super::path::{self, Segments};
use super::request::split_target;
use super::template::segments_of;
use crate::base::TokenFormat;
use crate::decide::rules::{
    Carrier, Conditions, FenceRule, Paths, Request, Rule, RuleSet, Scratch, Sent, TokenSource, Tried,
    ValuePattern,
};

/// The first rule for the request's path, and why it doesn't take the request. `None` if no rule is for this
/// path.
pub fn nearly(rules: &RuleSet, request: &Request<'_>, scratch: &mut Scratch) -> Option<String> {
    let tried = rules.trace(request, scratch);
    let (rule, tried) = tried.into_iter().find(|(_, tried)| *tried != Tried::OtherPath)?;
    Some(format!("rule {} {}", rule.name, why(rule, tried, request)))
}

/// Why the rule takes the request, or why not. `tried` is the result of comparing both.
pub fn why(rule: &Rule, tried: Tried, request: &Request<'_>) -> String {
    let (path, method) = (rule.path.as_str(), request.method);
    let methods = rule.methods.as_deref().unwrap_or_default().join(", ");
    let conditions = &rule.conditions;
    match tried {
        Tried::Matches => format!(
            "matches, by the path {path}{}{}",
            captures(rule, request),
            further(conditions)
        ),
        Tried::OtherPath => format!("does not match: the path is not {path}"),
        Tried::OtherMethod if rule.methods.is_none() => {
            format!("does not match: it is only for writes, and {method} is a read")
        }
        Tried::OtherMethod => {
            format!("does not match: the path is {path}, and {method} is not one of {methods}")
        }
        Tried::MethodCase => {
            format!("ambiguous: {method} differs from one of {methods} only in letter case")
        }
        Tried::Parameters if rule.path.is_mixed() => {
            format!("ambiguous: a segment of {path} has a ;, and some stores cut off what follows it")
        }
        Tried::Parameters => {
            format!("ambiguous: the path is {path} only for a store that cuts off a ; and what follows it")
        }
        Tried::Shifted => format!(
            "ambiguous: whether the path is {path} depends on how the store reads an empty segment or a %2F"
        ),
        Tried::OtherHost => format!(
            "does not match: the path is {path}, and the host {} is not {}",
            request.host,
            hosts(conditions)
        ),
        Tried::OtherHeader(index) => format!(
            "does not match: the path is {path}, and there is no header field {}",
            field(&conditions.headers[index])
        ),
        Tried::OtherQuery(index) => format!(
            "does not match: the path is {path}, and there is no query field {}",
            field(&conditions.query[index])
        ),
        Tried::Unclear(detail) => format!("ambiguous: {detail}"),
    }
}

/// What each capture takes. Empty if all take whole segments, because that is plain to see.
fn captures(rule: &Rule, request: &Request<'_>) -> String {
    let (pattern, mut segments) = (&rule.path, Segments::default());
    let (target, _) = split_target(request.target);
    if !pattern.is_mixed() || path::read(target, Paths::Lenient, &mut segments).is_err() {
        return String::new();
    }
    if pattern.fit(&segments, rule.fold_case) != Tried::Matches {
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
fn further(conditions: &Conditions) -> String {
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

fn hosts(conditions: &Conditions) -> String {
    let hosts: Vec<&str> = conditions.hosts.iter().map(|host| host.as_str()).collect();
    hosts.join(" or ")
}

fn field((name, value): &(Box<str>, ValuePattern)) -> String {
    match value.as_str() {
        "" | "*" => name.to_string(),
        value => format!("{name} with {value:?}"),
    }
}

/// What a request has as the token of this fence.
pub fn came(request: &Request<'_>, fence: &FenceRule) -> String {
    let format = fence.format.as_str();
    let text = match fence.token.look(request) {
        Sent::Nothing => return "none".into(),
        Sent::Odd(detail) => return repeated(request, fence).unwrap_or_else(|| format!("none ({detail})")),
        Sent::One(text) => text,
    };
    let shown = String::from_utf8_lossy(&text).trim().to_owned();
    match fence.format.parse(&text) {
        Ok(token) => format!("{} ({format}){}", fence.format.show(token), origin(&fence.token)),
        Err(_) if fence.format == TokenFormat::Integer => format!("{shown} (not an integer)"),
        Err(_) => format!("{shown} (not a {format} token)"),
    }
}

/// The values of all header fields that could have the token, if there are several.
fn repeated(request: &Request<'_>, fence: &FenceRule) -> Option<String> {
    let Carrier::Header(_) = fence.token.carrier else {
        return None;
    };
    let fields = request.fields.iter().filter(|f| fence.token.reads_header(f.name));
    let sent: Vec<_> = fields
        .map(|f| String::from_utf8_lossy(f.value.trim_ascii()))
        .collect();
    (sent.len() > 1).then(|| format!("{} (sent {} times)", sent.join(" and "), sent.len()))
}

/// Where a token comes from. Empty for a single header field.
pub fn origin(source: &TokenSource) -> String {
    let carrier = match &source.carrier {
        Carrier::Header(names) if names.len() == 1 && source.pattern.is_none() => return String::new(),
        Carrier::Header(names) => names.join(" or "),
        Carrier::Query(name) => format!("the query field {name}"),
        Carrier::Cookie(name) => format!("the cookie {name}"),
    };
    match source.pattern {
        None => format!(", from {carrier}"),
        Some(_) => format!(", from a part of {carrier}"),
    }
}

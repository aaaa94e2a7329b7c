//! `fencegate explain` for HTTP: says what the gate would do with a request, without sending it. It builds the request's
//! head as a client would, and runs it through the parser and the rules that judge real requests.

use std::fmt::Write;
use std::net::IpAddr;

use super::HttpSettings;
use super::gate_response::HttpRefusal;
use crate::config::{ListenerConfig, UpstreamCredentials};
use crate::decide::rules::verdict::Verdict;
use crate::decide::rules::why::{describe_token, describe_token_source};
use crate::decide::rules::{
    ClientIdentity, HttpRule, HttpRuleInput, ReadPolicy, RequestContent, RuleScratch, S3Extraction,
    is_field_name,
};
use crate::gate::{ExplainOutput, ExplainQuery, VerdictUnit};
use crate::wire::body::LazyBody;
use crate::wire::http1::{
    BodyFraming, HeaderStorage, RequestHead, parse_request, parse_request_with, write_request_head,
};

/// The request to explain, and the listener that would get it.
#[derive(Clone, Copy)]
struct ExplainedRequest<'q> {
    listener: &'q ListenerConfig,
    settings: &'q HttpSettings,
    asked: &'q ExplainQuery,
    body: &'q [u8],
    body_bytes_max: usize,
}

/// Explains what the listener would do with the request in `asked`.
pub(crate) fn explain(
    listener: &ListenerConfig,
    settings: &HttpSettings,
    asked: &ExplainQuery,
) -> Result<String, String> {
    let [method, url] = &asked.words[..] else {
        return Err(
            "write the request as a METHOD and a URL, as PUT http://127.0.0.1:8080/orders/1 or PUT /orders/1"
                .into(),
        );
    };
    if !is_field_name(method) {
        return Err(format!("{method:?} is not an HTTP method"));
    }
    let url = &url
        .strip_prefix("s3://")
        .map_or_else(|| url.clone(), |place| format!("/{place}"));
    let (host, target) = split_url(url)?;
    let fields = write_fields(asked, host.unwrap_or(&listener.bind.to_string()))?;
    let head = |target: &str| format!("{method} {target} HTTP/1.1\r\n{fields}\r\n");
    let explained = ExplainedRequest {
        listener,
        settings,
        asked,
        body: asked.body.as_deref().unwrap_or_default(),
        body_bytes_max: settings.keys.limits.max_body_bytes,
    };
    let mut findings = ExplainOutput::default();
    let is_write = describe(explained, &head(target), &head(url), &mut findings);
    let kind = match is_write.unwrap_or_else(|| settings.rules.may_write(method)) {
        true => "write",
        false => "read",
    };
    let mut lines = ExplainOutput::about(listener);
    lines.add("request", &format!("{method} {target}, a {kind}"));
    Ok(lines.0 + &findings.0)
}

/// Adds the lines that say what happens to the request with this head. `with_url` is the same head as a client would
/// send it with the whole URL instead of the path. Returns whether the request is a write, or `None` if it is refused
/// before the rules see it.
fn describe(
    explained: ExplainedRequest<'_>,
    head: &str,
    with_url: &str,
    lines: &mut ExplainOutput,
) -> Option<bool> {
    let settings = explained.settings;
    let mut storage = HeaderStorage::new();
    match read(settings, head, &mut storage) {
        Ok(head) => {
            let from = find_client(explained, &head, lines);
            let clients = settings.credentials().and_then(UpstreamCredentials::clients);
            lines.add_client(clients, from).then_some(())?;
            let mut scratch = RuleScratch::default();
            let is_write = judge(explained, &head, from, &mut scratch, lines);
            if !matches!(scratch.claims.verdict(), Verdict::Refuse(_)) {
                add_change_notes(&head, with_url, lines);
            }
            Some(is_write)
        }
        Err(rejection) => {
            let refusal = &rejection.refusal;
            let status = rejection.status();
            let decision = format!(
                "refused ({}): {}; the answer is {status}, and no rule is asked",
                refusal.reason.as_str(),
                refusal.detail
            );
            lines.add("decision", &decision);
            None
        }
    }
}

/// The client's address. `--from` stands for the peer, or for the address in a PROXY header.
fn find_client(
    explained: ExplainedRequest<'_>,
    head: &RequestHead<'_, '_>,
    lines: &mut ExplainOutput,
) -> IpAddr {
    let proxies = &explained.listener.access.proxies;
    let from = explained.asked.from;
    if !proxies.is_trusted_ip(from) {
        return from;
    }
    let client = proxies.client(from, head.fields);
    let finding = format!("{from} is in trusted_proxies; by X-Forwarded-For, the client is {client}");
    lines.add("proxy", &finding);
    client
}

/// Writes the header fields of the request, with a Host field if none was given. The parser finds what is
/// wrong with them as HTTP.
fn write_fields(asked: &ExplainQuery, host: &str) -> Result<String, String> {
    let mut fields = String::new();
    if !asked.fields.iter().any(|line| is_named(line, "host")) {
        let _ = write!(fields, "Host: {host}\r\n");
    }
    let has_token = asked.fields.iter().any(|line| is_named(line, "fencing-token"));
    let token = asked.token.as_ref().filter(|_| !has_token);
    let token = token.map(|token| format!("Fencing-Token: {token}"));
    for line in asked.fields.iter().chain(&token) {
        if !line.contains(':') || line.contains(['\r', '\n']) {
            return Err(format!(
                "{line:?} is not a header field; write it as 'Name: value'"
            ));
        }
        let _ = write!(fields, "{line}\r\n");
    }
    Ok(fields)
}

fn is_named(line: &str, wanted: &str) -> bool {
    line.split_once(':')
        .is_some_and(|(name, _)| name.eq_ignore_ascii_case(wanted))
}

/// Reads the head as the gate does before it asks any rule.
fn read<'h, 'b>(
    settings: &HttpSettings,
    head: &'b str,
    storage: &'h mut HeaderStorage<'b>,
) -> Result<RequestHead<'h, 'b>, HttpRefusal> {
    if head.len() > settings.keys.limits.max_header_bytes {
        return Err(HttpRefusal::too_large());
    }
    let head = parse_request_with(head.as_bytes(), storage, settings.violation_policy())?;
    match settings.head_violation(&head) {
        Some((reason, detail)) if !settings.only_observes() => Err(HttpRefusal::new(reason, detail)),
        Some(_) | None => Ok(head),
    }
}

/// Adds what the rules say, and leaves the request's resources and tokens in `scratch`. Returns whether it is a write.
fn judge(
    explained: ExplainedRequest<'_>,
    head: &RequestHead<'_, '_>,
    from: IpAddr,
    scratch: &mut RuleScratch,
    lines: &mut ExplainOutput,
) -> bool {
    let settings = explained.settings;
    let rules = &settings.rules;
    let request = HttpRuleInput {
        method: head.method,
        target: head.target,
        host: head.host,
        fields: head.fields,
        from: ClientIdentity::at(from),
    };
    let body = LazyBody::new(explained.body, head.fields, explained.body_bytes_max);
    let is_too_large = explained.body.len() > explained.body_bytes_max;
    let content = if is_too_large {
        RequestContent::OverLimit
    } else {
        RequestContent::Whole(&body)
    };
    let judged = settings.extract(&request, content, scratch);
    if settings.only_observes() {
        settings.waive_head_violation(head, &mut scratch.claims);
    }
    let taken = trace(settings, (&request, content), judged, lines);
    if taken.is_some_and(HttpRule::reads_body) && is_too_large {
        lines.add(
            "body",
            &HttpRefusal::body_too_large(explained.body_bytes_max)
                .refusal
                .detail,
        );
    } else if explained.body.is_empty() && taken.is_some_and(HttpRule::reads_body) {
        lines.add("body", "none (give one with --body)");
    }
    for id in taken
        .iter()
        .flat_map(|rule| rules.describe_ids(rule, &request, content))
    {
        lines.add("id", &id);
    }
    if taken.is_some_and(|rule| rule.allow.is_some()) {
        lines.add("from", &format!("{from} (set another address with --from)"));
    }
    let rule = judged.rule;
    if judged.needs_keys && scratch.claims.objection().is_none() {
        let decision = "each key in the body is judged as DELETE /BUCKET/KEY, and all pass or none; ask about such a request";
        lines.add("decision", decision);
        return true;
    }
    for claim in scratch.claims.all() {
        lines.add("resource", claim.resource);
        let fence = rules.rules[claim.rule].fences.get(claim.fence);
        let token = match (claim.token, fence) {
            (Some(token), Some(fence)) => {
                let token = claim.format.show(token);
                let format = claim.format.as_str();
                format!("{token} ({format}){}", describe_token_source(&fence.token))
            }
            (None, Some(fence)) if scratch.claims.objection().is_some() => describe_token(&request, fence),
            _ => "none".into(),
        };
        lines.add("token", &token);
    }
    let unit = if judged.write {
        VerdictUnit::Write
    } else {
        VerdictUnit::Read
    };
    lines.add_verdict(
        unit,
        &scratch.claims,
        rule.map(|rule| &rule.terms),
        match scratch.claims.writes_unmatched() || rule.is_some() || unit == VerdictUnit::Read {
            true => passes(rule, unit),
            false => "passes: it only makes the bucket, or a folder above the fenced objects",
        },
    );
    judged.write
}

/// Adds a line for each rule up to the one that matches the request, and returns that rule.
fn trace<'r>(
    settings: &'r HttpSettings,
    (request, content): (&HttpRuleInput<'_>, RequestContent<'_>),
    judged: S3Extraction<'r, '_>,
    lines: &mut ExplainOutput,
) -> Option<&'r HttpRule> {
    let mut request = *request;
    let in_path = judged.bucket.map(|bucket| format!("/{bucket}{}", request.target));
    if let Some((bucket, target)) = judged.bucket.zip(in_path.as_deref()) {
        request.host = &request.host[bucket.len() + 1..];
        request.target = target;
        lines.add("s3", &format!("the host names the bucket, so rules see {target}"));
    }
    let steps = settings.rules.steps(&request, content);
    let taken = steps.last().filter(|step| step.is_last).map(|step| step.rule);
    if let Some(rule) = judged.rule.filter(|_| settings.keys.s3.is_some())
        && taken.is_none_or(|taken| taken.index != rule.index)
    {
        lines.add(
            "rule",
            &format!("{}: matches objects that the request touches", rule.name),
        );
        return Some(rule);
    }
    for step in steps {
        lines.add("rule", &format!("{}: {}", step.rule.name, step.explanation));
    }
    taken
}

/// Why a request goes through without a comparison, if it does.
fn passes(rule: Option<&HttpRule>, unit: VerdictUnit) -> &'static str {
    match rule {
        None if unit == VerdictUnit::Write => {
            "passes unfenced: no rule matches, and unmatched.writes is pass"
        }
        None => "passes unfenced: no rule matches, and unmatched.reads is pass",
        Some(rule) if rule.passes() => "passes without a fence: the rule has action: pass",
        Some(rule) if rule.reads == ReadPolicy::Ignore => "passes: the rule has reads: ignore",
        Some(_) => "passes: it is a read, and carries no token",
    }
}

/// Adds notes on what the gate changes in the request, and on whether the request is refused with a whole URL.
fn add_change_notes(head: &RequestHead<'_, '_>, with_url: &str, lines: &mut ExplainOutput) {
    let mut forwarded = Vec::new();
    write_request_head(&mut forwarded, head, None, false);
    let forwarded = String::from_utf8_lossy(&forwarded);
    let fields = head.fields.iter().map(|field| field.name);
    let dropped: Vec<&str> = fields
        .filter(|name| !forwarded.lines().any(|line| is_named(line, name)))
        .collect();
    if !dropped.is_empty() {
        lines.add("note", &format!("not forwarded: {}", dropped.join(", ")));
    }
    if head.framing == BodyFraming::Chunked {
        let note = "the store gets the body in other chunks, without extensions; \
                    a token in the trailers is refused (400)";
        lines.add("note", note);
    }
    if let Err(error) = parse_request(with_url.as_bytes(), &mut HeaderStorage::new()) {
        let status = error.status;
        let detail = error.detail;
        let note =
            format!("a client that sends the whole URL instead of the path is refused ({status}): {detail}");
        lines.add("note", &note);
    }
}

/// The host and the path of a URL. The host is `None` if `url` is only a path.
fn split_url(url: &str) -> Result<(Option<&str>, &str), String> {
    if url.contains(['\r', '\n']) {
        return Err(format!("{url:?} has a line break"));
    }
    if url.contains('#') {
        return Err(format!(
            "{url:?} has a fragment, which clients never send; leave it out"
        ));
    }
    if url.starts_with('/') {
        return Ok((None, url));
    }
    let rest = url
        .strip_prefix("http://")
        .or_else(|| url.strip_prefix("https://"));
    let rest =
        rest.ok_or_else(|| format!("{url:?} is neither a URL, as http://HOST/PATH, nor a path, as /PATH"))?;
    match rest.find(['/', '?']) {
        None => Ok((Some(rest), "/")),
        Some(at) if rest[at..].starts_with('/') => Ok((Some(&rest[..at]), &rest[at..])),
        Some(_) => Err(format!("{url:?} has a query and no path: write a / before the ?")),
    }
}

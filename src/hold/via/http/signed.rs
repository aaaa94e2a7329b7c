//! Handles HTTP requests whose signature covers `Host`, as those of S3 do. They come from the user's command, and
//! `hold` relays them through a local port to a gate.
//!
//! `hold` normally replaces its local port in `Host` with the gate's name. If the client has signed for the local port,
//! `Host` has to stay. A proxy, rule or store that routes by name then fails, and this file explains that to the user.

use std::collections::HashSet;
use std::env;
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::head::RawHttpHead;
use super::names::UrlTranslator;
use super::own_response;
use crate::hold::via::LocalPort;
use crate::net::send_request;
use crate::wire::login::signature_time;
use crate::wire::report::QUESTION_FIELD;

/// The state for signed requests at one local port.
pub(in crate::hold::via) struct SignedRequests {
    /// When the port was opened, in seconds since 1970. No older signature can be for this port.
    opened_at: i64,
    /// The signatures of presigned URLs that named the gate before `hold` rewrote them to the local port.
    signatures_for_gate: Mutex<HashSet<String>>,
    /// Whether the gate is reached only with its own name in `Host`. This is tested at the first signed request.
    routes_by_name: OnceCell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SignatureLocation {
    InField,
    /// A presigned URL. Another program may have made it, for another host name.
    InQuery,
}

impl SignedRequests {
    pub(in crate::hold::via) fn new() -> SignedRequests {
        SignedRequests {
            opened_at: Timestamp::now().as_second(),
            signatures_for_gate: Mutex::default(),
            routes_by_name: OnceCell::new(),
        }
    }

    /// `None` if the request has no signature that could be for the local port. Version 2 of S3's signatures and
    /// the policy of a form don't cover `Host`.
    pub(super) fn kind(&self, head: &RawHttpHead) -> Option<SignatureLocation> {
        let authorization = head.field("authorization").unwrap_or_default();
        if authorization.starts_with("AWS4-") || authorization.contains("SignedHeaders=") {
            return Some(SignatureLocation::InField);
        }
        let signature =
            parameter(head.target(), "signedheaders").and(parameter(head.target(), "signature"))?;
        let signed_at = parameter(head.target(), "date").and_then(signature_time);
        let is_older = signed_at.is_some_and(|signed_at| signed_at < self.opened_at);
        let is_for_gate =
            is_older || is_inherited(signature) || self.signatures_for_gate.lock().contains(signature);
        (!is_for_gate).then_some(SignatureLocation::InQuery)
    }

    /// Records a URL that the client gets with the local port in place of its host. Its signature is still for the
    /// gate's name.
    pub(super) fn record_translated(&self, url: &str, names: &UrlTranslator) {
        if let Some(signature) = parameter(url, "signature").filter(|_| names.to_gate(url).is_none()) {
            let mut signatures_for_gate = self.signatures_for_gate.lock();
            if signatures_for_gate.len() == KEPT_MAX {
                signatures_for_gate.clear();
            }
            signatures_for_gate.insert(signature.to_owned());
        }
    }

    /// An error response for a signed request, if a proxy that routes by name would keep it from the gate.
    pub(super) async fn refusal(&self, head: &RawHttpHead, port: &LocalPort) -> Option<Vec<u8>> {
        let routes_by_name = self
            .routes_by_name
            .get_or_init(|| routes_by_name(head.path(), port));
        if !*routes_by_name.await {
            return None;
        }
        let what = "a proxy before the gate routes by name, and a signed request has to keep the name of the local port";
        port.warnings.once(what, WORKAROUNDS);
        let body = format!(
            "<Error><Code>InvalidRequest</Code><Message>fencegate hold: {what}{WORKAROUNDS}</Message></Error>"
        );
        Some(own_response("400 Bad Request", "application/xml", &body))
    }
}

impl SignatureLocation {
    /// Explains a response that the name of the local port may have caused.
    pub(super) fn explain(self, response: &RawHttpHead, status: u16, port: &LocalPort) {
        let reason = response.field("fencegate-reason");
        // A store of S3 explains its errors in XML.
        let is_of_web_server = response
            .field("content-type")
            .is_some_and(|kind| kind.starts_with("text/html"));
        if reason == Some("unmatched-write")
            || status == 421
            || matches!(status, 400..=405) && is_of_web_server
        {
            let what = "a signed request has failed. It has to keep the name of the local port, so no virtual host \
                        and no rule with `host` matches it";
            port.warnings.once(what, WORKAROUNDS);
        } else if status == 403 && reason.is_none() && self == SignatureLocation::InQuery {
            port.warnings.once(
                "the store has refused a presigned URL",
                ". If it was signed for the gate's own name, leave that name in it, and use the local port as an HTTP \
                 proxy (curl -x). Or sign it inside the job, for the address in the variable",
            );
        }
    }
}

/// Whether the request's signature covers this field.
pub(super) fn covers(head: &RawHttpHead, field: &str) -> bool {
    let authorization = head.field("authorization").unwrap_or_default();
    let in_field = authorization.split_once("SignedHeaders=").map(|(_, rest)| rest);
    let names = in_field.or_else(|| parameter(head.target(), "signedheaders"));
    let names = names.unwrap_or_default().to_ascii_lowercase().replace("%3b", ";");
    let names = names.split([',', '&']).next().unwrap_or_default();
    names
        .split(';')
        .any(|name| name.trim().eq_ignore_ascii_case(field))
}

/// Whether this signature is in an argument or variable of `hold`, and so older than the port. The signature's date
/// doesn't always show that, because it has only whole seconds.
fn is_inherited(signature: &str) -> bool {
    let mut texts = env::args_os().chain(env::vars_os().map(|(_, value)| value));
    texts.any(|text| text.to_string_lossy().contains(signature))
}

/// Whether the gate answers only under its own name.
async fn routes_by_name(path: &str, port: &LocalPort) -> bool {
    let local = format!("127.0.0.1:{}", port.id.number);
    let first = status_for(&local, path, port).await;
    if first == Some(FROM_GATE) {
        return false;
    }
    let by_name = status_for(&port.gate.hosts[0].display_name, path, port).await;
    // Try the local name again, because the first query may have failed only while the gate was down for a moment.
    by_name == Some(FROM_GATE) && status_for(&local, path, port).await != by_name
}

/// Sends a query (a HEAD that the gate answers itself) with this `Host`, and returns the status. The query needs no
/// login and changes nothing.
async fn status_for(host: &str, path: &str, port: &LocalPort) -> Option<u16> {
    let request = Request::head(path)
        .header("Host", host)
        .header(QUESTION_FIELD, "GET");
    let request = request.body(Full::default()).ok()?;
    let asking = async { send_request(port.gate.hosts[0].connect().await?, request, 0).await };
    let response = timeout(RESPONSE_TIMEOUT, asking).await.ok()?.ok()?;
    match response.headers().contains_key("fencegate-reason") {
        true => Some(FROM_GATE),
        false => Some(response.status().as_u16()),
    }
}

/// The value of `X-Amz-NAME` in a URL's query. Other stores have another word than `Amz`.
fn parameter<'u>(url: &'u str, name: &str) -> Option<&'u str> {
    let (_, query) = url.split('>').next()?.split_once('?')?;
    let mut parameters = query.split('&').filter_map(|parameter| parameter.split_once('='));
    let is_it = |key: &str| matches!(key.to_ascii_lowercase().split('-').collect::<Vec<_>>()[..], ["x", _, last] if last == name);
    parameters.find(|(key, _)| is_it(key)).map(|(_, value)| value)
}

const WORKAROUNDS: &str = ". Give --via an address that takes every name. Or keep the gate's name in the client, and use the \
    local port as its HTTP proxy: --via http_proxy=URL";
/// The status that stands for any response of the gate to a query.
const FROM_GATE: u16 = 204;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The most signatures in `signatures_for_gate`.
const KEPT_MAX: usize = 100_000;

//! Forwards a gate's HTTP responses to the job (the user's command that `hold` runs), and reports the outcome of each
//! request for the job's exit code.
//!
//! URLs that name the gate are rewritten to the local port of `hold`, in header fields and in WebDAV bodies. A client
//! that followed the original URLs would bypass `hold`, and write without a token.

use super::head::{RawHttpHead, map_bracketed_urls};
use super::names::UrlTranslator;
use super::{HEAD_BYTES_MAX, HttpRequestMeta, pass_body, receive_head};
use crate::base::Reason;
use crate::hold::presented::PresentedTokens;
use crate::hold::verdict::{ConnectionEvent, ConnectionTracker, RequestFailure, RequestOutcome};
use crate::hold::via::LocalPort;
use crate::hold::via::direction::{BUF_BYTES, BrokenSide, RelayDirection};
use crate::hold::via::session::RelaySession;
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::http1::{
    BodyFraming, BodyPiece, BodyReader, HeaderStorage, parse_response, write_chunk, write_last_chunk,
};
use crate::wire::report::{ACCESS_FIELD, FENCING_FIELD, FencingStatus, LOGIN_FIELD, NO_LOGIN, RequestAccess};

pub(super) async fn forward(
    responses: &mut RelayDirection,
    names: &UrlTranslator,
    session: &RelaySession<'_, HttpRequestMeta>,
) -> Result<(), BrokenSide> {
    while let Some(len) = receive_head(responses).await? {
        let is_head = session.with_oldest_meta(|meta| meta.is_head) == Some(true);
        let method = if is_head { "HEAD" } else { "GET" };
        let parsed = parse_response(&responses.received[..len], method, &mut HeaderStorage::new())
            .map(|head| (head.status, head.framing, head.is_interim()));
        let Ok((status, framing, is_interim)) = parsed else {
            break;
        };
        if is_interim {
            responses.pass(len).await?;
            continue;
        }
        let mut head = RawHttpHead::read(responses.received.drain(..len).as_slice());
        let proxied_host = take_request(&head, status, session).and_then(|meta| meta.proxied_host);
        match &proxied_host {
            Some(host) => hide_tls(&mut head, names, host),
            None => translate_to_local_port(&mut head, names, session),
        }
        let is_proxied = proxied_host.is_some();
        let has_hrefs = status == 207 || head.field("lock-token").is_some();
        let is_whole = if has_hrefs && !is_proxied && head.field("content-encoding").is_none() {
            pass_with_hrefs(responses, head, framing, names).await?
        } else {
            responses.send(&head.to_bytes()).await?;
            pass_body(responses, framing).await?
        };
        if !is_whole || status == 101 {
            break;
        }
    }
    responses.pass_all().await
}

/// Reports the outcome of the oldest request from its response, and returns that request's metadata.
fn take_request(
    head: &RawHttpHead,
    status: u16,
    session: &RelaySession<'_, HttpRequestMeta>,
) -> Option<HttpRequestMeta> {
    let port = session.port;
    report_fencing(head, status, session);
    report_access(head, session);
    let outcome = match outcome(head, status, port) {
        RequestOutcome::Done
            if session.with_tracker(ConnectionTracker::is_oldest_incomplete) == Some(true) =>
        {
            RequestOutcome::Failed(RequestFailure::new(
                RefusalKind::InDoubt,
                "the store has reported success before the upload's end; let it read the whole body first",
            ))
        }
        outcome => outcome,
    };
    if matches!(outcome, RequestOutcome::Done)
        && status < 300
        && session.with_oldest_meta(|meta| meta.needs_path) == Some(true)
    {
        session.report(ConnectionEvent::PathExists);
    }
    let mut meta = session.finish(outcome)?;
    if let Some(kind) = meta.signature {
        kind.explain(head, status, port);
    }
    if let Some(sender) = meta.upgrade.take() {
        let _client_has_left = sender.send(status == 101);
    }
    if status == 101 {
        session.report(ConnectionEvent::Upgraded);
    }
    Some(meta)
}

/// Reports whether the response says that a gate has checked the token.
fn report_fencing(head: &RawHttpHead, status: u16, session: &RelaySession<'_, HttpRequestMeta>) {
    let port = session.port;
    let fencing = head
        .field(FENCING_FIELD)
        .and_then(|word| FencingStatus::named(word.as_bytes()));
    // A proxy in front of the gate may send these responses itself, so they don't prove that there is no gate.
    let may_be_of_proxy = || matches!(status, 401 | 407 | 500..) || status >= 400 && !port.is_gate_unknown();
    if head
        .field("fencegate-reason")
        .or(head.field(LOGIN_FIELD))
        .is_none()
        && (fencing.is_some() || !may_be_of_proxy())
        && let Some(what) = session.oldest_request_name()
    {
        port.report_fencing(what, fencing);
    }
    if fencing == Some(FencingStatus::Exempt) {
        session.report(ConnectionEvent::Exempt);
    }
}

/// Corrects `hold`'s assumption whether the request is a write, if the gate has applied its rules to the request.
fn report_access(head: &RawHttpHead, session: &RelaySession<'_, HttpRequestMeta>) {
    let reported = head.field(ACCESS_FIELD).and_then(RequestAccess::named);
    if (reported.is_some() || head.field(FENCING_FIELD).is_some())
        && let Some(Some(assumption)) = session.with_oldest_meta(|meta| meta.assumption.take())
        && let Some(correction) = assumption.correct(reported, session.port)
    {
        session.report(correction);
    }
}

/// Classifies a response. Its `fencegate-` fields can be trusted, because the gate removes them from the store's
/// responses.
fn outcome(head: &RawHttpHead, status: u16, port: &LocalPort) -> RequestOutcome {
    if let Some(reason) = head.field("fencegate-reason") {
        let own = port.term.presented();
        // If request and refusal both name the lock, the gate compared this lock's tokens. So a newer holder has it.
        let is_lost = own.and_then(lock_names).is_some() && head.field("fencegate-lock").is_some();
        return RequestOutcome::Refused(port.refused(refusal(reason, head, own), is_lost));
    }
    match head.field(LOGIN_FIELD) {
        Some(NO_LOGIN) => return RequestOutcome::Intercepted(RequestFailure::login()),
        Some(word) => {
            return RequestOutcome::WrongLogin(head.field("fencegate-detail").unwrap_or(word).to_owned());
        }
        None => {}
    }
    match status {
        _ if head.field(FENCING_FIELD).is_none() => RequestOutcome::Intercepted(proxy_failure(status)),
        ..300 | 303 => RequestOutcome::Done,
        500.. => RequestOutcome::Unavailable,
        _ => RequestOutcome::StoreError,
    }
}

/// The failure for a response that a proxy in front of the gate has sent.
fn proxy_failure(status: u16) -> RequestFailure {
    let kind = match status {
        429 | 503 => RefusalKind::Temporary,
        _ => RefusalKind::InDoubt,
    };
    RequestFailure::new(
        kind,
        &format!("a proxy before the gate has answered with {status}"),
    )
}

/// The refusal in a response's fields. Most details are only in the body, so `hold` adds what it knows.
fn refusal(reason: &str, head: &RawHttpHead, own: Option<&PresentedTokens>) -> GateRefusal {
    let detail = head.field("fencegate-detail");
    let reported = GateRefusal::new(reason, detail.unwrap_or_default());
    let is_wrong_lock = reported.reason == Some(Reason::WrongLock);
    let has_hint = is_wrong_lock || reported.reason.is_some_and(Reason::may_be_a_limit);
    if reported.is_token_regression() || reported.is_host_not_allowed() || has_hint && detail.is_some() {
        return reported;
    }
    let detail = match (head.field("fencing-token-highest"), own) {
        (Some(highest), Some(own)) => match own.list() {
            Some(list) => format!("the resource is at {highest}, and the tokens are {list}"),
            None => format!("token {} is lower than {highest}", own.token()),
        },
        _ if is_wrong_lock => format!(
            "hold has {}",
            own.and_then(lock_names).unwrap_or("no lock with a name")
        ),
        _ => return GateRefusal::read(reason),
    };
    GateRefusal::new(reason, &detail)
}

fn lock_names(own: &PresentedTokens) -> Option<&str> {
    own.name().or(own.list())
}

fn translate_to_local_port(
    head: &mut RawHttpHead,
    names: &UrlTranslator,
    session: &RelaySession<'_, HttpRequestMeta>,
) {
    let to_local = |url: &str| {
        names
            .to_local(url)
            .inspect(|_| session.port.signed.record_translated(url, names))
    };
    head.change(|name, value| match name {
        "location" | "content-location" | "destination" => to_local(value),
        "link" => map_bracketed_urls(value, to_local),
        "set-cookie" => cookie_for_local_port(value),
        _ => None,
    });
}

/// Turns redirects to `https` into `http`, for a client that uses the store's name. Otherwise the client would bypass
/// the local port.
fn hide_tls(head: &mut RawHttpHead, names: &UrlTranslator, host: &str) {
    head.change(|name, value| match name {
        "location" | "content-location" => names.without_tls(value, host),
        _ => None,
    });
}

/// Removes `Domain` and `Secure` from a cookie, so that the client sends it to the local port. `None` if it has
/// neither.
fn cookie_for_local_port(cookie: &str) -> Option<String> {
    let (pair, attributes) = cookie.split_once(';')?;
    let is_kept = |attribute: &&str| {
        let name = attribute.split('=').next().unwrap_or_default().trim();
        !name.eq_ignore_ascii_case("domain") && !name.eq_ignore_ascii_case("secure")
    };
    let kept: Vec<_> = [pair]
        .into_iter()
        .chain(attributes.split(';').filter(is_kept))
        .collect();
    Some(kept.join(";")).filter(|changed| changed != cookie)
}

/// Forwards a WebDAV response, and rewrites the URLs in its body. Returns false if the body is incomplete.
async fn pass_with_hrefs(
    responses: &mut RelayDirection,
    mut head: RawHttpHead,
    framing: BodyFraming,
    names: &UrlTranslator,
) -> Result<bool, BrokenSide> {
    if let BodyFraming::Length(len @ ..=LISTING_BYTES_MAX) = framing
        && responses.fill(len as usize).await?
    {
        let body = with_local_hrefs(responses.received.drain(..len as usize).as_slice(), names);
        head.change(|name, _| (name == "content-length").then(|| body.len().to_string()));
        responses.send(&[head.to_bytes(), body].concat()).await?;
        return Ok(true);
    }
    responses.send(&head.to_bytes()).await?;
    match framing {
        BodyFraming::Chunked | BodyFraming::UntilClose => stream_with_hrefs(responses, framing, names).await,
        BodyFraming::None | BodyFraming::Length(_) => pass_body(responses, framing).await,
    }
}

async fn stream_with_hrefs(
    responses: &mut RelayDirection,
    framing: BodyFraming,
    names: &UrlTranslator,
) -> Result<bool, BrokenSide> {
    let mut body = BodyReader::new(framing, HEAD_BYTES_MAX);
    let mut text = Vec::new();
    loop {
        let mut last = Vec::new();
        let mut is_cut = false;
        match body.next(&responses.received) {
            Ok(BodyPiece::Data { skip, len }) => {
                text.extend(responses.received.drain(..skip + len).skip(skip))
            }
            Ok(BodyPiece::NeedMore { skip }) => {
                responses.received.drain(..skip);
                is_cut = !responses.receive().await?;
            }
            Ok(BodyPiece::End { consumed, trailers }) => {
                write_last_chunk(&mut last, &responses.received[trailers]);
                responses.received.drain(..consumed);
            }
            Err(_) => is_cut = true,
        }
        // Keep the last XML element back, because its URL may be incomplete.
        let waits = !is_cut && !body.is_done() && text.len() < BUF_BYTES;
        let ready = if waits {
            memchr::memrchr(b'<', &text).unwrap_or(0)
        } else {
            text.len()
        };
        let piece = with_local_hrefs(text.drain(..ready).as_slice(), names);
        let mut out = Vec::new();
        match framing {
            BodyFraming::Chunked if !piece.is_empty() => write_chunk(&mut out, &piece),
            _ => out = piece,
        }
        responses.send(&[out, last].concat()).await?;
        if is_cut || body.is_done() {
            return Ok(!is_cut);
        }
    }
}

/// Rewrites the URL in each XML element `href` to the local port.
fn with_local_hrefs(xml: &[u8], names: &UrlTranslator) -> Vec<u8> {
    let changed = |element: &[u8]| {
        let (tag, text) = str::from_utf8(element).ok()?.split_once('>')?;
        let name = tag.split_whitespace().next()?.rsplit(':').next()?;
        let url = names.to_local(text.trim_start()).filter(|_| name == "href")?;
        Some(format!("{tag}>{url}").into_bytes())
    };
    let elements = xml.split(|byte| *byte == b'<');
    let elements = elements.map(|element| changed(element).unwrap_or_else(|| element.to_vec()));
    elements.collect::<Vec<_>>().join(&b'<')
}

/// The largest body with a `Content-Length` that is rewritten. It must be buffered whole, to compute its new length.
const LISTING_BYTES_MAX: u64 = 64 << 20;

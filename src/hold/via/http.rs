//! Relays an HTTP connection from the job (the user's command that `hold` runs) to a gate, at a local port of `hold`.
//! It adds the header fields with the token to each request (`fields.rs`), and reports the gate's refusals, which
//! decide the job's exit code.
//!
//! The client knows the store by the local port, and the store knows itself by the gate's name. `names.rs` translates
//! URLs between the two, in the requests (`head.rs`) and in the responses (`responses.rs`). A signed request can't be
//! translated (`signed.rs`).

mod access;
mod effect;
mod fields;
mod h2;
mod head;
mod names;
mod responses;
mod signed;
mod upload;

use tokio::sync::oneshot;

use self::access::AccessAssumption;
pub(super) use self::access::KnownWritingReads;
use self::head::RawHttpHead;
use self::names::UrlTranslator;
pub(super) use self::signed::SignedRequests;
use self::upload::UploadTracker;
use super::LocalPort;
use super::direction::{BUF_BYTES, BrokenSide, RelayDirection};
use super::opening::{RelaySocket, connect};
use super::relay::{RelayProtocol, relay};
use super::session::RelaySession;
use crate::hold::presented::PresentedTokens;
use crate::hold::term::ElectionTimeoutError;
use crate::hold::verdict::{JobRequest, RequestFailure, RequestOutcome};
use crate::report::RefusalKind;
use crate::wire::http1::{BodyFraming, BodyPiece, BodyReader, HeaderStorage, find_head_end, parse_request};

struct HttpRelay {
    names: UrlTranslator,
}

/// The facts about a request that are needed when its response comes.
#[derive(Default)]
struct HttpRequestMeta {
    is_head: bool,
    /// Whether `hold` has assumed that the request is a write. This is taken out when the response comes.
    assumption: Option<AccessAssumption>,
    /// Whether a successful response shows that the path exists.
    needs_path: bool,
    /// The client's name for the store, if that is not the local port. Such a client uses the port as an HTTP proxy,
    /// or `--catch` has redirected it.
    proxied_host: Option<String>,
    /// Set if the request has a signature for the local port. Its `Host` was then left unchanged.
    signature: Option<signed::SignatureLocation>,
    /// Tells the request side whether the response has switched the protocol.
    upgrade: Option<oneshot::Sender<bool>>,
    /// Set if the request was not sent. The client gets this response when the gate has answered all earlier requests.
    own_response: Option<Vec<u8>>,
}

pub(super) async fn serve(mut client: RelaySocket, port: &LocalPort) {
    match client.peek(4).await {
        Ok(b"PRI ") => return h2::serve(client, port.id.number).await,
        Ok(_) => {}
        Err(_has_left) => return,
    }
    let session = RelaySession::open(port, client.stream.peer_address());
    match connect(port, &client).await {
        Ok(gate) => {
            let names = UrlTranslator::new(port, gate.stream.peer_address());
            relay(&HttpRelay { names }, &session, client, gate).await;
        }
        Err(why) => {
            if port.is_strict
                && let Some(failure) = why.failure(port)
            {
                report_first_request(&mut client, &session).await;
                session.fail_all(&failure);
            } else {
                session.close(None);
            }
            let response = |_, text: &str| own_response("502 Bad Gateway", "text/plain; charset=utf-8", text);
            client.refuse(why, port, response).await;
        }
    }
}

/// Reads and reports the first request of a client whose gate can't be reached, so that it can count as failed.
async fn report_first_request(client: &mut RelaySocket, session: &RelaySession<'_, HttpRequestMeta>) {
    let bytes = client.first_bytes().await.unwrap_or_default();
    let (bytes, body) = bytes.split_at(find_head_end(bytes, 0).unwrap_or(bytes.len()));
    let head = RawHttpHead::read(bytes);
    session.begin_request(
        request(&head, AccessAssumption::of(&head, session.port).is_write),
        HttpRequestMeta::default(),
    );
    report_unsent(bytes, body, session);
}

/// Reports a write that is not forwarded, with as much of its body as has arrived.
fn report_unsent(bytes: &[u8], body: &[u8], session: &RelaySession<'_, HttpRequestMeta>) {
    let head = RawHttpHead::read(bytes);
    let framing =
        parse_request(bytes, &mut HeaderStorage::new()).map_or(BodyFraming::None, |head| head.framing);
    if let Some(write) = effect::head_of_write(&head, AccessAssumption::of(&head, session.port).is_write) {
        UploadTracker::begin((&head, framing), write, session).read(body);
    }
}

fn request(head: &RawHttpHead, is_write: bool) -> JobRequest {
    let (what, _by_method) = head.describe();
    let target = effect::target(head);
    let effect = effect::effect(head, &target, is_write);
    JobRequest::new(what, is_write).with(effect, Some(target))
}

/// Describes the first request of a client that has left, if that is a write.
pub(super) async fn unread_write(client: &mut RelaySocket) -> Option<String> {
    let bytes = client.bytes_before_close().await;
    let (what, is_write) = RawHttpHead::read(&bytes[..find_head_end(bytes, 0)?]).describe();
    is_write.then_some(what)
}

impl RelayProtocol for HttpRelay {
    type Meta = HttpRequestMeta;

    async fn relay_requests(
        &self,
        requests: &mut RelayDirection,
        session: &RelaySession<'_, HttpRequestMeta>,
    ) -> Result<(), BrokenSide> {
        let term = &session.port.term;
        let mut has_token = true;
        while let Some(len) = receive_request(requests, session).await? {
            let bytes: Vec<u8> = requests.received.drain(..len).collect();
            let parsed = parse_request(&bytes, &mut HeaderStorage::new())
                .map(|head| (head.framing, head.wants_upgrade));
            let mut head = RawHttpHead::read(&bytes);
            let assumption = AccessAssumption::of(&head, session.port);
            let is_write = assumption.is_write;
            let write = session
                .port
                .is_strict
                .then(|| effect::head_of_write(&head, is_write))
                .flatten();
            let (request, mut meta) = match term.resolve_token().await {
                Ok(presented) => {
                    has_token = presented.is_some();
                    self.prepare(&mut head, assumption, presented, session.port).await
                }
                Err(error) => (request(&head, is_write), meta_for_election_timeout(&error)),
            };
            if meta.own_response.is_some() {
                session.begin_request(request, meta);
                report_unsent(&bytes, &requests.received, session);
                return Ok(());
            }
            let (sender, upgraded) = oneshot::channel();
            meta.upgrade = matches!(parsed, Ok((_, true))).then_some(sender);
            session.begin_request(request, meta);
            let framing = parsed.as_ref().map_or(BodyFraming::None, |(framing, _)| *framing);
            let is_whole = upload::send((&head, framing), write, requests, session).await?;
            if parsed.is_err() || !is_whole || upgraded.await == Ok(true) {
                break;
            }
        }
        // The client has ended its side, the gate will refuse the request, or the protocol has changed. No other
        // request can begin after that.
        requests.resolve_token_on_receive(term);
        session
            .forward_until_token_needed(has_token, requests.pass_all())
            .await
    }

    async fn relay_responses(
        &self,
        responses: &mut RelayDirection,
        session: &RelaySession<'_, HttpRequestMeta>,
    ) -> Result<(), BrokenSide> {
        let ended = responses::forward(responses, &self.names, session).await;
        if let Some(Some(response)) = session.with_oldest_meta(|meta| meta.own_response.take()) {
            let failure = RequestFailure::new(RefusalKind::Temporary, "hold could not send it");
            session.finish(RequestOutcome::Failed(failure));
            responses.send(&response).await?;
        }
        ended
    }
}

impl HttpRelay {
    /// Adds the token to the head and translates its URLs. Returns the request's description and metadata.
    async fn prepare(
        &self,
        head: &mut RawHttpHead,
        assumption: AccessAssumption,
        presented: Option<&PresentedTokens>,
        port: &LocalPort,
    ) -> (JobRequest, HttpRequestMeta) {
        // Describe the request before its URLs are translated, so that it matches an earlier try that could not be
        // sent.
        let mut request = request(head, assumption.is_write);
        let is_for_port = head.field("host").is_some_and(|host| self.names.is_local(host));
        let is_proxied = !is_for_port && (head.is_absolute() || port.is_caught());
        let mut meta = HttpRequestMeta {
            is_head: head.method() == "HEAD",
            assumption: Some(assumption),
            needs_path: !matches!(head.method(), "DELETE" | "OPTIONS"),
            proxied_host: is_proxied.then(|| head.field("host").unwrap_or_default().to_owned()),
            signature: port.signed.kind(head).filter(|_| is_for_port),
            ..HttpRequestMeta::default()
        };
        match presented {
            Some(presented) => fields::present(head, presented, port),
            None => fields::withhold(head, port),
        }
        if meta.signature.is_some() {
            meta.own_response = port.signed.refusal(head, port).await;
        } else if is_for_port {
            head.translate_to_gate(&self.names);
            request.target = Some(effect::target(head));
        }
        (request, meta)
    }
}

/// Answers with 503 in place of the gate. Under `--follow`, `hold` has not learned in time whether the job leads its
/// election, so it can't tell whether the request needs a token.
fn meta_for_election_timeout(error: &ElectionTimeoutError) -> HttpRequestMeta {
    let text = format!("fencegate hold: {error}");
    HttpRequestMeta {
        own_response: Some(own_response(
            "503 Service Unavailable",
            "text/plain; charset=utf-8",
            &text,
        )),
        ..HttpRequestMeta::default()
    }
}

/// Like [`receive_head`]. A write whose head is too long is reported too, because the gate is going to refuse it.
async fn receive_request(
    requests: &mut RelayDirection,
    session: &RelaySession<'_, HttpRequestMeta>,
) -> Result<Option<usize>, BrokenSide> {
    let len = receive_head(requests).await?;
    if len.is_none()
        && requests.received.len() > HEAD_BYTES_MAX
        && RawHttpHead::read(&requests.received).describe().1
    {
        session.begin_unreadable_request("a request whose head is too long", HttpRequestMeta::default());
    }
    Ok(len)
}

/// Receives a whole head, and returns its length. `None` if the sender has ended its side, or if the head is
/// too long.
async fn receive_head(bytes: &mut RelayDirection) -> Result<Option<usize>, BrokenSide> {
    let mut seen = 0;
    loop {
        let head_len = find_head_end(&bytes.received, seen);
        seen = bytes.received.len();
        if head_len.is_some() || seen > HEAD_BYTES_MAX || !bytes.receive().await? {
            return Ok(head_len);
        }
    }
}

/// Forwards a body. False if it is malformed, or if the sender has ended its side before the body's end.
async fn pass_body(bytes: &mut RelayDirection, framing: BodyFraming) -> Result<bool, BrokenSide> {
    let mut body = BodyReader::new(framing, HEAD_BYTES_MAX);
    while !body.is_done() {
        let (len, needs_more) = match body.next(&bytes.received) {
            Ok(BodyPiece::Data { skip, len }) => (skip + len, false),
            Ok(BodyPiece::NeedMore { skip }) => (skip, true),
            Ok(BodyPiece::End { consumed, .. }) => (consumed, false),
            Err(_) => return Ok(false),
        };
        bytes.pass(len).await?;
        if needs_more && !bytes.receive().await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A response of `hold` itself, which ends the connection.
fn own_response(status: &str, kind: &str, body: &str) -> Vec<u8> {
    let len = body.len() + 1;
    format!("HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n{body}\n").into()
}

const HEAD_BYTES_MAX: usize = 16 * BUF_BYTES;

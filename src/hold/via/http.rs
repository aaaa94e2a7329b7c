//! HTTP: adds the header fields with the token to each request (`fields.rs`), and finds the gate's refusals
//! among the answers.
//!
//! The client knows the store by the local port, and the store knows itself by the gate's name. `names.rs`
//! translates between the two, in the requests (`head.rs`) and in the answers (`answers.rs`). A signature
//! forbids that (`signed.rs`).

mod access;
mod answers;
mod effect;
mod fields;
mod h2;
mod head;
mod names;
mod signed;
mod upload;

use tokio::sync::oneshot;

use self::access::Assumption;
pub(super) use self::access::WritingReads;
use self::head::Head;
use self::names::Names;
pub(super) use self::signed::Signed;
use self::upload::Upload;
use super::Port;
use super::one_way::{BUF_BYTES, Broken, OneWay};
use super::opening::{Link, connect};
use super::relay::{Dialect, relay};
use super::session::Session;
use crate::hold::presented::Presented;
use crate::hold::term::Silence;
use crate::hold::verdict::{Failure, Outcome, Request};
use crate::report::RefusalKind;
use crate::wire::http1::{BodyReader, Framing, HeaderStorage, Piece, find_head_end, parse_request};

struct Http {
    names: Names,
}

/// What the reader of an answer has to know about its request.
#[derive(Default)]
struct Note {
    is_head: bool,
    /// Until the answer has come.
    assumption: Option<Assumption>,
    /// A success shows that the path exists.
    needs_path: bool,
    /// The client's name for the store, if that is not the local port: it uses the port as a proxy, or was caught.
    proxied_host: Option<String>,
    /// The request has a signature for the local port, so its `Host` has stayed.
    signature: Option<signed::Kind>,
    /// Learns whether the connection has changed its protocol.
    upgrade: Option<oneshot::Sender<bool>>,
    /// The request was not sent. The client gets this when the gate has answered all earlier ones.
    own_answer: Option<Vec<u8>>,
}

pub(super) async fn serve(mut client: Link, port: &Port) {
    match client.peek(4).await {
        Ok(b"PRI ") => return h2::serve(client, port.id.number).await,
        Ok(_) => {}
        Err(_has_left) => return,
    }
    let session = Session::open(port, client.stream.peer_address());
    match connect(port, &client).await {
        Ok(gate) => {
            let names = Names::new(port, gate.stream.peer_address());
            relay(&Http { names }, &session, client, gate).await;
        }
        Err(why) => {
            if port.is_strict
                && let Some(failure) = why.failure(port)
            {
                expect_unsent(&mut client, &session).await;
                session.fail_all(&failure);
            } else {
                session.close(None);
            }
            let answer = |_, text: &str| own_answer("502 Bad Gateway", "text/plain; charset=utf-8", text);
            client.refuse(why, port, answer).await;
        }
    }
}

async fn expect_unsent(client: &mut Link, session: &Session<'_, Note>) {
    let bytes = client.first_bytes().await.unwrap_or_default();
    let (bytes, body) = bytes.split_at(find_head_end(bytes, 0).unwrap_or(bytes.len()));
    let head = Head::read(bytes);
    session.expect(
        request(&head, Assumption::of(&head, session.port).is_write),
        Note::default(),
    );
    report_unsent(bytes, body, session);
}

/// Reports as much of a write as has come.
fn report_unsent(bytes: &[u8], body: &[u8], session: &Session<'_, Note>) {
    let head = Head::read(bytes);
    let framing = parse_request(bytes, &mut HeaderStorage::new()).map_or(Framing::None, |head| head.framing);
    if let Some(write) = effect::head_of_write(&head, Assumption::of(&head, session.port).is_write) {
        Upload::begin((&head, framing), write, session).read(body);
    }
}

fn request(head: &Head, is_write: bool) -> Request {
    let (what, _by_method) = head.describe();
    let target = effect::target(head);
    let effect = effect::effect(head, &target, is_write);
    Request::new(what, is_write).with(effect, Some(target))
}

/// The first request of a client that has left, if that is a write.
pub(super) async fn unread_write(client: &mut Link) -> Option<String> {
    let bytes = client.remains().await;
    let (what, is_write) = Head::read(&bytes[..find_head_end(bytes, 0)?]).describe();
    is_write.then_some(what)
}

impl Dialect for Http {
    type Note = Note;

    async fn requests(&self, requests: &mut OneWay, session: &Session<'_, Note>) -> Result<(), Broken> {
        let term = &session.port.term;
        let mut has_token = true;
        while let Some(len) = receive_request(requests, session).await? {
            let bytes: Vec<u8> = requests.received.drain(..len).collect();
            let parsed = parse_request(&bytes, &mut HeaderStorage::new())
                .map(|head| (head.framing, head.wants_upgrade));
            let mut head = Head::read(&bytes);
            let assumption = Assumption::of(&head, session.port);
            let is_write = assumption.is_write;
            let write = session
                .port
                .is_strict
                .then(|| effect::head_of_write(&head, is_write))
                .flatten();
            let (request, mut note) = match term.settle().await {
                Ok(presented) => {
                    has_token = presented.is_some();
                    self.prepare(&mut head, assumption, presented, session.port).await
                }
                Err(silence) => (request(&head, is_write), unsettled(&silence)),
            };
            if note.own_answer.is_some() {
                session.expect(request, note);
                report_unsent(&bytes, &requests.received, session);
                return Ok(());
            }
            let (tell, upgraded) = oneshot::channel();
            note.upgrade = matches!(parsed, Ok((_, true))).then_some(tell);
            session.expect(request, note);
            let framing = parsed.as_ref().map_or(Framing::None, |(framing, _)| *framing);
            let is_whole = upload::send((&head, framing), write, requests, session).await?;
            if parsed.is_err() || !is_whole || upgraded.await == Ok(true) {
                break;
            }
        }
        // The client has ended its side, the gate will refuse the request, or the protocol has changed. No other
        // request can begin after that.
        requests.settle(term);
        session.until_outdated(has_token, requests.pass_all()).await
    }

    async fn answers(&self, answers: &mut OneWay, session: &Session<'_, Note>) -> Result<(), Broken> {
        let ended = answers::forward(answers, &self.names, session).await;
        if let Some(Some(answer)) = session.first_note(|note| note.own_answer.take()) {
            let failure = Failure::new(RefusalKind::Temporary, "hold could not send it");
            session.finish(Outcome::Failed(failure));
            answers.send(&answer).await?;
        }
        ended
    }
}

impl Http {
    /// Makes the head that the gate gets.
    async fn prepare(
        &self,
        head: &mut Head,
        assumption: Assumption,
        presented: Option<&Presented>,
        port: &Port,
    ) -> (Request, Note) {
        // Before the names are translated, as for a request that can't be sent.
        let mut request = request(head, assumption.is_write);
        let is_for_port = head.field("host").is_some_and(|host| self.names.is_local(host));
        let is_proxied = !is_for_port && (head.is_absolute() || port.is_caught());
        let mut note = Note {
            is_head: head.method() == "HEAD",
            assumption: Some(assumption),
            needs_path: !matches!(head.method(), "DELETE" | "OPTIONS"),
            proxied_host: is_proxied.then(|| head.field("host").unwrap_or_default().to_owned()),
            signature: port.signed.kind(head).filter(|_| is_for_port),
            ..Note::default()
        };
        match presented {
            Some(presented) => fields::present(head, presented, port),
            None => fields::withhold(head, port),
        }
        if note.signature.is_some() {
            note.own_answer = port.signed.refusal(head, port).await;
        } else if is_for_port {
            head.name_gate(&self.names);
            request.target = Some(effect::target(head));
        }
        (request, note)
    }
}

/// For a request that is not sent, because nobody knows whether it needs a number.
fn unsettled(silence: &Silence) -> Note {
    let text = format!("fencegate hold: {silence}");
    Note {
        own_answer: Some(own_answer(
            "503 Service Unavailable",
            "text/plain; charset=utf-8",
            &text,
        )),
        ..Note::default()
    }
}

/// As [`receive_head`]. The gate refuses a head that is too long, so that request counts too.
async fn receive_request(
    requests: &mut OneWay,
    session: &Session<'_, Note>,
) -> Result<Option<usize>, Broken> {
    let len = receive_head(requests).await?;
    if len.is_none()
        && requests.received.len() > HEAD_BYTES_MAX
        && Head::read(&requests.received).describe().1
    {
        session.expect_unreadable("a request whose head is too long", Note::default());
    }
    Ok(len)
}

/// Receives a whole head, and returns its length. `None` if the sender has ended its side, or if the head is
/// too long.
async fn receive_head(bytes: &mut OneWay) -> Result<Option<usize>, Broken> {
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
async fn pass_body(bytes: &mut OneWay, framing: Framing) -> Result<bool, Broken> {
    let mut body = BodyReader::new(framing, HEAD_BYTES_MAX);
    while !body.is_done() {
        let (len, needs_more) = match body.next(&bytes.received) {
            Ok(Piece::Data { skip, len }) => (skip + len, false),
            Ok(Piece::NeedMore { skip }) => (skip, true),
            Ok(Piece::End { consumed, .. }) => (consumed, false),
            Err(_) => return Ok(false),
        };
        bytes.pass(len).await?;
        if needs_more && !bytes.receive().await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// An answer of `hold` itself, which ends the connection.
fn own_answer(status: &str, kind: &str, body: &str) -> Vec<u8> {
    let len = body.len() + 1;
    format!("HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {len}\r\nConnection: close\r\n\r\n{body}\n").into()
}

const HEAD_BYTES_MAX: usize = 16 * BUF_BYTES;

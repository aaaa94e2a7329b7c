//! Redis: sends the token before the first command, and again after each `RESET`, because the gate forgets it
//! then. `CLIENT REPLY SKIP` suppresses the answer to the token, so that the client gets no reply that it
//! doesn't expect.
//!
//! `hold` carries out the client's own `CLIENT REPLY` itself. Otherwise the gate would keep its refusals back.

mod cluster;
mod commands;
mod effect;
mod replies;
mod series;
mod words;

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use self::commands::{ASK_FOR_OUTAGES, Commands, Kind, Note, describe, presentation};
use self::replies::Reader;
use self::series::Finder;
use self::words::Command;
use super::one_way::{BUF_BYTES, Broken, OneWay};
use super::opening::{Link, NotOpened};
use super::relay::{Dialect, relay};
use super::session::Session;
use super::{Port, Purpose, TLS_HANDSHAKE};
use crate::hold::presented::Presented;
use crate::hold::verdict::{Event, Part, Request};
use crate::wire::resp::{Read, Requests};
use crate::wire::steps::WHOLE_MAX;

struct Redis<'p> {
    /// The token that the gate has got at the start.
    presented: Option<&'p Presented>,
}

pub(super) async fn serve(mut client: Link, port: &Port) {
    let session = Session::open(port, client.stream.peer_address());
    let began = port.reporter.now();
    let presented = port.term.presented();
    let reached = port.reach(|| client.has_left(), || open(port, presented)).await;
    match reached.map_err(NotOpened::from) {
        Ok(gate) => {
            session.report(Event::Delayed(port.reporter.now().since(began)));
            relay(&Redis { presented }, &session, client, gate).await;
        }
        Err(why) => {
            if port.is_strict
                && let Some(failure) = why.failure(port)
                && let Some(bytes) = client.first_bytes().await
            {
                expect_unsent(bytes, &session);
                session.fail_all(&failure);
            } else {
                session.close(None);
            }
            client
                .refuse(why, port, |_, text| format!("-ERR {text}\r\n").into())
                .await
        }
    }
}

/// Connects and sends the token. The gate's push shows that it has taken the connection. Until then the client's
/// commands stay here, so that a connection which is closed at once can be tried again.
async fn open(port: &Port, presented: Option<&Presented>) -> io::Result<Link> {
    let mut gate = Link::new(port.gate.places[0].connect().await?);
    if port.purpose == Purpose::FromReply {
        cluster::check_gate(&mut gate).await?;
    }
    match presented {
        Some(presented) => gate.send(presentation(presented).as_bytes()).await?,
        None if port.is_own() => gate.send(ASK_FOR_OUTAGES.as_bytes()).await?,
        None => {}
    }
    let expects_push = presented.is_some() && !port.reporter.judge().contact(port.id).has_gap();
    if expects_push && let Ok(Err(error)) = timeout(PUSH_MAX, gate.peek(1)).await {
        return Err(error);
    }
    Ok(gate)
}

/// Reports the first commands of a connection that has not reached the gate.
fn expect_unsent(mut bytes: &[u8], session: &Session<'_, Note>) {
    let mut requests = Requests::default();
    let mut commands = Commands::default();
    session.expect(Request::prelude("a connection"), Note::default());
    while let Ok(Read::Command(len)) = requests.read(bytes) {
        commands.forward(&Command::found(&requests, bytes, len), &mut Vec::new(), session);
        bytes = &bytes[len..];
    }
    // The start of a large command.
    if requests.known().is_some()
        && let Ok(passed) = requests.pass(bytes)
    {
        commands.forward(
            &Command::found(&requests, bytes, passed.len),
            &mut Vec::new(),
            session,
        );
    }
}

/// The first write among the commands of a client that has left.
pub(super) async fn unread_write(client: &mut Link) -> Option<String> {
    let mut bytes = client.remains().await;
    let mut requests = Requests::default();
    while !bytes.is_empty() {
        let Ok(Read::Command(len) | Read::Nothing(len)) = requests.read(bytes) else {
            return Some("a command".into());
        };
        let words: Vec<&[u8]> = requests.words(bytes).collect();
        if let (what, true) = describe(&words) {
            return Some(what);
        }
        bytes = &bytes[len..];
    }
    None
}

impl Dialect for Redis<'_> {
    type Note = Note;

    async fn requests(&self, client: &mut OneWay, session: &Session<'_, Note>) -> Result<(), Broken> {
        let mut requests = Requests::default();
        let mut commands = Commands::after(self.presented);
        let (mut finder, mut out) = (Finder::default(), Vec::new());
        client.settle(&session.port.term);
        if client.fill(1).await? && client.received[0] == TLS_HANDSHAKE {
            session.port.warn_of_tls("a client begins with TLS");
            return Err(Broken::ByHold);
        }
        loop {
            let mut at = 0;
            let is_readable = loop {
                if !requests.is_passing()
                    && let len @ 1.. = finder.forward(&client.received[at..], &commands, &mut out, session)
                {
                    // The parser may have seen the start of the first command.
                    (requests, at) = (Requests::default(), at + len);
                    continue;
                }
                match take(
                    &mut requests,
                    &mut commands,
                    &client.received[at..],
                    &mut out,
                    session,
                )? {
                    Some(len @ 1..) => at += len,
                    rest => break rest.is_some(),
                }
            };
            client.received.drain(..at);
            if !is_readable {
                let note = Note {
                    kind: Kind::Unreadable,
                    ..Note::default()
                };
                session.expect_unreadable("a command that is malformed or too large", note);
            }
            client.send(&out).await?;
            out.clear();
            if !is_readable {
                // The gate tells the client the error.
                return client.pass_all().await;
            }
            if !client.receive().await? {
                return Ok(());
            }
        }
    }

    async fn answers(&self, gate: &mut OneWay, session: &Session<'_, Note>) -> Result<(), Broken> {
        let mut reader = Reader::default();
        while gate.receive().await? {
            let mut out = Vec::new();
            let at = reader.read(&gate.received, &mut out, session);
            let at = at.map_err(|_too_large| Broken::Sender)?;
            gate.received.drain(..at);
            gate.send(&out).await?;
            if reader.is_lost() {
                return gate.pass_all().await;
            }
        }
        session.note_end_of_gate();
        Ok(())
    }
}

/// Moves a command, or a part of a large one, from `received` to `out`. Returns how many bytes it has taken, or
/// `None` if the command is malformed.
fn take(
    requests: &mut Requests,
    commands: &mut Commands,
    received: &[u8],
    out: &mut Vec<u8>,
    session: &Session<'_, Note>,
) -> Result<Option<usize>, Broken> {
    let len = match requests.read(received) {
        Ok(Read::Nothing(len)) => return Ok(Some(len)),
        Ok(Read::Command(len)) => Some(len),
        Ok(Read::More) if requests.is_passing() => {
            let Ok(passed) = requests.pass(received) else {
                return Ok(None);
            };
            session.report_part(Part::Data(&received[..passed.len]));
            if passed.ends {
                session.report_part(Part::End);
            }
            out.extend_from_slice(&received[..passed.len]);
            return Ok(Some(passed.len));
        }
        // A large command is forwarded in parts, so that it needs no large buffer.
        Ok(Read::More) if received.len() > kept_max(requests, received) && requests.known().is_some() => {
            requests.pass(received).ok().map(|passed| passed.len)
        }
        Ok(Read::More) => return Ok(Some(0)),
        Err(_) => None,
    };
    let Some(len) = len else {
        return Ok(None);
    };
    let command = Command::found(requests, received, len);
    if let Some(presented) = session
        .port
        .term
        .presented()
        .filter(|_| commands.lacks_token(&command.words))
    {
        if commands.is_in_transaction() {
            return Err(session.outdated("it is in a transaction"));
        }
        commands.present(presented, out);
    }
    commands.forward(&command, out, session);
    Ok(Some(len))
}

/// How much of a command is kept before its start is forwarded. A script must be whole, because its hash names it.
fn kept_max(requests: &Requests, received: &[u8]) -> usize {
    let is_eval = requests
        .word(received, 0)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"EVAL"));
    match requests.word(received, 1) {
        _ if !is_eval => BUF_BYTES,
        Some(script) => script.len() + BUF_BYTES,
        None => WHOLE_MAX,
    }
}

/// A store sends no push, and neither does a gate before version 0.7.
const PUSH_MAX: Duration = Duration::from_millis(500);

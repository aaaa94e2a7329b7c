//! Relays a Redis connection from the job (the user's command that `hold` runs) to a gate, at a local port of `hold`.
//!
//! It sends the token in a `FENCE` command before the client's first command. It does so again after each `RESET`,
//! because the gate forgets the token then. `CLIENT REPLY SKIP` suppresses the reply, which the client wouldn't
//! expect.
//!
//! `hold` emulates the client's own `CLIENT REPLY`, and doesn't forward it. Otherwise the gate would suppress its
//! refusals too, and `hold` needs these to decide the job's exit code.

mod cluster;
mod commands;
mod effect;
mod replies;
mod series;
mod words;

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use self::commands::{
    ASK_FOR_OUTAGES, RedisCommandKind, RedisCommandMeta, RedisCommandTracker, describe, token_commands,
};
use self::replies::RedisReplyTracker;
use self::series::SeriesFinder;
use self::words::JobRedisCommand;
use super::direction::{BUF_BYTES, BrokenSide, RelayDirection};
use super::opening::{RelayOpenError, RelaySocket};
use super::relay::{RelayProtocol, relay};
use super::session::RelaySession;
use super::{LocalPort, PortPurpose, TLS_HANDSHAKE};
use crate::hold::presented::PresentedTokens;
use crate::hold::verdict::{ConnectionEvent, JobRequest, WritePart};
use crate::wire::resp::{CommandParser, CommandStatus};
use crate::wire::steps::BUFFERED_MESSAGE_MAX;

struct RedisRelay<'p> {
    /// The token that was sent to the gate when the connection opened.
    presented: Option<&'p PresentedTokens>,
}

pub(super) async fn serve(mut client: RelaySocket, port: &LocalPort) {
    let session = RelaySession::open(port, client.stream.peer_address());
    let began = port.reporter.now();
    let presented = port.term.presented();
    let reached = port
        .connect_with_retries(|| client.has_left(), || open(port, presented))
        .await;
    match reached.map_err(RelayOpenError::from) {
        Ok(gate) => {
            session.report(ConnectionEvent::Delayed(port.reporter.now().since(began)));
            relay(&RedisRelay { presented }, &session, client, gate).await;
        }
        Err(why) => {
            if port.is_strict
                && let Some(failure) = why.failure(port)
                && let Some(bytes) = client.first_bytes().await
            {
                report_unsent_commands(bytes, &session);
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

/// Connects to the gate, sends the token, and waits for the push message with which the gate accepts the connection.
/// No command of the client is forwarded before that. So if the gate closes the connection at once, `hold` can safely
/// connect again.
async fn open(port: &LocalPort, presented: Option<&PresentedTokens>) -> io::Result<RelaySocket> {
    let mut gate = RelaySocket::new(port.gate.hosts[0].connect().await?);
    if port.purpose == PortPurpose::FromReply {
        cluster::check_gate(&mut gate).await?;
    }
    match presented {
        Some(presented) => gate.send(token_commands(presented).as_bytes()).await?,
        None if port.is_own() => gate.send(ASK_FOR_OUTAGES.as_bytes()).await?,
        None => {}
    }
    let expects_push = presented.is_some() && !port.reporter.judge().gate(port.id).has_gap();
    if expects_push && let Ok(Err(error)) = timeout(PUSH_TIMEOUT, gate.peek(1)).await {
        return Err(error);
    }
    Ok(gate)
}

/// Reports the first commands of a connection that has not reached the gate.
fn report_unsent_commands(mut bytes: &[u8], session: &RelaySession<'_, RedisCommandMeta>) {
    let mut requests = CommandParser::default();
    let mut commands = RedisCommandTracker::default();
    session.begin_request(
        JobRequest::setup_request("a connection"),
        RedisCommandMeta::default(),
    );
    while let Ok(CommandStatus::Command(len)) = requests.read(bytes) {
        commands.forward(
            &JobRedisCommand::found(&requests, bytes, len),
            &mut Vec::new(),
            session,
        );
        bytes = &bytes[len..];
    }
    // The start of a large command.
    if requests.known().is_some()
        && let Ok(passed) = requests.pass(bytes)
    {
        commands.forward(
            &JobRedisCommand::found(&requests, bytes, passed.len),
            &mut Vec::new(),
            session,
        );
    }
}

/// Describes the first write among the commands of a client that has left.
pub(super) async fn unread_write(client: &mut RelaySocket) -> Option<String> {
    let mut bytes = client.bytes_before_close().await;
    let mut requests = CommandParser::default();
    while !bytes.is_empty() {
        let Ok(CommandStatus::Command(len) | CommandStatus::Nothing(len)) = requests.read(bytes) else {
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

impl RelayProtocol for RedisRelay<'_> {
    type Meta = RedisCommandMeta;

    async fn relay_requests(
        &self,
        client: &mut RelayDirection,
        session: &RelaySession<'_, RedisCommandMeta>,
    ) -> Result<(), BrokenSide> {
        let mut requests = CommandParser::default();
        let mut commands = RedisCommandTracker::with_sent_token(self.presented);
        let mut finder = SeriesFinder::default();
        let mut out = Vec::new();
        client.resolve_token_on_receive(&session.port.term);
        if client.fill(1).await? && client.received[0] == TLS_HANDSHAKE {
            session.port.warn_of_tls("a client begins with TLS");
            return Err(BrokenSide::ByHold);
        }
        loop {
            let mut at = 0;
            let is_readable = loop {
                if !requests.is_passing()
                    && let len @ 1.. = finder.forward(&client.received[at..], &commands, &mut out, session)
                {
                    // Reset the parser, because it may have seen the start of the series' first command.
                    requests = CommandParser::default();
                    at += len;
                    continue;
                }
                match take_command(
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
                let meta = RedisCommandMeta {
                    kind: RedisCommandKind::Unreadable,
                    ..RedisCommandMeta::default()
                };
                session.begin_unreadable_request("a command that is malformed or too large", meta);
            }
            client.send(&out).await?;
            out.clear();
            if !is_readable {
                // Pass the rest on unparsed. The gate sends the client the error.
                return client.pass_all().await;
            }
            if !client.receive().await? {
                return Ok(());
            }
        }
    }

    async fn relay_responses(
        &self,
        gate: &mut RelayDirection,
        session: &RelaySession<'_, RedisCommandMeta>,
    ) -> Result<(), BrokenSide> {
        let mut reader = RedisReplyTracker::default();
        while gate.receive().await? {
            let mut out = Vec::new();
            let at = reader.read(&gate.received, &mut out, session);
            let at = at.map_err(|_too_large| BrokenSide::Sender)?;
            gate.received.drain(..at);
            gate.send(&out).await?;
            if reader.is_desynchronized() {
                return gate.pass_all().await;
            }
        }
        session.report_end_of_gate();
        Ok(())
    }
}

/// Moves a command, or a part of a large one, from `received` to `out`. Returns how many bytes it has taken, or
/// `None` if the command is malformed.
fn take_command(
    requests: &mut CommandParser,
    commands: &mut RedisCommandTracker,
    received: &[u8],
    out: &mut Vec<u8>,
    session: &RelaySession<'_, RedisCommandMeta>,
) -> Result<Option<usize>, BrokenSide> {
    let len = match requests.read(received) {
        Ok(CommandStatus::Nothing(len)) => return Ok(Some(len)),
        Ok(CommandStatus::Command(len)) => Some(len),
        Ok(CommandStatus::More) if requests.is_passing() => {
            let Ok(passed) = requests.pass(received) else {
                return Ok(None);
            };
            session.report_part(WritePart::Data(&received[..passed.len]));
            if passed.ends {
                session.report_part(WritePart::End);
            }
            out.extend_from_slice(&received[..passed.len]);
            return Ok(Some(passed.len));
        }
        // A large command is forwarded in parts, so that it needs no large buffer.
        Ok(CommandStatus::More)
            if received.len() > buffered_bytes_max(requests, received) && requests.known().is_some() =>
        {
            requests.pass(received).ok().map(|passed| passed.len)
        }
        Ok(CommandStatus::More) => return Ok(Some(0)),
        Err(_) => None,
    };
    let Some(len) = len else {
        return Ok(None);
    };
    let command = JobRedisCommand::found(requests, received, len);
    if let Some(presented) = session
        .port
        .term
        .presented()
        .filter(|_| commands.lacks_token(&command.words))
    {
        if commands.is_in_transaction() {
            return Err(session.reset_for_missing_token("it is in a transaction"));
        }
        commands.present(presented, out);
    }
    commands.forward(&command, out, session);
    Ok(Some(len))
}

/// How much of a command is buffered before its start is forwarded. A script must be complete, because its hash
/// identifies it.
fn buffered_bytes_max(requests: &CommandParser, received: &[u8]) -> usize {
    let is_eval = requests
        .word(received, 0)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"EVAL"));
    match requests.word(received, 1) {
        _ if !is_eval => BUF_BYTES,
        Some(script) => script.len() + BUF_BYTES,
        None => BUFFERED_MESSAGE_MAX,
    }
}

/// The longest wait for the gate's push message. A real store sends none.
const PUSH_TIMEOUT: Duration = Duration::from_millis(500);

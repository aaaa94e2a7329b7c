//! Relays a PostgreSQL connection from the job (the user's command that `hold` runs) to a gate, at a local port of
//! `hold`.
//!
//! It adds the token to the options of the startup packet, and reports the gate's refusals, which decide the job's exit
//! code. Under `--follow`, the job has a token only from the moment at which it leads an election. A session that began
//! earlier gets the token later, by a `SET`.

mod batches;
pub(super) mod direct;
mod encryption;

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use self::batches::PostgresRequestTracker;
use self::encryption::{NegotiatedClient, hide_channel_binding, negotiate, refusal_of_binding};
use super::direction::{BrokenSide, RelayDirection, START_BYTES};
use super::fallback::TlsAttempt;
use super::opening::{PER_HOST_TIMEOUT, RelayOpenError, RelaySocket, client_left, close};
use super::relay::{RelayProtocol, relay};
use super::session::RelaySession;
use super::{LocalPort, login, sql};
use crate::endpoint::EndpointHost;
use crate::endpoint::tls::DatabaseTlsMode;
use crate::hold::presented::PresentedTokens;
use crate::hold::verdict::{
    ConnectionEvent, JobRequest, JobRequestTarget, RequestEffect, RequestFailure, RequestOutcome,
};
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::MalformedError;
use crate::wire::postgres::{
    FirstPacket, HEADER, SSL_REQUEST, StartupMessage, fatal, first_packet_len, header, message,
};
use crate::wire::report::{FENCING_PARAMETER, FencingStatus, QUESTION_OPTION};

/// The state of one relayed session. Each ReadyForQuery message ends the response to one request.
#[derive(Default)]
struct PostgresRelay {
    /// Whether the login had the token.
    has_token: bool,
    is_psql: bool,
    database: Option<JobRequestTarget>,
    /// The transaction status in the last ReadyForQuery.
    is_in_transaction: AtomicBool,
    /// The client has got an error for a request, and waits for a ReadyForQuery or for the end.
    awaits_ready: AtomicBool,
}

/// A connection whose first packet was sent to the gate.
struct OpenedPostgresRelay {
    gate: RelaySocket,
    protocol: PostgresRelay,
    /// The client has been asked for its first message of SASL.
    uses_sasl: bool,
}

/// The metadata of a request. It is `Some` only for a query that `hold` sends itself. The channel then reports whether
/// that query has succeeded.
type OwnQueryResult = Option<oneshot::Sender<bool>>;

pub(super) async fn serve(client: RelaySocket, port: &LocalPort) {
    let Some(NegotiatedClient { mut client, tls }) = negotiate(client, port).await else {
        return;
    };
    let session = RelaySession::open(port, client.stream.peer_address());
    session.begin_request(JobRequest::new("the login".into(), false), None);
    let mut opened = match open(&mut client, &session).await {
        Ok(opened) => opened,
        Err(why) => {
            match why.failure(port) {
                Some(failure) => _ = session.finish(RequestOutcome::Failed(failure)),
                None => session.report(ConnectionEvent::ClientEnded),
            }
            session.close(None);
            return client.refuse(why, port, fatal).await;
        }
    };
    if let Some(tls) = tls.filter(|_| opened.uses_sasl)
        && let Some(error) = refusal_of_binding(&mut client, &mut opened.gate).await
    {
        drop(opened);
        return end_tls_attempt(tls, client, &error, &session).await;
    }
    relay(&opened.protocol, &session, client, opened.gate).await;
}

/// Sends `error` to the client and closes. That counts against the job only if the client doesn't try again
/// without TLS.
async fn end_tls_attempt(
    tls: TlsAttempt<'_>,
    mut client: RelaySocket,
    error: &[u8],
    session: &RelaySession<'_, OwnQueryResult>,
) {
    session.report_command_line();
    let _client_has_left = client.send(error).await;
    close(client.stream).await;
    let outcome = match refusal(&error[HEADER..]) {
        Some(refusal) if !tls.falls_back().await => {
            RequestOutcome::Refused(session.port.refused(refusal, true))
        }
        _ => RequestOutcome::StoreRefusedLogin,
    };
    session.finish(outcome);
    session.close(None);
}

impl RelayProtocol for PostgresRelay {
    type Meta = OwnQueryResult;

    async fn relay_requests(
        &self,
        messages: &mut RelayDirection,
        session: &RelaySession<'_, OwnQueryResult>,
    ) -> Result<(), BrokenSide> {
        let mut batches = PostgresRequestTracker::default();
        if !self.has_token {
            let term = &session.port.term;
            messages.resolve_token_on_receive(term);
            let needs_token = |kind| term.presented().is_some() && b"QPBEF".contains(&kind);
            let has_more = pass_requests(messages, &mut batches, session, needs_token).await?;
            let Some(presented) = term.presented().filter(|_| has_more) else {
                return Ok(());
            };
            self.set_token(presented, messages, session).await?;
        }
        pass_requests(messages, &mut batches, session, |_| false)
            .await
            .map(drop)
    }

    async fn relay_responses(
        &self,
        messages: &mut RelayDirection,
        session: &RelaySession<'_, OwnQueryResult>,
    ) -> Result<(), BrokenSide> {
        let ended = self.pass_responses(messages, session).await;
        // If psql sees the close together with a response, it silently drops the rest of its script. So wait for
        // its next statement, which then counts as failed.
        if self.is_psql && session.port.is_strict && !self.awaits_ready.load(Relaxed) {
            let _is_idle = timeout(NEXT_STATEMENT_TIMEOUT, session.next_request_or_close()).await;
        }
        ended
    }
}

impl PostgresRelay {
    async fn pass_responses(
        &self,
        messages: &mut RelayDirection,
        session: &RelaySession<'_, OwnQueryResult>,
    ) -> Result<(), BrokenSide> {
        let mut has_failed = false;
        let mut is_rollback = false;
        let mut is_logged_in = false;
        let mut fencing = None;
        let mut is_kept_back = |start: &[u8]| {
            let is_own = || session.with_oldest_meta(|own| own.is_some()) == Some(true);
            let is_kept_back = !self.has_token && matches!(start[0], b'C' | b'Z') && is_own();
            match start {
                [b'S', ..] if let Some([word @ .., 0]) = start[HEADER..].strip_prefix(FENCING_PARAMETER) => {
                    fencing = FencingStatus::named(word);
                }
                [b'Z', .., status] => {
                    if !std::mem::replace(&mut is_logged_in, true) {
                        session.port.report_fencing("a session", fencing);
                    }
                    self.is_in_transaction.store(*status != b'I', Relaxed);
                    self.awaits_ready.store(false, Relaxed);
                    let has_failed = std::mem::take(&mut has_failed);
                    let is_undone = std::mem::take(&mut is_rollback) || has_failed;
                    report_ready(*status, is_undone, session);
                }
                [b'C', ..] => is_rollback = &start[HEADER..] == b"ROLLBACK\0",
                [b'T' | b'H', ..] => session.report(ConnectionEvent::ResponseBegan),
                [b'E', ..] => {
                    has_failed = true;
                    self.awaits_ready.fetch_or(!session.is_idle(), Relaxed);
                    if let Some(why) = refusal(&start[HEADER..]) {
                        self.report_refusal(why, session);
                    } else if !is_logged_in {
                        session.finish(outcome_of_login(start));
                    }
                }
                _ => {}
            }
            is_kept_back
        };
        while let Some(len) = messages
            .pass_until(len_of, START_BYTES, &mut is_kept_back)
            .await?
        {
            messages.received.drain(..len.min(messages.received.len()));
        }
        Ok(())
    }

    fn report_refusal(&self, refusal: GateRefusal, session: &RelaySession<'_, OwnQueryResult>) {
        if session.is_idle() {
            let what = match self.is_in_transaction.load(Relaxed) {
                true => "an open transaction",
                false => "the rest of an idle session",
            };
            session.begin_request(JobRequest::new(what.into(), true), None);
        }
        session.finish(RequestOutcome::Refused(session.port.refused(refusal, true)));
    }

    /// Gives the token to a session that began before the job had a token. A session in a transaction is reset instead,
    /// because the transaction may have read data while writes of the previous leader could still take effect.
    async fn set_token(
        &self,
        own: &PresentedTokens,
        messages: &mut RelayDirection,
        session: &RelaySession<'_, OwnQueryResult>,
    ) -> Result<(), BrokenSide> {
        if self.is_in_transaction.load(Relaxed) || !session.is_idle() {
            return Err(session.reset_for_missing_token("it is in a transaction"));
        }
        // No escaping is needed: the name has no double quote, and the values have no single quote.
        let lock = own.name().map(|name| format!("SET fencegate.lock = '{name}'; "));
        let name = session.port.token_name(TOKEN).replace('.', "\".\"");
        let query = format!("{}SET \"{name}\" = '{}'\0", lock.unwrap_or_default(), own.token());
        let (sender, succeeded) = oneshot::channel();
        let set = JobRequest::new("a statement".into(), true);
        session.begin_request(
            set.with(RequestEffect::SetupRequest, self.database.clone()),
            Some(sender),
        );
        messages.send(&message(b'Q', query.as_bytes())).await?;
        match succeeded.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(session.reset_for_missing_token("it can't take a token")),
            // The gate ends the session, and the client gets its error.
            Err(_) => Err(BrokenSide::Receiver),
        }
    }
}

/// Reports and forwards the client's messages, until `stops` is true for a message's type. False if the client
/// ends first.
async fn pass_requests(
    messages: &mut RelayDirection,
    batches: &mut PostgresRequestTracker,
    session: &RelaySession<'_, OwnQueryResult>,
    stops: impl Fn(u8) -> bool,
) -> Result<bool, BrokenSide> {
    let start_max = sql::parsed_bytes_max(session.port.is_strict);
    loop {
        let mut is_long = false;
        let report = |start: &[u8]| {
            if stops(start[0]) {
                return true;
            }
            is_long = len_of(start) != Some(start.len());
            batches.report(start, session);
            batches.report_rest(b"", !is_long, session);
            is_long
        };
        let found = messages.pass_until(len_of, start_max, report).await?;
        let Some(len) = found.filter(|_| is_long) else {
            return Ok(found.is_some());
        };
        let watch = |piece: &[u8], is_last| batches.report_rest(piece, is_last, session);
        messages.pass_watched(len, start_max, watch).await?;
    }
}

/// Reports that the oldest request has its whole response. `is_undone` is true after an error or a rollback.
fn report_ready(status: u8, is_undone: bool, session: &RelaySession<'_, OwnQueryResult>) {
    if session.is_idle() {
        return;
    }
    let outcome = match status {
        _ if is_undone => RequestOutcome::StoreError,
        b'I' => RequestOutcome::Done,
        _ => RequestOutcome::Uncommitted,
    };
    let own = session.finish(outcome).flatten();
    if is_undone && status == b'I' {
        session.report(ConnectionEvent::RolledBack);
    }
    if let Some(own) = own {
        let _has_left = own.send(!is_undone);
    }
}

/// Classifies a login that the store itself has answered with `error`.
fn outcome_of_login(error: &[u8]) -> RequestOutcome {
    match is_unavailable(error) {
        true => RequestOutcome::Failed(RequestFailure::new(
            RefusalKind::Unreachable,
            "the store starts or stops",
        )),
        false => RequestOutcome::StoreRefusedLogin,
    }
}

/// Whether an error has the SQLSTATE 57P03 (`cannot_connect_now`).
fn is_unavailable(error: &[u8]) -> bool {
    error.split(|byte| *byte == 0).any(|field| field == b"C57P03")
}

/// The length of the next message. After a malformed header, the whole rest of the stream counts as one message.
fn len_of(bytes: &[u8]) -> Option<usize> {
    header(bytes).map_or(Some(usize::MAX), |header| Some(header?.1))
}

/// The refusal, if the gate has sent this error. SQL code can raise any SQLSTATE and text, but not with the
/// severity FATAL.
fn refusal(fields: &[u8]) -> Option<GateRefusal> {
    let field = |kind: u8| {
        fields
            .split(|byte| *byte == 0)
            .find_map(|field| field.strip_prefix(&[kind]))
    };
    let message = field(b'M').filter(|_| field(b'V') == Some(b"FATAL"))?;
    GateRefusal::in_sql_error(&String::from_utf8_lossy(message))
}

/// Connects to the gate, and sends the client's startup packet or its cancel request.
async fn open(
    client: &mut RelaySocket,
    session: &RelaySession<'_, OwnQueryResult>,
) -> Result<OpenedPostgresRelay, RelayOpenError> {
    let len = first_packet_len(client.peek(4).await.map_err(client_left)?)?;
    let packet = client.take(len).await.map_err(client_left)?;
    match FirstPacket::parse(&packet)? {
        FirstPacket::Gss | FirstPacket::Ssl => Err(MalformedError("the connection has TLS already").into()),
        FirstPacket::Cancel => Ok(OpenedPostgresRelay {
            gate: cancel(&packet, session.port).await?,
            protocol: PostgresRelay::default(),
            uses_sasl: false,
        }),
        FirstPacket::Startup(startup) => log_in(startup, client, session).await,
    }
}

/// Sends a cancel request to all gates, because only the gate that has the session knows the cancel key. Each gate
/// then closes the connection.
async fn cancel(packet: &[u8], port: &LocalPort) -> Result<RelaySocket, RelayOpenError> {
    let (last, others) = port.gate.hosts.split_last().expect("a URL has a host");
    for place in others {
        let cancel = async { connect(place, packet).await?.take(1).await };
        let _closed = timeout(PER_HOST_TIMEOUT, cancel).await;
    }
    match connect(last, packet).await {
        Err(_) if !others.is_empty() => Err(RelayOpenError::ClientLeft),
        gate => Ok(gate?),
    }
}

async fn log_in(
    mut startup: StartupMessage,
    client: &mut RelaySocket,
    session: &RelaySession<'_, OwnQueryResult>,
) -> Result<OpenedPostgresRelay, RelayOpenError> {
    let port = session.port;
    let database = JobRequestTarget::named(startup.database());
    session.report(ConnectionEvent::LogsIn {
        database: database.clone(),
        effect: effect_of_login(&startup),
    });
    let presented = port.term.resolve_token().await?;
    let changes = login::changes((port, presented), TOKEN, "fencing.", &startup.settings());
    for name in &changes.removed {
        startup.remove(name);
    }
    for (name, value) in &changes.added {
        startup.set(name, value);
    }
    let is_psql = startup
        .settings()
        .contains(&(b"application_name".into(), b"psql".into()));
    let startup = startup.to_bytes();
    let (last, others) = port.gate.hosts.split_last().expect("a URL has a host");
    let attempt = || connect_to_first_available(others, last, &startup);
    let mut gate = port.connect_with_retries(|| client.has_left(), attempt).await?;
    let uses_sasl = hide_channel_binding(client, &mut gate).await?;
    let protocol = PostgresRelay {
        has_token: presented.is_some(),
        is_psql,
        database: Some(database),
        ..PostgresRelay::default()
    };
    Ok(OpenedPostgresRelay {
        gate,
        protocol,
        uses_sasl,
    })
}

fn effect_of_login(startup: &StartupMessage) -> RequestEffect {
    let never_writes = startup.settings().iter().any(|(name, value)| {
        name == b"application_name" && matches!(&value[..], b"pg_isready" | b"pg_dump" | b"pg_dumpall")
            || name == QUESTION_OPTION.as_bytes()
    });
    if never_writes {
        RequestEffect::None
    } else {
        RequestEffect::SetupRequest
    }
}

/// Tries the gates in their order. Like libpq, it skips one that can't accept a session now.
async fn connect_to_first_available(
    others: &[EndpointHost],
    last: &EndpointHost,
    startup: &[u8],
) -> io::Result<RelaySocket> {
    for place in others {
        let served = async {
            let mut gate = connect(place, startup).await.ok()?;
            let (kind, len) = header(gate.peek(HEADER).await.ok()?).ok()??;
            let message = gate.peek(len).await.ok()?;
            (kind != b'E' || !is_unavailable(message)).then_some(gate)
        };
        if let Ok(Some(gate)) = timeout(PER_HOST_TIMEOUT, served).await {
            return Ok(gate);
        }
    }
    let mut gate = connect(last, startup).await?;
    gate.peek(1).await?;
    Ok(gate)
}

async fn connect(place: &EndpointHost, first_packet: &[u8]) -> io::Result<RelaySocket> {
    let mut gate = RelaySocket::new(place.connect().await?);
    if place.tls_mode != DatabaseTlsMode::Disable {
        gate.send(&SSL_REQUEST).await?;
        let response = gate.peek(1).await?[0];
        // A gate that is full sends its error at once.
        if !place.uses_tls(response == b'S')? && response == b'E' {
            return Ok(gate);
        }
        gate.take(1).await?;
        if response == b'S' {
            gate = RelaySocket::new(place.start_tls(gate.stream).await?);
        }
    }
    gate.send(first_packet).await?;
    Ok(gate)
}

/// How long `hold` waits for psql's next statement after the gate has ended the session.
const NEXT_STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const TOKEN: &str = "fencegate.token";

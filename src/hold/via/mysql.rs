//! Relays a MySQL or MariaDB connection from the job (the user's command that `hold` runs) to a gate, at a local port
//! of `hold`.
//!
//! It adds the token as a connection attribute to the login, and to each `COM_CHANGE_USER`. It also reports the gate's
//! refusals, which decide the job's exit code. Packets are never compressed, because the gate offers no compression.

mod commands;
mod responses;
mod tls_offer;

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use self::commands::{MysqlCommandKind, MysqlCommandMeta, MysqlCommandTracker};
use self::responses::MysqlResponseTracker;
use self::tls_offer::{TlsOffer, checks_after_login};
use super::direction::{BrokenSide, RelayDirection, START_BYTES};
use super::login::changes;
use super::mysql_greeting::{connect, read};
use super::opening::{RelayOpenError, RelaySocket, client_left};
use super::relay::{RelayProtocol, relay};
use super::session::RelaySession;
use super::sql::{self, PreparedStatementMap};
use super::{LocalPort, local_tls, outage, waits};
use crate::base::percent;
use crate::endpoint::EndpointHost;
use crate::endpoint::tls::DatabaseTlsMode;
use crate::hold::verdict::{
    ConnectionEvent, JobRequest, JobRequestTarget, RequestEffect, RequestFailure, RequestOutcome,
};
use crate::report::{GateRefusal, RefusalKind};
use crate::wire::MalformedError;
use crate::wire::mysql::{
    ASKS_FOR_KEY, ASKS_FOR_PASSWORD, AUTH_SWITCH, COM_CHANGE_USER, ERR, HEADER, LOGIN_MAX, LoginPacket,
    MysqlGreeting, OK, error, header, packet,
};
use crate::wire::report::{FENCING, FENCING_PARAMETER, FencingStatus, QUESTION_ATTRIBUTE};

/// The state of one relayed connection. Most of it is set during the login.
#[derive(Default)]
struct MysqlRelay {
    /// The next sequence number on the client's side.
    sequence: u8,
    login: Option<LoginPacket>,
    /// Whether the connection to the gate has TLS.
    has_tls: bool,
    /// Whether the client's connection to the local port has TLS.
    has_client_tls: bool,
    /// The client has logged in, but may still refuse the local port's certificate.
    may_refuse_certificate: bool,
    /// False if the login had no token, under `--follow`. The session is then reset when the job gets a token.
    has_token: bool,
    prepared: Mutex<PreparedStatementMap>,
}

pub(super) async fn serve(mut client: RelaySocket, port: &LocalPort) {
    let mut mysql = MysqlRelay::default();
    let session = RelaySession::open(port, client.stream.peer_address());
    session.begin_request(
        JobRequest::setup_request(LOGIN),
        MysqlCommandMeta::new(MysqlCommandKind::Login, &[]),
    );
    match mysql.open(&mut client, &session).await {
        Ok(gate) => relay(&mysql, &session, client, gate).await,
        Err(why) => {
            match mysql.failure(&why, port) {
                Some(failure) => _ = session.finish(RequestOutcome::Failed(failure)),
                None => session.report(ConnectionEvent::ClientEnded),
            }
            session.close(None);
            client
                .refuse(why, port, |_, text| error(mysql.sequence, text))
                .await;
        }
    }
}

impl RelayProtocol for MysqlRelay {
    type Meta = MysqlCommandMeta;

    async fn relay_requests(
        &self,
        commands: &mut RelayDirection,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) -> Result<(), BrokenSide> {
        commands.resolve_token_on_receive(&session.port.term);
        session
            .forward_until_token_needed(self.has_token, self.pass_commands(commands, session))
            .await
    }

    async fn relay_responses(
        &self,
        packets: &mut RelayDirection,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) -> Result<(), BrokenSide> {
        let has_eof_packets = self.login.as_ref().is_none_or(LoginPacket::has_eof_packets);
        pass_responses(
            packets,
            &mut MysqlResponseTracker::new(has_eof_packets),
            &self.prepared,
            session,
        )
        .await?;
        session.report_end_of_gate();
        Ok(())
    }
}

async fn pass_responses(
    packets: &mut RelayDirection,
    responses: &mut MysqlResponseTracker,
    prepared: &Mutex<PreparedStatementMap>,
    session: &RelaySession<'_, MysqlCommandMeta>,
) -> Result<(), BrokenSide> {
    let len_of = |bytes: &[u8]| Some(HEADER + header(bytes)?.0);
    while let Some(len) = packets
        .pass_until(len_of, START_BYTES, |start| {
            responses.needs_inspection(start, prepared, session)
        })
        .await?
    {
        if packets.received[HEADER] == OK && packets.fill(len).await? {
            let whole: Vec<u8> = packets.received.drain(..len).collect();
            packets
                .send(&packet(
                    whole[HEADER - 1],
                    strip_fencing_status(&whole[HEADER..], session.port),
                ))
                .await?;
            continue;
        }
        if let Some(why) = refusal(&packets.received[HEADER..len.min(packets.received.len())])
            // A port for `hold`'s own clients reports nothing. So it needn't wait to see whether the error is
            // the gate's.
            && (session.port.warnings.is_silent() || is_sent_by_gate(&why, packets, len).await)
        {
            responses::report_refusal(why, session);
        } else {
            responses.follow(&packets.received, prepared, session);
        }
        packets.pass_next(len).await?;
    }
    Ok(())
}

/// Whether an error packet of `len` bytes really comes from the gate. SQL's `SIGNAL` can imitate a refusal for the
/// token, but only the gate closes the session right after it.
async fn is_sent_by_gate(refusal: &GateRefusal, packets: &mut RelayDirection, len: usize) -> bool {
    !refusal.cause_first().is_for_token()
        || packets.received.len() <= len
            && matches!(
                timeout(GATE_CLOSE_TIMEOUT, packets.receive()).await,
                Ok(Ok(false) | Err(_))
            )
}

/// Reports the fencing status that the gate has appended to the OK of a login, and returns the payload without it.
fn strip_fencing_status<'p>(success: &'p [u8], port: &LocalPort) -> &'p [u8] {
    let at = memchr::memmem::rfind(success, FENCING_PARAMETER);
    port.report_fencing(
        "a session",
        at.and_then(|at| FencingStatus::named(&success[at + FENCING_PARAMETER.len()..])),
    );
    &success[..at.unwrap_or(success.len())]
}

/// The reason and the detail, if this payload looks like an error of the gate.
fn refusal(payload: &[u8]) -> Option<GateRefusal> {
    // Error 1644.
    let message = payload.strip_prefix(b"\xFF\x6C\x06#45000")?;
    GateRefusal::in_sql_error(&String::from_utf8_lossy(message))
}

impl MysqlRelay {
    /// The failure to record for a login that could not be relayed. `None` if the client has left before its login.
    fn failure(&self, why: &RelayOpenError, port: &LocalPort) -> Option<RequestFailure> {
        match why {
            // A gate sends no greeting while its server is down.
            RelayOpenError::Unreachable(error) if self.sequence == 0 && outage::is_closed(error) => Some(
                RequestFailure::new(RefusalKind::Unreachable, &outage::explain(&port.gate, error)),
            ),
            // The client may have timed out while the gate let its login wait.
            RelayOpenError::ClientLeft => self.login.as_ref().map(|_| RequestFailure::timed_out()),
            _ => why.failure(port),
        }
    }

    /// Connects to the gate, and relays the login up to the gate's OK or error.
    async fn open(
        &mut self,
        client: &mut RelaySocket,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) -> Result<RelaySocket, RelayOpenError> {
        let port = session.port;
        let attempt = || async {
            // Find the client's command line now, because the client may be gone after the wait for a restart.
            connect(&port.gate.hosts, EndpointHost::connect)
                .await
                .inspect_err(|_| session.report_command_line())
        };
        let (mut gate, place) = port.connect_with_retries(|| client.has_left(), attempt).await?;
        if gate.peek(HEADER + 1).await?[HEADER] == ERR {
            // No session begins. Without `has_token`, `--follow` would reset the connection when the job gets its
            // token, and the reset would hide the gate's error.
            self.has_token = true;
            return Ok(gate);
        }
        let greeting = MysqlGreeting::parse(&read(&mut gate).await?).map_err(io::Error::other)?;
        self.has_tls = place.uses_tls(greeting.offers_tls())?;
        let offer = TlsOffer::choose((client, &gate), port, self.has_tls).await;
        let mut login = self.greet(client, &greeting, offer).await.inspect_err(|why| {
            if matches!(why, RelayOpenError::ClientLeft) {
                port.warnings.once(LEFT_EARLY, offer.advice());
            }
        })?;
        self.has_token = port.term.resolve_token().await?.is_some();
        add_token(&mut login, port);
        let database = JobRequestTarget::named(&login.database);
        session.report(ConnectionEvent::LogsIn {
            database: database.clone(),
            effect: if is_dump_program(&login) {
                RequestEffect::None
            } else {
                RequestEffect::SetupRequest
            },
        });
        if self.has_tls {
            gate.send(&packet(1, &login.tls_request())).await?;
            gate = RelaySocket::new(place.start_tls(gate.stream).await?);
        }
        self.send_gate(&mut gate, &login.to_payload(self.has_tls)).await?;
        let switch = sha256_plugin_switch(&login)
            .filter(|_| place.tls_mode != DatabaseTlsMode::Disable && !self.has_client_tls);
        self.login = Some(login);
        let checking = self.relay_password_check((client, &mut gate), session, switch);
        waits::run_and_explain_delay(port, LOGIN, database, checking).await?;
        Ok(gate)
    }

    async fn pass_commands(
        &self,
        commands: &mut RelayDirection,
        session: &RelaySession<'_, MysqlCommandMeta>,
    ) -> Result<(), BrokenSide> {
        let mut reader = self
            .login
            .as_ref()
            .map(MysqlCommandTracker::new)
            .unwrap_or_default();
        let whole_max = sql::parsed_bytes_max(session.port.is_strict).max(LOGIN_MAX);
        let mut wraps = false;
        if self.may_refuse_certificate && ends_without_command(commands).await? {
            self.report_refused_certificate(session);
            return Ok(());
        }
        while commands.fill(HEADER).await? {
            let (mut len, sequence) = header(&commands.received).expect("the header has come whole");
            // A command has the sequence number 0. But the numbers of a long file for `LOAD DATA LOCAL` wrap
            // around to 0 too.
            let is_command = sequence == 0 && !wraps;
            wraps = sequence == u8::MAX && len > 0;
            let start = HEADER + len.min(whole_max);
            let mut seen = HEADER;
            if is_command && commands.fill(start).await? {
                let command = &commands.received[HEADER..start];
                reader.report(command, len <= whole_max, &mut self.prepared.lock(), session);
                if let Some(payload) = self
                    .change_user(command, session.port)
                    .filter(|_| len <= LOGIN_MAX)
                {
                    commands.received.splice(..start, packet(0, &payload));
                    len = payload.len();
                }
                seen += len.min(whole_max);
            }
            let watch = |piece: &[u8], is_last| {
                reader.report_rest(piece, &mut self.prepared.lock(), session);
                if is_last {
                    reader.end_packet(len, session);
                }
            };
            commands.pass_watched(HEADER + len, seen, watch).await?;
        }
        Ok(())
    }

    fn report_refused_certificate(&self, session: &RelaySession<'_, MysqlCommandMeta>) {
        let advice = TlsOffer::Offered.advice();
        session.port.warnings.once(LEFT_AFTER_LOGIN, advice);
        if !self.login.as_ref().is_some_and(is_dump_program) {
            session.begin_request(
                JobRequest::setup_request(LOGIN),
                MysqlCommandMeta::new(MysqlCommandKind::Login, &[]),
            );
            session.finish(RequestOutcome::Failed(RequestFailure::new(
                RefusalKind::Temporary,
                advice,
            )));
        }
    }

    /// The command with the token, if it is a `COM_CHANGE_USER`. The gate refuses a malformed one.
    fn change_user(&self, command: &[u8], port: &LocalPort) -> Option<Vec<u8>> {
        if command.first() != Some(&COM_CHANGE_USER) {
            return None;
        }
        let mut login = self.login.as_ref()?.parse_change(command).ok()?;
        add_token(&mut login, port);
        Some(login.to_payload(self.has_tls))
    }

    /// Sends the gate's greeting to the client, starts TLS if the client asks for it, and reads the client's login.
    async fn greet(
        &mut self,
        client: &mut RelaySocket,
        greeting: &MysqlGreeting,
        offer: TlsOffer,
    ) -> Result<LoginPacket, RelayOpenError> {
        self.send_client(client, &greeting.to_payload(offer == TlsOffer::Offered))
            .await?;
        let mut payload = self.read_client(client).await?;
        if LoginPacket::asks_for_tls(&payload) {
            // This client wants a session, and doesn't only check the port. So a failure counts against the job.
            if offer != TlsOffer::Offered || local_tls::accept(client).await.is_err() {
                return Err(MalformedError(offer.advice()).into());
            }
            self.has_client_tls = true;
            // The client checks the certificate only after the handshake.
            payload = self
                .read_client(client)
                .await
                .or(Err(MalformedError(offer.advice())))?;
        }
        Ok(LoginPacket::parse(&payload, greeting)?)
    }

    /// Relays the authentication until the client has got the gate's OK or error. `switch` is a packet that changes
    /// the authentication plugin. If it is set, the client gets it in place of the request for its plain password.
    async fn relay_password_check(
        &mut self,
        (client, gate): (&mut RelaySocket, &mut RelaySocket),
        session: &RelaySession<'_, MysqlCommandMeta>,
        mut switch: Option<Vec<u8>>,
    ) -> Result<(), RelayOpenError> {
        let port = session.port;
        let mut has_early_command = false;
        let mut has_switched = false;
        loop {
            // Not every packet of the gate needs a response. Neither branch loses a byte if the other one wins.
            tokio::select! {
                payload = read(gate) => {
                    let mut payload = payload?;
                    // A client accepts only one plugin switch, so only the gate's first packet may be replaced.
                    if let Some(switch) = switch.take().filter(|_| payload == ASKS_FOR_PASSWORD) {
                        payload = switch;
                        has_switched = true;
                    }
                    if payload.first() == Some(&OK) {
                        payload = strip_fencing_status(&payload, port).to_vec();
                        self.may_refuse_certificate =
                            self.has_client_tls && self.login.as_ref().is_some_and(checks_after_login);
                    }
                    if let Some(why) = refusal(&payload) {
                        responses::report_refusal(why, session);
                    }
                    self.send_client(client, &payload).await?;
                    if matches!(payload.first(), Some(&(OK | ERR))) {
                        session.finish(RequestOutcome::Done);
                        return Ok(());
                    }
                }
                header = client.peek(HEADER), if !has_early_command => {
                    has_early_command = header.map_err(client_left)?[HEADER - 1] == 0;
                    if !has_early_command {
                        let mut payload = self.read_client(client).await?;
                        if has_switched && payload == SHA256_ASKS_FOR_KEY {
                            payload = ASKS_FOR_KEY.into();
                        }
                        self.send_gate(gate, &payload).await?;
                    }
                }
            }
        }
    }

    async fn read_client(&mut self, client: &mut RelaySocket) -> Result<Vec<u8>, RelayOpenError> {
        self.sequence = self.sequence.wrapping_add(1);
        read(client).await.map_err(client_left)
    }

    async fn send_client(&mut self, client: &mut RelaySocket, payload: &[u8]) -> Result<(), RelayOpenError> {
        let bytes = packet(self.sequence, payload);
        self.sequence = self.sequence.wrapping_add(1);
        client.send(&bytes).await.map_err(client_left)
    }

    /// Forwards the client's latest packet with the gate's sequence number. On each side, a request for TLS has
    /// used one number.
    async fn send_gate(&self, gate: &mut RelaySocket, payload: &[u8]) -> io::Result<()> {
        let without_tls = self.sequence.wrapping_sub(1 + u8::from(self.has_client_tls));
        let sequence = without_tls.wrapping_add(self.has_tls.into());
        gate.send(&packet(sequence, payload)).await
    }
}

/// Whether the client is `mysqldump` or `mariadb-dump`.
fn is_dump_program(login: &LoginPacket) -> bool {
    login
        .attributes
        .iter()
        .any(|(name, value)| name == b"program_name" && matches!(&value[..], b"mysqldump" | b"mariadb-dump"))
}

/// Whether the client closes without any command. That hints at a refused certificate; an idle client would send
/// `COM_QUIT`.
async fn ends_without_command(commands: &mut RelayDirection) -> Result<bool, BrokenSide> {
    match commands.fill(1).await {
        Ok(has_command) => Ok(!has_command),
        Err(BrokenSide::Sender) => Ok(true),
        Err(other) => Err(other),
    }
}

fn add_token(login: &mut LoginPacket, port: &LocalPort) {
    // The login decides which resource the token is for, and `mysqldump` names its database only later.
    let database = port.gate.resource().split(['?', '#']).next();
    login.set_optional_database(&database.and_then(percent::decoded).unwrap_or_default());
    let changes = changes(
        (port, port.term.presented()),
        "fencing_token",
        "fencing_",
        &login.attributes,
    );
    login
        .attributes
        .retain(|(name, _)| !changes.removed.contains(name));
    for (name, value) in &changes.added {
        login.set_attribute(name, value);
    }
    if !login
        .attributes
        .iter()
        .any(|(name, _)| name == QUESTION_ATTRIBUTE.as_bytes())
    {
        login.set_attribute(QUESTION_ATTRIBUTE, FENCING);
    }
}

/// The payload that switches Oracle's C library to the plugin `sha256_password`. `None` for other clients.
///
/// That library would normally use TLS, which the local port lacks. Without TLS, `caching_sha2_password` sends a
/// password only with `--get-server-public-key`. `sha256_password` always asks for the key, and encrypts in the same
/// way. Versions after 9 may lack that plugin.
fn sha256_plugin_switch(login: &LoginPacket) -> Option<Vec<u8>> {
    let said = |name: &[u8]| login.attributes.iter().find(|(other, _)| other == name);
    let name = &said(b"_client_name")?.1;
    let version = &said(b"_client_version")?.1;
    let has_plugin = name == b"libmysql" && matches!(version[..], [b'8' | b'9', b'.', ..]);
    has_plugin.then(|| [&[AUTH_SWITCH][..], b"sha256_password\0", login.nonce(), &[0]].concat())
}

const LEFT_EARLY: &str = "a client has left before its login, perhaps because it insists on TLS: ";
const LEFT_AFTER_LOGIN: &str =
    "a client has left right after its login, perhaps because of the certificate: ";
const LOGIN: &str = "the login";
/// The packet by which a client of `sha256_password` asks for the server's public key.
const SHA256_ASKS_FOR_KEY: [u8; 1] = [1];
/// How long to wait for the gate to close the connection, which it does right after its refusal.
const GATE_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

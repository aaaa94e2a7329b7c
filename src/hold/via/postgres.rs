//! PostgreSQL: puts the token into the options of the startup packet, and finds the gate's errors among the
//! answers. A session that is older than the command's term gets the token by a `SET`.

use std::io;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::evidence::Outcome;
use super::failure::Failure;
use super::one_way::{Broken, OneWay};
use super::opening::{HOST_MAX, Link, NotOpened, client_left};
use super::refusals::statement;
use super::relay::{Dialect, Session, relay};
use super::request::{Effect, Fingerprint, Request, Target};
use super::sql::{self, Prepared};
use super::{Port, lib_pq, login};
use crate::endpoint::Place;
use crate::endpoint::tls::Mode;
use crate::hold::presented::Presented;
use crate::report::{Refusal, RefusalKind};
use crate::wire::postgres::{
    FirstPacket, HEADER, SSL_REQUEST, Startup, fatal, first_packet_len, header, message,
};
use crate::wire::report::{FENCING_PARAMETER, Fencing, QUESTION_OPTION};

/// A request is a query, or the messages up to a Sync. A ReadyForQuery ends its answer.
struct Postgres {
    has_token: bool,
    /// The status in the last ReadyForQuery.
    status: AtomicU8,
}

/// A query of `hold` itself has this, and learns by it whether it has succeeded.
type Own = Option<oneshot::Sender<bool>>;

pub(super) async fn serve(client: Link, port: &Port) {
    let Ok(mut client) = lib_pq::offer_tls(client, port).await else {
        return;
    };
    let session = Session::new(port);
    session.tally().note_client(client.stream.peer_address());
    session.expect(Some(Request::new("the login".into(), false, None)));
    match open(&mut client, &session).await {
        Ok((gate, has_token)) => {
            let status = AtomicU8::new(b'I');
            relay(&Postgres { has_token, status }, session, client, gate).await;
        }
        Err(why) => {
            if matches!(why, NotOpened::ClientLeft) {
                session.note_leaving();
            }
            if let (Some(login), Some(failure)) = (session.take_first(), why.failure(port)) {
                session.tally().failed(&login, &failure);
            }
            drop(session);
            client.refuse(why, port, fatal).await;
        }
    }
}

impl Dialect for Postgres {
    type Note = Own;

    async fn requests(&self, messages: &mut OneWay, session: &Session<'_, Own>) -> Result<(), Broken> {
        let mut is_in_request = false;
        let mut prepared = Prepared::default();
        let mut note = |start: &[u8]| {
            let what = statement_in(start);
            match what {
                Some(what) if !is_in_request => session.expect(Some(Request::new(what, true, None))),
                // Drivers send the start of a transaction together with its first statement.
                Some(what) => session.change_last(|last| {
                    if last.what == "BEGIN" && start[0] == b'P' {
                        last.what = what;
                    }
                }),
                None => {}
            }
            if session.port.is_strict() {
                let effect = effect_of(start, &mut prepared);
                session.change_last(|last| last.effect = last.effect.and(effect));
                session.tally().has_left |= start[0] == b'X';
            }
            is_in_request = matches!(start[0], b'P' | b'B') || is_in_request && !b"SQF".contains(&start[0]);
            false
        };
        if !self.has_token {
            let term = &session.port.term;
            messages.settle(term);
            let needs_token =
                |start: &[u8]| term.presented().is_some() && b"QPBEF".contains(&start[0]) || note(start);
            let (Some(_), Some(presented)) =
                (messages.pass_until(len_of, needs_token).await?, term.presented())
            else {
                return Ok(());
            };
            self.set_token(presented, messages, session).await?;
        }
        messages.pass_until(len_of, note).await.map(drop)
    }

    async fn answers(&self, messages: &mut OneWay, session: &Session<'_, Own>) -> Result<(), Broken> {
        let mut has_failed = false;
        let mut is_rollback = false;
        let mut is_logged_in = false;
        let mut fencing = None;
        let mut is_kept_back = |start: &[u8]| {
            let is_own = || session.look_at_first(|first| first.note.is_some()) == Some(true);
            let is_kept_back = !self.has_token && matches!(start[0], b'C' | b'Z') && is_own();
            match start {
                [b'S', ..] if let Some([word @ .., 0]) = start[HEADER..].strip_prefix(FENCING_PARAMETER) => {
                    fencing = Fencing::named(word);
                }
                [b'Z', .., status] => {
                    if !std::mem::replace(&mut is_logged_in, true) {
                        session.port.note_fencing("a session", fencing);
                    }
                    self.status.store(*status, Relaxed);
                    let has_failed = std::mem::take(&mut has_failed);
                    let is_undone = std::mem::take(&mut is_rollback) || has_failed;
                    note_ready(*status, is_undone, session);
                }
                [b'C', ..] => is_rollback = &start[HEADER..] == b"ROLLBACK\0",
                // If the client leaves now, nobody has to wait for the rest of a long result.
                [b'T' | b'H', ..] => session.change_first(|first| {
                    first.is_write = false;
                    if first.effect == Effect::Read {
                        session.tally().answered(first, Outcome::Uncommitted);
                    }
                }),
                [b'E', ..] => {
                    has_failed = true;
                    if let Some(why) = refusal(&start[HEADER..]) {
                        self.note_refusal(&why, session);
                    } else if !is_logged_in
                        && let Some(login) = session.take_first()
                        && is_unavailable(start)
                    {
                        let failure = Failure::new(RefusalKind::Unreachable, "the store starts or stops");
                        session.tally().failed(&login, &failure);
                    }
                }
                _ => {}
            }
            is_kept_back
        };
        while let Some(len) = messages.pass_until(len_of, &mut is_kept_back).await? {
            messages.received.drain(..len.min(messages.received.len()));
        }
        Ok(())
    }
}

impl Postgres {
    fn note_refusal(&self, refusal: &Refusal, session: &Session<'_, Own>) {
        let request = session.take_first();
        let what = match (&request, self.status.load(Relaxed)) {
            (Some(request), _) => &request.what,
            (None, b'I') => "the rest of an idle session",
            (None, _) => "an open transaction",
        };
        session.port.refusals.note(Some(what), &refusal.cause_first());
        match &request {
            Some(request) => session.tally().failed(request, &Failure::of(refusal)),
            None => session.tally().transaction_failed(&Failure::of(refusal)),
        }
    }

    /// Gives the token to an open session. A transaction may have read before the older writes had settled.
    async fn set_token(
        &self,
        own: &Presented,
        messages: &mut OneWay,
        session: &Session<'_, Own>,
    ) -> Result<(), Broken> {
        if self.status.load(Relaxed) != b'I' || session.look_at_first(|_| ()).is_some() {
            return Err(session.outdated("it is in a transaction"));
        }
        // No name and no value has a quote of its kind.
        let lock = own.name().map(|name| format!("SET fencegate.lock = '{name}'; "));
        let name = session.port.token_name(TOKEN).replace('.', "\".\"");
        let query = format!("{}SET \"{name}\" = '{}'\0", lock.unwrap_or_default(), own.token());
        let (tell, succeeded) = oneshot::channel();
        let database = session.tally().database.clone();
        let set = Request::new("a statement".into(), true, Some(tell));
        session.expect(Some(set.with(Effect::Prelude, database)));
        messages.send(&message(b'Q', query.as_bytes())).await?;
        match succeeded.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(session.outdated("it can't take a token")),
            // The gate ends the session, and the client gets its error.
            Err(_) => Err(Broken::Receiver),
        }
    }
}

/// The oldest request has its whole answer. `is_undone` after an error or a rollback.
fn note_ready(status: u8, is_undone: bool, session: &Session<'_, Own>) {
    let Some(request) = session.answered() else { return };
    let outcome = match status {
        _ if is_undone => Outcome::Declined,
        b'I' => Outcome::Done,
        _ => Outcome::Uncommitted,
    };
    session.tally().answered(&request, outcome);
    if is_undone && status == b'I' {
        session.tally().rolled_back();
    }
    if let Some(own) = request.note {
        let _has_left = own.send(!is_undone);
    }
}

fn effect_of(start: &[u8], prepared: &mut Prepared) -> Effect {
    let body = &start[HEADER..];
    let mut texts = body.splitn(3, |byte| *byte == 0);
    let first = texts.next().unwrap_or_default();
    match (start[0], texts.next(), texts.next()) {
        (b'Q', end, _) => sql::effect(first, end.is_some()),
        (b'P', Some(text), types) => prepared.prepare(first, sql::effect(text, types.is_some())),
        (b'B', Some(name), Some(values)) => prepared.run(name, values),
        (b'F', ..) => Effect::Write(Fingerprint::of(body)),
        _ => Effect::None,
    }
}

/// Whether an error says that no session can begin now.
fn is_unavailable(error: &[u8]) -> bool {
    error.split(|byte| *byte == 0).any(|field| field == b"C57P03")
}

/// After a malformed header, nothing can be read any more.
fn len_of(bytes: &[u8]) -> Option<usize> {
    header(bytes).map_or(Some(usize::MAX), |header| Some(header?.1))
}

/// What the client's message runs.
fn statement_in(start: &[u8]) -> Option<String> {
    let body = &start[HEADER..];
    match start[0] {
        b'Q' => Some(statement(body)),
        b'P' => body.splitn(2, |byte| *byte == 0).nth(1).map(statement),
        b'B' => Some("a prepared statement".into()),
        b'F' => Some("a function call".into()),
        _ => None,
    }
}

/// The reason and the detail, if the gate has sent this error. SQL can raise any code and text, but not as FATAL.
fn refusal(fields: &[u8]) -> Option<Refusal> {
    let field = |kind: u8| {
        fields
            .split(|byte| *byte == 0)
            .find_map(|field| field.strip_prefix(&[kind]))
    };
    let message = field(b'M').filter(|_| field(b'V') == Some(b"FATAL"))?;
    Refusal::in_sql_error(&String::from_utf8_lossy(message))
}

/// Connects to the gate, and sends the client's startup packet or its cancel request. Also says whether a token went with it.
async fn open(client: &mut Link, session: &Session<'_, Own>) -> Result<(Link, bool), NotOpened> {
    let port = session.port;
    let (last, others) = port.gate.places.split_last().expect("a URL has a host");
    loop {
        let len = first_packet_len(client.peek(4).await.map_err(client_left)?)?;
        let packet = client.take(len).await.map_err(client_left)?;
        match FirstPacket::parse(&packet)? {
            FirstPacket::Gss => client.send(b"N").await.map_err(client_left)?,
            FirstPacket::Ssl => {
                client.send(b"N").await.map_err(client_left)?;
                if client.peek(1).await.is_err() {
                    port.warn_of_tls("a client has asked for TLS, and has left");
                }
            }
            FirstPacket::Cancel => {
                // Only the gate with this session knows the key. Each one closes the connection.
                for place in others {
                    let cancel = async { connect(place, &packet).await?.take(1).await };
                    let _closed = timeout(HOST_MAX, cancel).await;
                }
                return match connect(last, &packet).await {
                    Err(_) if !others.is_empty() => Err(NotOpened::ClientLeft),
                    gate => Ok((gate?, false)),
                };
            }
            FirstPacket::Startup(mut startup) => {
                describe_login(&startup, session);
                let presented = port.term.settle().await?;
                // Gates before version 0.3 refuse a login with other names that begin with `fencegate.`.
                let changes = login::changes((port, presented), TOKEN, "fencing.", &startup.settings());
                for name in &changes.removed {
                    startup.remove(name);
                }
                for (name, value) in &changes.added {
                    startup.set(name, value);
                }
                let mut gate = first_that_serves(others, last, &startup.to_bytes()).await?;
                hide_channel_binding(client, &mut gate).await?;
                return Ok((gate, presented.is_some()));
            }
        }
    }
}

fn describe_login(startup: &Startup, session: &Session<'_, Own>) {
    let never_writes = startup.settings().iter().any(|(name, value)| {
        name == b"application_name" && matches!(&value[..], b"pg_isready" | b"pg_dump" | b"pg_dumpall")
            || name == QUESTION_OPTION.as_bytes()
    });
    let database = Target::named(startup.database());
    session.tally().database = Some(database.clone());
    session.change_first(|login| {
        login.target = Some(database);
        login.effect = if never_writes {
            Effect::None
        } else {
            Effect::Prelude
        };
    });
}

/// Tries the gates in their order. As libpq does, it leaves one that can't take a session now.
async fn first_that_serves(others: &[Place], last: &Place, startup: &[u8]) -> io::Result<Link> {
    for place in others {
        let served = async {
            let mut gate = connect(place, startup).await.ok()?;
            let (kind, len) = header(gate.peek(HEADER).await.ok()?).ok()??;
            let message = gate.peek(len).await.ok()?;
            (kind != b'E' || !is_unavailable(message)).then_some(gate)
        };
        if let Ok(Some(gate)) = timeout(HOST_MAX, served).await {
            return Ok(gate);
        }
    }
    connect(last, startup).await
}

async fn connect(place: &Place, first_packet: &[u8]) -> io::Result<Link> {
    let mut gate = Link::new(place.connect().await?);
    if place.tls_mode != Mode::Disable {
        gate.send(&SSL_REQUEST).await?;
        let answer = gate.peek(1).await?[0];
        // A gate that is full sends its error at once.
        if !place.uses_tls(answer == b'S')? && answer == b'E' {
            return Ok(gate);
        }
        gate.take(1).await?;
        if answer == b'S' {
            gate = Link::new(place.start_tls(gate.stream).await?);
        }
    }
    gate.send(first_packet).await?;
    Ok(gate)
}

/// Forwards the gate's messages up to its first request for a password. A client without TLS would give up if
/// that request offered channel binding.
async fn hide_channel_binding(client: &mut Link, gate: &mut Link) -> Result<(), NotOpened> {
    // A message about the protocol's version or a notice may come first.
    while let Ok(Some((kind @ (b'v' | b'N' | b'R'), len))) = header(gate.peek(HEADER).await?) {
        let mut bytes = gate.take(len).await?;
        if let (b'R', Some(offered)) = (kind, bytes[HEADER..].strip_prefix(SASL)) {
            let mechanisms = offered.split_inclusive(|byte| *byte == 0);
            let kept: Vec<_> = mechanisms.filter(|name| !name.ends_with(b"-PLUS\0")).collect();
            bytes = message(b'R', &[SASL, &kept.concat()].concat());
        }
        client.send(&bytes).await.map_err(client_left)?;
        if kind == b'R' {
            break;
        }
    }
    Ok(())
}

const TOKEN: &str = "fencegate.token";
/// The start of an Authentication message that lists SASL mechanisms.
const SASL: &[u8] = &[0, 0, 0, 10];

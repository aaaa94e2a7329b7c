//! PostgreSQL: puts the token into the options of the startup packet, and finds the gate's errors among the
//! answers. A session that is older than the command's term gets the token by a `SET`.

mod batches;
pub(super) mod direct;
mod encryption;

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use self::batches::Batches;
use self::encryption::{Negotiated, hide_channel_binding, negotiate, refusal_of_binding};
use super::fallback::TlsTry;
use super::one_way::{Broken, OneWay, START_BYTES};
use super::opening::{HOST_MAX, Link, NotOpened, client_left, close};
use super::relay::{Dialect, relay};
use super::session::Session;
use super::{Port, login, sql};
use crate::endpoint::Place;
use crate::endpoint::tls::Mode;
use crate::hold::presented::Presented;
use crate::hold::verdict::{Effect, Event, Failure, Outcome, Request, Target};
use crate::report::{Refusal, RefusalKind};
use crate::wire::Malformed;
use crate::wire::postgres::{
    FirstPacket, HEADER, SSL_REQUEST, Startup, fatal, first_packet_len, header, message,
};
use crate::wire::report::{FENCING_PARAMETER, Fencing, QUESTION_OPTION};

/// A ReadyForQuery ends the answer to a request.
#[derive(Default)]
struct Postgres {
    has_token: bool,
    is_psql: bool,
    database: Option<Target>,
    /// What the last ReadyForQuery has said.
    is_in_transaction: AtomicBool,
    /// The client has got an error for a request, and waits for a ReadyForQuery or for the end.
    awaits_ready: AtomicBool,
}

/// A connection whose first packet the gate has got.
struct Opened {
    gate: Link,
    dialect: Postgres,
    /// The client has been asked for its first message of SASL.
    uses_sasl: bool,
}

/// A query of `hold` itself has this, and learns by it whether it has succeeded.
type Own = Option<oneshot::Sender<bool>>;

pub(super) async fn serve(client: Link, port: &Port) {
    let Some(Negotiated { mut client, tls }) = negotiate(client, port).await else {
        return;
    };
    let session = Session::open(port, client.stream.peer_address());
    session.expect(Request::new("the login".into(), false), None);
    let mut opened = match open(&mut client, &session).await {
        Ok(opened) => opened,
        Err(why) => {
            match why.failure(port) {
                Some(failure) => _ = session.finish(Outcome::Failed(failure)),
                None => session.report(Event::ClientEnded),
            }
            session.close(None);
            return client.refuse(why, port, fatal).await;
        }
    };
    if let Some(tls) = tls.filter(|_| opened.uses_sasl)
        && let Some(error) = refusal_of_binding(&mut client, &mut opened.gate).await
    {
        drop(opened);
        return end_tls_try(tls, client, &error, &session).await;
    }
    relay(&opened.dialect, &session, client, opened.gate).await;
}

/// The error counts only if the client doesn't try again without TLS.
async fn end_tls_try(tls: TlsTry<'_>, mut client: Link, error: &[u8], session: &Session<'_, Own>) {
    session.note_command();
    let _client_has_left = client.send(error).await;
    close(client.stream).await;
    let outcome = match refusal(&error[HEADER..]) {
        Some(refusal) if !tls.falls_back().await => Outcome::Refused(session.port.refused(refusal, true)),
        _ => Outcome::NoSession,
    };
    session.finish(outcome);
    session.close(None);
}

impl Dialect for Postgres {
    type Note = Own;

    async fn requests(&self, messages: &mut OneWay, session: &Session<'_, Own>) -> Result<(), Broken> {
        let mut batches = Batches::default();
        if !self.has_token {
            let term = &session.port.term;
            messages.settle(term);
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

    async fn answers(&self, messages: &mut OneWay, session: &Session<'_, Own>) -> Result<(), Broken> {
        let ended = self.pass_answers(messages, session).await;
        // If psql sees the end together with an answer, it drops the rest of its script. Its next statement must count.
        if self.is_psql && session.port.is_strict && !self.awaits_ready.load(Relaxed) {
            let _is_idle = timeout(NEXT_STATEMENT_MAX, session.client_goes_on()).await;
        }
        ended
    }
}

impl Postgres {
    async fn pass_answers(&self, messages: &mut OneWay, session: &Session<'_, Own>) -> Result<(), Broken> {
        let mut has_failed = false;
        let mut is_rollback = false;
        let mut is_logged_in = false;
        let mut fencing = None;
        let mut is_kept_back = |start: &[u8]| {
            let is_own = || session.first_note(|own| own.is_some()) == Some(true);
            let is_kept_back = !self.has_token && matches!(start[0], b'C' | b'Z') && is_own();
            match start {
                [b'S', ..] if let Some([word @ .., 0]) = start[HEADER..].strip_prefix(FENCING_PARAMETER) => {
                    fencing = Fencing::named(word);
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
                [b'T' | b'H', ..] => session.report(Event::AnswerBegan),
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

    fn report_refusal(&self, refusal: Refusal, session: &Session<'_, Own>) {
        if session.is_idle() {
            let what = match self.is_in_transaction.load(Relaxed) {
                true => "an open transaction",
                false => "the rest of an idle session",
            };
            session.expect(Request::new(what.into(), true), None);
        }
        session.finish(Outcome::Refused(session.port.refused(refusal, true)));
    }

    /// Gives the token to an open session. A transaction may have read before the older writes had settled.
    async fn set_token(
        &self,
        own: &Presented,
        messages: &mut OneWay,
        session: &Session<'_, Own>,
    ) -> Result<(), Broken> {
        if self.is_in_transaction.load(Relaxed) || !session.is_idle() {
            return Err(session.outdated("it is in a transaction"));
        }
        // No name and no value has a quote of its kind.
        let lock = own.name().map(|name| format!("SET fencegate.lock = '{name}'; "));
        let name = session.port.token_name(TOKEN).replace('.', "\".\"");
        let query = format!("{}SET \"{name}\" = '{}'\0", lock.unwrap_or_default(), own.token());
        let (tell, succeeded) = oneshot::channel();
        let set = Request::new("a statement".into(), true);
        session.expect(set.with(Effect::Prelude, self.database.clone()), Some(tell));
        messages.send(&message(b'Q', query.as_bytes())).await?;
        match succeeded.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(session.outdated("it can't take a token")),
            // The gate ends the session, and the client gets its error.
            Err(_) => Err(Broken::Receiver),
        }
    }
}

/// Reports and forwards messages up to one at whose kind it `stops`. False if the client ends its side before.
async fn pass_requests(
    messages: &mut OneWay,
    batches: &mut Batches,
    session: &Session<'_, Own>,
    stops: impl Fn(u8) -> bool,
) -> Result<bool, Broken> {
    let start_max = sql::start_max(session.port.is_strict);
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

/// The oldest request has its whole answer. `is_undone` after an error or a rollback.
fn report_ready(status: u8, is_undone: bool, session: &Session<'_, Own>) {
    if session.is_idle() {
        return;
    }
    let outcome = match status {
        _ if is_undone => Outcome::Declined,
        b'I' => Outcome::Done,
        _ => Outcome::Uncommitted,
    };
    let own = session.finish(outcome).flatten();
    if is_undone && status == b'I' {
        session.report(Event::RolledBack);
    }
    if let Some(own) = own {
        let _has_left = own.send(!is_undone);
    }
}

/// `error` is the store's own.
fn outcome_of_login(error: &[u8]) -> Outcome {
    match is_unavailable(error) {
        true => Outcome::Failed(Failure::new(
            RefusalKind::Unreachable,
            "the store starts or stops",
        )),
        false => Outcome::NoSession,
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

/// Connects to the gate, and sends the client's startup packet or its cancel request.
async fn open(client: &mut Link, session: &Session<'_, Own>) -> Result<Opened, NotOpened> {
    let len = first_packet_len(client.peek(4).await.map_err(client_left)?)?;
    let packet = client.take(len).await.map_err(client_left)?;
    match FirstPacket::parse(&packet)? {
        FirstPacket::Gss | FirstPacket::Ssl => Err(Malformed("the connection has TLS already").into()),
        FirstPacket::Cancel => Ok(Opened {
            gate: cancel(&packet, session.port).await?,
            dialect: Postgres::default(),
            uses_sasl: false,
        }),
        FirstPacket::Startup(startup) => log_in(startup, client, session).await,
    }
}

/// Only the gate with this session knows the key. Each one closes the connection.
async fn cancel(packet: &[u8], port: &Port) -> Result<Link, NotOpened> {
    let (last, others) = port.gate.places.split_last().expect("a URL has a host");
    for place in others {
        let cancel = async { connect(place, packet).await?.take(1).await };
        let _closed = timeout(HOST_MAX, cancel).await;
    }
    match connect(last, packet).await {
        Err(_) if !others.is_empty() => Err(NotOpened::ClientLeft),
        gate => Ok(gate?),
    }
}

async fn log_in(
    mut startup: Startup,
    client: &mut Link,
    session: &Session<'_, Own>,
) -> Result<Opened, NotOpened> {
    let port = session.port;
    let database = Target::named(startup.database());
    session.report(Event::LogsIn {
        database: database.clone(),
        effect: effect_of_login(&startup),
    });
    let presented = port.term.settle().await?;
    // Gates before version 0.3 refuse a login with other names that begin with `fencegate.`.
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
    let (last, others) = port.gate.places.split_last().expect("a URL has a host");
    let attempt = || first_that_serves(others, last, &startup);
    let mut gate = port.reach(|| client.has_left(), attempt).await?;
    let uses_sasl = hide_channel_binding(client, &mut gate).await?;
    let dialect = Postgres {
        has_token: presented.is_some(),
        is_psql,
        database: Some(database),
        ..Postgres::default()
    };
    Ok(Opened {
        gate,
        dialect,
        uses_sasl,
    })
}

fn effect_of_login(startup: &Startup) -> Effect {
    let never_writes = startup.settings().iter().any(|(name, value)| {
        name == b"application_name" && matches!(&value[..], b"pg_isready" | b"pg_dump" | b"pg_dumpall")
            || name == QUESTION_OPTION.as_bytes()
    });
    if never_writes {
        Effect::None
    } else {
        Effect::Prelude
    }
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
    let mut gate = connect(last, startup).await?;
    gate.peek(1).await?;
    Ok(gate)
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

const NEXT_STATEMENT_MAX: Duration = Duration::from_secs(2);
const TOKEN: &str = "fencegate.token";

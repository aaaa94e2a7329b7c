//! PostgreSQL: puts the token into the options of the startup packet, and finds the gate's errors among the
//! answers. A session that is older than the command's term gets the token by a `SET`.

use std::io;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::one_way::{Broken, OneWay};
use super::opening::{HOST_MAX, Link, NotOpened, client_left};
use super::refusals::{Request, statement};
use super::relay::{Dialect, Session, relay};
use super::{Port, lib_pq, login};
use crate::endpoint::Place;
use crate::endpoint::tls::Mode;
use crate::hold::presented::Presented;
use crate::report::Refusal;
use crate::wire::postgres::{FirstPacket, HEADER, SSL_REQUEST, fatal, first_packet_len, header, message};
use crate::wire::report::{FENCING_PARAMETER, Fencing};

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
    match open(&mut client, port).await {
        Ok((gate, has_token)) => {
            let (session, status) = (Session::new(port), AtomicU8::new(b'I'));
            session.expect(Some(Request::new("the login".into(), false, None)));
            relay(&Postgres { has_token, status }, session, client, gate).await;
        }
        Err(why) => client.refuse(why, port, fatal).await,
    }
}

impl Dialect for Postgres {
    type Note = Own;

    async fn requests(&self, messages: &mut OneWay, session: &Session<'_, Own>) -> Result<(), Broken> {
        let mut is_in_request = false;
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
        let (mut has_failed, mut is_logged_in, mut fencing) = (false, false, None);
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
                    if let Some(own) = session.answered().and_then(|request| request.note) {
                        let _has_left = own.send(!has_failed);
                    }
                }
                // If the client leaves now, nobody has to wait for the rest of a long result.
                [b'T' | b'H', ..] => session.change_first(|first| first.is_write = false),
                [b'E', ..] => {
                    has_failed = true;
                    if let Some(why) = refusal(&start[HEADER..]) {
                        let idle = match self.status.load(Relaxed) {
                            b'I' => "the rest of an idle session",
                            _ => "an open transaction",
                        };
                        let what = session.take_first().map(|request| request.what);
                        session
                            .port
                            .refusals
                            .note(Some(what.as_deref().unwrap_or(idle)), &why.cause_first());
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
        session.expect(Some(Request::new("a statement".into(), true, Some(tell))));
        messages.send(&message(b'Q', query.as_bytes())).await?;
        match succeeded.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(session.outdated("it can't take a token")),
            // The gate ends the session, and the client gets its error.
            Err(_) => Err(Broken::Receiver),
        }
    }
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
async fn open(client: &mut Link, port: &Port) -> Result<(Link, bool), NotOpened> {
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

/// Tries the gates in their order. As libpq does, it leaves one that can't take a session now.
async fn first_that_serves(others: &[Place], last: &Place, startup: &[u8]) -> io::Result<Link> {
    for place in others {
        let served = async {
            let mut gate = connect(place, startup).await.ok()?;
            let (kind, len) = header(gate.peek(HEADER).await.ok()?).ok()??;
            let mut fields = gate.peek(len).await.ok()?.split(|byte| *byte == 0);
            let is_unavailable = kind == b'E' && fields.any(|field| field == b"C57P03");
            (!is_unavailable).then_some(gate)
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

//! Forwards the gate's answers. URLs of the gate become those of the local port: a client that followed them
//! would write without a token.

use super::head::{Head, in_brackets};
use super::names::Names;
use super::{HEAD_BYTES_MAX, Note, pass_body, receive_head};
use crate::base::Reason;
use crate::hold::presented::Presented;
use crate::hold::verdict::{Connection, Event, Failure, Outcome};
use crate::hold::via::Port;
use crate::hold::via::one_way::{BUF_BYTES, Broken, OneWay};
use crate::hold::via::session::Session;
use crate::report::{Refusal, RefusalKind};
use crate::wire::http1::{
    BodyReader, Framing, HeaderStorage, Piece, parse_response, write_chunk, write_last_chunk,
};
use crate::wire::report::{ACCESS_FIELD, Access, FENCING_FIELD, Fencing, LOGIN_FIELD, NO_LOGIN};

pub(super) async fn forward(
    answers: &mut OneWay,
    names: &Names,
    session: &Session<'_, Note>,
) -> Result<(), Broken> {
    while let Some(len) = receive_head(answers).await? {
        let is_head = session.first_note(|note| note.is_head) == Some(true);
        let method = if is_head { "HEAD" } else { "GET" };
        let parsed = parse_response(&answers.received[..len], method, &mut HeaderStorage::new())
            .map(|head| (head.status, head.framing, head.is_interim()));
        let Ok((status, framing, is_interim)) = parsed else {
            break;
        };
        if is_interim {
            answers.pass(len).await?;
            continue;
        }
        let mut head = Head::read(answers.received.drain(..len).as_slice());
        let proxied_host = take_request(&head, status, session).and_then(|note| note.proxied_host);
        match &proxied_host {
            Some(host) => hide_tls(&mut head, names, host),
            None => name_port(&mut head, names, session),
        }
        let is_proxied = proxied_host.is_some();
        let has_hrefs = status == 207 || head.field("lock-token").is_some();
        let is_whole = if has_hrefs && !is_proxied && head.field("content-encoding").is_none() {
            pass_with_hrefs(answers, head, framing, names).await?
        } else {
            answers.send(&head.written()).await?;
            pass_body(answers, framing).await?
        };
        if !is_whole || status == 101 {
            break;
        }
    }
    answers.pass_all().await
}

/// Reports the answer, and returns the note of its request.
fn take_request(head: &Head, status: u16, session: &Session<'_, Note>) -> Option<Note> {
    let port = session.port;
    report_fencing(head, status, session);
    report_access(head, session);
    let outcome = match outcome(head, status, port) {
        Outcome::Done if session.judged(Connection::is_oldest_incomplete) == Some(true) => {
            Outcome::Failed(Failure::new(
                RefusalKind::InDoubt,
                "the store has reported success before the upload's end; let it read the whole body first",
            ))
        }
        outcome => outcome,
    };
    if matches!(outcome, Outcome::Done)
        && status < 300
        && session.first_note(|note| note.needs_path) == Some(true)
    {
        session.report(Event::PathExists);
    }
    let mut note = session.finish(outcome)?;
    if let Some(kind) = note.signature {
        kind.explain(head, status, port);
    }
    if let Some(tell) = note.upgrade.take() {
        let _client_has_left = tell.send(status == 101);
    }
    if status == 101 {
        session.report(Event::Upgraded);
    }
    Some(note)
}

fn report_fencing(head: &Head, status: u16, session: &Session<'_, Note>) {
    let port = session.port;
    let fencing = head
        .field(FENCING_FIELD)
        .and_then(|word| Fencing::named(word.as_bytes()));
    // A proxy before the gate may give these answers itself.
    let may_be_of_proxy = || matches!(status, 401 | 407 | 500..) || status >= 400 && !port.is_gate_unknown();
    if head
        .field("fencegate-reason")
        .or(head.field(LOGIN_FIELD))
        .is_none()
        && (fencing.is_some() || !may_be_of_proxy())
        && let Some(what) = session.first_name()
    {
        port.report_fencing(what, fencing);
    }
    if fencing == Some(Fencing::Exempt) {
        session.report(Event::Exempt);
    }
}

/// Only an answer of the gate's rules can say whether the request is a write.
fn report_access(head: &Head, session: &Session<'_, Note>) {
    let told = head.field(ACCESS_FIELD).and_then(Access::named);
    if (told.is_some() || head.field(FENCING_FIELD).is_some())
        && let Some(Some(assumption)) = session.first_note(|note| note.assumption.take())
        && let Some(correction) = assumption.correct(told, session.port)
    {
        session.report(correction);
    }
}

/// The gate removes its own fields from the store's answers.
fn outcome(head: &Head, status: u16, port: &Port) -> Outcome {
    if let Some(reason) = head.field("fencegate-reason") {
        let own = port.term.presented();
        // The gate knows the resource's lock, and has compared the token: so a newer holder has this very lock.
        let is_lost = own.and_then(lock_names).is_some() && head.field("fencegate-lock").is_some();
        return Outcome::Refused(port.refused(refusal(reason, head, own), is_lost));
    }
    match head.field(LOGIN_FIELD) {
        Some(NO_LOGIN) => return Outcome::Intercepted(Failure::login()),
        Some(word) => return Outcome::WrongLogin(head.field("fencegate-detail").unwrap_or(word).to_owned()),
        None => {}
    }
    match status {
        _ if head.field(FENCING_FIELD).is_none() => Outcome::Intercepted(of_proxy(status)),
        ..300 | 303 => Outcome::Done,
        500.. => Outcome::Unavailable,
        _ => Outcome::Declined,
    }
}

fn of_proxy(status: u16) -> Failure {
    let kind = match status {
        429 | 503 => RefusalKind::Temporary,
        _ => RefusalKind::InDoubt,
    };
    Failure::new(
        kind,
        &format!("a proxy before the gate has answered with {status}"),
    )
}

/// The refusal in an answer's fields. Most details are only in the body, so `hold` adds what it knows.
fn refusal(reason: &str, head: &Head, own: Option<&Presented>) -> Refusal {
    let detail = head.field("fencegate-detail");
    let told = Refusal::new(reason, detail.unwrap_or_default());
    let is_wrong_lock = told.reason == Some(Reason::WrongLock);
    let has_cure = is_wrong_lock || told.reason.is_some_and(Reason::may_be_a_limit);
    if told.is_gone_back() || told.is_for_host() || has_cure && detail.is_some() {
        return told;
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
        _ => return Refusal::read(reason),
    };
    Refusal::new(reason, &detail)
}

fn lock_names(own: &Presented) -> Option<&str> {
    own.name().or(own.list())
}

fn name_port(head: &mut Head, names: &Names, session: &Session<'_, Note>) {
    let to_local = |url: &str| {
        names
            .to_local(url)
            .inspect(|_| session.port.signed.note_translated(url, names))
    };
    head.change(|name, value| match name {
        "location" | "content-location" | "destination" => to_local(value),
        "link" => in_brackets(value, to_local),
        "set-cookie" => for_local_port(value),
        _ => None,
    });
}

/// For a client that keeps the store's name. With `https`, its next request would not come to the local port.
fn hide_tls(head: &mut Head, names: &Names, host: &str) {
    head.change(|name, value| match name {
        "location" | "content-location" => names.without_tls(value, host),
        _ => None,
    });
}

/// A cookie without the attributes that would keep it from the local port.
fn for_local_port(cookie: &str) -> Option<String> {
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

/// Forwards an answer of WebDAV, and changes the URLs in its body. False if the body is not whole.
async fn pass_with_hrefs(
    answers: &mut OneWay,
    mut head: Head,
    framing: Framing,
    names: &Names,
) -> Result<bool, Broken> {
    if let Framing::Length(len @ ..=LISTING_BYTES_MAX) = framing
        && answers.fill(len as usize).await?
    {
        let body = with_local_hrefs(answers.received.drain(..len as usize).as_slice(), names);
        head.change(|name, _| (name == "content-length").then(|| body.len().to_string()));
        answers.send(&[head.written(), body].concat()).await?;
        return Ok(true);
    }
    answers.send(&head.written()).await?;
    match framing {
        Framing::Chunked | Framing::UntilClose => stream_with_hrefs(answers, framing, names).await,
        Framing::None | Framing::Length(_) => pass_body(answers, framing).await,
    }
}

async fn stream_with_hrefs(answers: &mut OneWay, framing: Framing, names: &Names) -> Result<bool, Broken> {
    let mut body = BodyReader::new(framing, HEAD_BYTES_MAX);
    let mut text = Vec::new();
    loop {
        let mut last = Vec::new();
        let mut is_cut = false;
        match body.next(&answers.received) {
            Ok(Piece::Data { skip, len }) => text.extend(answers.received.drain(..skip + len).skip(skip)),
            Ok(Piece::NeedMore { skip }) => {
                answers.received.drain(..skip);
                is_cut = !answers.receive().await?;
            }
            Ok(Piece::End { consumed, trailers }) => {
                write_last_chunk(&mut last, &answers.received[trailers]);
                answers.received.drain(..consumed);
            }
            Err(_) => is_cut = true,
        }
        // The last element may lack the end of its URL.
        let waits = !is_cut && !body.is_done() && text.len() < BUF_BYTES;
        let ready = if waits {
            memchr::memrchr(b'<', &text).unwrap_or(0)
        } else {
            text.len()
        };
        let piece = with_local_hrefs(text.drain(..ready).as_slice(), names);
        let mut out = Vec::new();
        match framing {
            Framing::Chunked if !piece.is_empty() => write_chunk(&mut out, &piece),
            _ => out = piece,
        }
        answers.send(&[out, last].concat()).await?;
        if is_cut || body.is_done() {
            return Ok(!is_cut);
        }
    }
}

/// Changes the text of each element `href`.
fn with_local_hrefs(xml: &[u8], names: &Names) -> Vec<u8> {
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

/// A body with a length has to come whole before its new length is known.
const LISTING_BYTES_MAX: u64 = 64 << 20;

//! Reports a client's messages as requests. A request is a query, or the messages up to a Sync.

use super::Own;
use crate::hold::verdict::{Effect, Event, Fingerprint, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::{self, Prepared, statement};
use crate::wire::postgres::HEADER;

#[derive(Default)]
pub(super) struct Batches {
    /// The last request has no Sync yet.
    is_open: bool,
    /// It is named after a `BEGIN`.
    is_begin: bool,
    prepared: Prepared,
}

impl Batches {
    /// Takes the start of a message.
    pub(super) fn report(&mut self, start: &[u8], session: &Session<'_, Own>) {
        let kind = start[0];
        let effect = match session.port.is_strict {
            true => effect_of(start, &mut self.prepared),
            false => Effect::None,
        };
        match statement_in(start) {
            Some(what) if !self.is_open => {
                self.is_begin = what == "BEGIN";
                session.expect(Request::new(what, true).with(effect, None), None);
            }
            // Drivers send the start of a transaction together with its first statement.
            Some(what) if self.is_begin && kind == b'P' => {
                self.is_begin = what == "BEGIN";
                session.report(Event::Extended {
                    what: Some(what),
                    effect,
                });
            }
            Some(_) => session.report(Event::Extended { what: None, effect }),
            None if kind == b'X' => session.report(Event::Goodbye),
            None => {}
        }
        self.is_open = matches!(kind, b'P' | b'B') || self.is_open && !b"SQF".contains(&kind);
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

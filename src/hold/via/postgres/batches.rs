//! Reports a client's messages as requests. A request is a query, or the messages up to a Sync.

use super::Own;
use crate::hold::verdict::{Effect, Event, Fingerprint, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::{Prepared, Statement, VALUES_BYTES_MAX};
use crate::wire::intent::Sql;
use crate::wire::postgres::Command;

#[derive(Default)]
pub(super) struct Batches {
    /// The last request has no Sync yet.
    is_open: bool,
    /// So far, that request only begins a transaction.
    is_begin: bool,
    prepared: Prepared,
}

impl Batches {
    /// Takes the start of a message.
    pub(super) fn report(&mut self, start: &[u8], session: &Session<'_, Own>) {
        let read = |text| Statement::read(Sql::of_postgres(text), session.port.is_strict);
        let (part, needs_sync) = match Command::read(start) {
            Command::Query(text) => (read(text).run(), false),
            Command::Parse { name, text } => {
                let statement = read(text);
                let request = statement.prepare();
                self.prepared.keep(name, statement);
                (request, true)
            }
            Command::Bind { name, values } => (self.prepared.run(name, &start_of(&values)), true),
            Command::FunctionCall => {
                let effect = Effect::Write(Fingerprint::of_start(start));
                (
                    Request::new("a function call".into(), true).with(effect, None),
                    false,
                )
            }
            Command::Sync => return self.is_open = false,
            Command::Terminate => return session.report(Event::Goodbye),
            Command::Other => return,
        };
        self.add(part, session);
        self.is_open = needs_sync;
    }

    /// Drivers send the start of a transaction together with its first statement, which is the better name.
    fn add(&mut self, part: Request, session: &Session<'_, Own>) {
        let names_it = !self.is_open || self.is_begin;
        self.is_begin = names_it && part.what == "BEGIN";
        if self.is_open {
            let what = names_it.then_some(part.what);
            session.report(Event::Extended {
                what,
                effect: part.effect,
            });
        } else {
            session.expect(part, None);
        }
    }
}

/// Only the values count, because a driver asks for other formats of the result on a new connection.
fn start_of(values: &[Option<&[u8]>]) -> Vec<u8> {
    let with_length = values.iter().flat_map(|value| {
        let len = value.map_or(u32::MAX, |value| value.len() as u32);
        len.to_be_bytes()
            .into_iter()
            .chain(value.unwrap_or_default().iter().copied())
    });
    with_length.take(VALUES_BYTES_MAX).collect()
}

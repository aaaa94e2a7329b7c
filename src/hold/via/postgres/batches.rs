//! Reports a client's messages as requests. A request is a query, or the messages up to a Sync.

use super::Own;
use crate::hold::verdict::{Effect, Event, Fingerprint, Request};
use crate::hold::via::session::Session;
use crate::hold::via::sql::{Prepared, SqlWrite, Statement, VALUES_BYTES_MAX, WriteParts};
use crate::wire::intent::Sql;
use crate::wire::postgres::{BoundValues, Command};

#[derive(Default)]
pub(super) struct Batches {
    /// The last request has no Sync yet.
    is_open: bool,
    /// So far, that request only begins a transaction.
    is_begin: bool,
    prepared: Prepared,
    parts: WriteParts,
    rest: Rest,
}

/// What the bytes behind the start of the present message are.
#[derive(Default)]
enum Rest {
    #[default]
    Ignored,
    Statement,
    /// The text of the prepared statement with this name.
    Text(Vec<u8>),
    Values(BoundValues),
    File,
}

impl Batches {
    /// Takes the start of a message. [`Batches::report_rest`] must follow, also if that start is all.
    pub(super) fn report(&mut self, start: &[u8], session: &Session<'_, Own>) {
        let is_strict = session.port.is_strict;
        match Command::read(start) {
            Command::Query(text) => {
                let statement = Statement::read(Sql::of_postgres(text), is_strict);
                self.run(statement.run(), statement.write(), session);
            }
            Command::Parse { name, text } => self.parse(name, Sql::of_postgres(text), session),
            Command::Bind {
                name,
                values,
                mut body,
            } => {
                self.add(self.prepared.run(name, &start_of(&values)), session);
                self.parts.begin(self.prepared.write(name, session), session);
                self.rest = BoundValues::begin(&mut body).map_or(Rest::Statement, Rest::Values);
                self.report_rest(body, false, session);
            }
            Command::FunctionCall => {
                let effect = Effect::Write(Fingerprint::of_start(start));
                let call = Request::new("a function call".into(), true).with(effect, None);
                self.run(call, Some(SqlWrite::of_call(Fingerprint::of(start))), session);
            }
            Command::CopyData(data) => {
                self.rest = Rest::File;
                self.parts.add(data, session);
            }
            Command::CopyDone => self.parts.end_file(session),
            Command::Sync => self.is_open = false,
            Command::Terminate => session.report(Event::Goodbye),
            Command::Other => {}
        }
    }

    /// Takes a further piece of the message.
    pub(super) fn report_rest(&mut self, piece: &[u8], is_last: bool, session: &Session<'_, Own>) {
        match &mut self.rest {
            _ if piece.is_empty() || !session.port.is_strict => {}
            Rest::Ignored => {}
            Rest::Statement | Rest::File => self.parts.add(piece, session),
            Rest::Values(values) => self.parts.add(values.within(piece), session),
            Rest::Text(name) => {
                if let Some(statement) = self.prepared.get_mut(name) {
                    statement.text.add(piece);
                }
            }
        }
        if is_last && matches!(std::mem::take(&mut self.rest), Rest::Statement | Rest::Values(_)) {
            self.parts.end_statement(session);
        }
    }

    /// For a message that needs no Sync.
    fn run(&mut self, request: Request, write: Option<SqlWrite>, session: &Session<'_, Own>) {
        self.add(request, session);
        self.is_open = false;
        self.parts.begin(write, session);
        self.rest = Rest::Statement;
    }

    fn parse(&mut self, name: &[u8], sql: Sql<'_>, session: &Session<'_, Own>) {
        let statement = Statement::read(sql, session.port.is_strict);
        self.add(statement.prepare(), session);
        if let Some(write) = statement.write() {
            write.report_prepared(session);
        }
        self.prepared.keep(name, statement);
        if !sql.is_whole {
            self.rest = Rest::Text(name.to_vec());
        }
    }

    /// Drivers send the start of a transaction together with its first statement, which is the better name.
    fn add(&mut self, part: Request, session: &Session<'_, Own>) {
        let names_it = !self.is_open || self.is_begin;
        self.is_begin = names_it && part.what == "BEGIN";
        if std::mem::replace(&mut self.is_open, true) {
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

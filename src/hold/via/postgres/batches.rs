//! Groups the PostgreSQL messages of the job (the user's command that `hold` runs) into requests. It reports them, so
//! that `hold` can tell in the end whether the job's writes have reached the store. A request is a simple query, or all
//! messages of the extended protocol up to a Sync.
//!
//! Under `--strict`, the text, values and COPY data of each write are reported too, so that the repetition of a failed
//! write can be recognised.

use super::OwnQueryResult;
use crate::hold::verdict::{ConnectionEvent, JobRequest, RequestEffect, WriteFingerprint};
use crate::hold::via::session::RelaySession;
use crate::hold::via::sql::{
    PreparedStatementMap, SqlWrite, SqlWriteReporter, StatementInfo, VALUES_BYTES_MAX,
};
use crate::wire::intent::SqlText;
use crate::wire::postgres::{BoundValues, FrontendMessage};

#[derive(Default)]
pub(super) struct PostgresRequestTracker {
    /// The last request has no Sync yet.
    is_open: bool,
    /// So far, the last request only begins a transaction.
    is_begin: bool,
    prepared: PreparedStatementMap,
    parts: SqlWriteReporter,
    rest: PostgresMessageRest,
}

/// A long message is reported as soon as its first bytes are there. This says what its remaining bytes contain.
#[derive(Default)]
enum PostgresMessageRest {
    #[default]
    Ignored,
    Statement,
    /// The text of the prepared statement with this name.
    Text(Vec<u8>),
    Values(BoundValues),
    File,
}

impl PostgresRequestTracker {
    /// Reports the start of a message. [`PostgresRequestTracker::report_rest`] must follow, even if the start is the whole message.
    pub(super) fn report(&mut self, start: &[u8], session: &RelaySession<'_, OwnQueryResult>) {
        let is_strict = session.port.is_strict;
        match FrontendMessage::read(start) {
            FrontendMessage::Query(text) => {
                let statement = StatementInfo::read(SqlText::of_postgres(text), is_strict);
                self.run(statement.run(), statement.write(), session);
            }
            FrontendMessage::Parse { name, text } => self.parse(name, SqlText::of_postgres(text), session),
            FrontendMessage::Bind {
                name,
                values,
                mut body,
            } => {
                self.add(self.prepared.run(name, &start_of(&values)), session);
                self.parts.begin(self.prepared.write(name, session), session);
                self.rest = BoundValues::begin(&mut body)
                    .map_or(PostgresMessageRest::Statement, PostgresMessageRest::Values);
                self.report_rest(body, false, session);
            }
            FrontendMessage::FunctionCall => {
                let effect = RequestEffect::Write(WriteFingerprint::of_start(start));
                let call = JobRequest::new("a function call".into(), true).with(effect, None);
                self.run(
                    call,
                    Some(SqlWrite::of_call(WriteFingerprint::of(start))),
                    session,
                );
            }
            FrontendMessage::CopyData(data) => {
                self.rest = PostgresMessageRest::File;
                self.parts.add(data, session);
            }
            FrontendMessage::CopyDone => self.parts.end_file(session),
            FrontendMessage::Sync => self.is_open = false,
            FrontendMessage::Terminate => session.report(ConnectionEvent::Goodbye),
            FrontendMessage::Other => {}
        }
    }

    /// Reports a further piece of the current message.
    pub(super) fn report_rest(
        &mut self,
        piece: &[u8],
        is_last: bool,
        session: &RelaySession<'_, OwnQueryResult>,
    ) {
        match &mut self.rest {
            _ if piece.is_empty() || !session.port.is_strict => {}
            PostgresMessageRest::Ignored => {}
            PostgresMessageRest::Statement | PostgresMessageRest::File => self.parts.add(piece, session),
            PostgresMessageRest::Values(values) => self.parts.add(values.take_values(piece), session),
            PostgresMessageRest::Text(name) => {
                if let Some(statement) = self.prepared.get_mut(name) {
                    statement.text.add(piece);
                }
            }
        }
        if is_last
            && matches!(
                std::mem::take(&mut self.rest),
                PostgresMessageRest::Statement | PostgresMessageRest::Values(_)
            )
        {
            self.parts.end_statement(session);
        }
    }

    /// Reports a message that is a whole request, and needs no Sync.
    fn run(
        &mut self,
        request: JobRequest,
        write: Option<SqlWrite>,
        session: &RelaySession<'_, OwnQueryResult>,
    ) {
        self.add(request, session);
        self.is_open = false;
        self.parts.begin(write, session);
        self.rest = PostgresMessageRest::Statement;
    }

    fn parse(&mut self, name: &[u8], sql: SqlText<'_>, session: &RelaySession<'_, OwnQueryResult>) {
        let statement = StatementInfo::read(sql, session.port.is_strict);
        self.add(statement.prepare(), session);
        if let Some(write) = statement.write() {
            write.report_prepared(session);
        }
        self.prepared.keep(name, statement);
        if !sql.is_whole {
            self.rest = PostgresMessageRest::Text(name.to_vec());
        }
    }

    /// Adds a message to the open request, or begins a new one. Drivers send `BEGIN` together with the first
    /// statement, and that statement then gives the request its description.
    fn add(&mut self, part: JobRequest, session: &RelaySession<'_, OwnQueryResult>) {
        let names_it = !self.is_open || self.is_begin;
        self.is_begin = names_it && part.what == "BEGIN";
        if std::mem::replace(&mut self.is_open, true) {
            let what = names_it.then_some(part.what);
            session.report(ConnectionEvent::Extended {
                what,
                effect: part.effect,
            });
        } else {
            session.begin_request(part, None);
        }
    }
}

/// The start of the bound values, for the fingerprint. The result formats are left out, because a new connection
/// changes them.
fn start_of(values: &[Option<&[u8]>]) -> Vec<u8> {
    let with_length = values.iter().flat_map(|value| {
        let len = value.map_or(u32::MAX, |value| value.len() as u32);
        len.to_be_bytes()
            .into_iter()
            .chain(value.unwrap_or_default().iter().copied())
    });
    with_length.take(VALUES_BYTES_MAX).collect()
}

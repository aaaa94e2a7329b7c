//! Describes the SQL statements of the job (the user's command that `hold` runs) as requests, so that `hold` can tell
//! in the end whether the job's writes have reached the store. PostgreSQL and MySQL share this code.
//!
//! Under `--strict`, each statement is classified. A write gets a fingerprint, by which its repetition after a failure
//! is recognised. Prepared statements are remembered, so that an execution can be described by the statement's text.

use std::collections::HashMap;

use super::direction::START_BYTES;
use super::session::RelaySession;
use crate::hold::verdict::{JobRequest, RequestEffect, StreamHasher, WriteFingerprint, WritePart};
use crate::wire::intent::{SqlIntent, SqlText};
use crate::wire::steps::BUFFERED_MESSAGE_MAX;

#[derive(Clone)]
pub(super) struct StatementInfo {
    verb: Option<String>,
    /// Always [`RequestEffect::None`] without `--strict`.
    effect: RequestEffect,
    /// The number of parameters, if this is a prepared statement of MySQL.
    pub(super) parameters: usize,
    /// The hash of a write's whole text. The caller adds the rest of a long one.
    pub(super) text: StreamHasher,
    /// The hash of the values that were sent to MySQL ahead of the next execution (`COM_STMT_SEND_LONG_DATA`).
    pub(super) long_data: StreamHasher,
}

/// The prepared statements of a session, by name or number.
#[derive(Default)]
pub(super) struct PreparedStatementMap(HashMap<Vec<u8>, StatementInfo>);

/// A statement that writes, without its values.
#[derive(Clone, Copy)]
pub(super) struct SqlWrite {
    head: WriteFingerprint,
    /// The server may ask the client for its data, so the statement alone is not the whole write.
    reads_file: bool,
}

/// Reports the parts of a session's writes for hashing: their statements, values and files.
#[derive(Default)]
pub(super) struct SqlWriteReporter {
    /// The latest statement, if it writes.
    latest: Option<SqlWrite>,
    /// The end of the latest write has not been reported yet.
    is_open: bool,
}

impl SqlWrite {
    /// A write whose SQL text `hold` doesn't have, such as a function call.
    pub(super) fn of_call(head: WriteFingerprint) -> SqlWrite {
        SqlWrite {
            head,
            reads_file: false,
        }
    }

    /// Reports that the newest request prepares this write.
    pub(super) fn report_prepared<N>(self, session: &RelaySession<'_, N>) {
        session.report_part(WritePart::Prepared(self.head));
    }
}

impl SqlWriteReporter {
    pub(super) fn begin<N>(&mut self, write: Option<SqlWrite>, session: &RelaySession<'_, N>) {
        self.latest = write;
        self.is_open = write.is_some();
        if let Some(write) = write {
            session.report_part(WritePart::Head(write.head));
        }
    }

    pub(super) fn add<N>(&mut self, data: &[u8], session: &RelaySession<'_, N>) {
        // Data after the end of a write means that a later statement in the same text has asked for a file.
        if !self.is_open {
            self.begin(self.latest, session);
        }
        if self.is_open {
            session.report_part(WritePart::Data(data));
        }
    }

    pub(super) fn end_statement<N>(&mut self, session: &RelaySession<'_, N>) {
        if self.latest.is_some_and(|write| !write.reads_file) {
            self.end_file(session);
        }
    }

    pub(super) fn end_file<N>(&mut self, session: &RelaySession<'_, N>) {
        if std::mem::take(&mut self.is_open) {
            session.report_part(WritePart::End);
        }
    }
}

impl StatementInfo {
    pub(super) fn read(sql: SqlText<'_>, is_strict: bool) -> StatementInfo {
        let fingerprint = || WriteFingerprint::of_start(sql.text);
        let effect = match is_strict.then(|| sql.intent()) {
            None | Some(SqlIntent::Nothing) => RequestEffect::None,
            Some(SqlIntent::Setup) => RequestEffect::SetupRequest,
            Some(SqlIntent::Read) => RequestEffect::Read,
            Some(SqlIntent::Unknown) => RequestEffect::Unknown(fingerprint()),
            Some(SqlIntent::Write) => RequestEffect::Write(fingerprint()),
        };
        StatementInfo {
            verb: sql.verb(),
            effect,
            parameters: 0,
            text: effect
                .fingerprint()
                .map(|_| StreamHasher::of(sql.text))
                .unwrap_or_default(),
            long_data: StreamHasher::default(),
        }
    }

    /// The statement as a write, or `None` if it is none. The result is the same whether it is prepared or run
    /// directly, because a driver may prepare a text only after some runs.
    pub(super) fn write(&self) -> Option<SqlWrite> {
        self.effect.fingerprint()?;
        Some(SqlWrite {
            head: WriteFingerprint::of((self.text.fingerprint(), self.long_data.fingerprint())),
            reads_file: self.begins_with("COPY") || self.begins_with("LOAD"),
        })
    }

    pub(super) fn begins_with(&self, verb: &str) -> bool {
        self.verb.as_deref() == Some(verb)
    }

    /// The request that runs the statement.
    pub(super) fn run(&self) -> JobRequest {
        self.request(self.effect)
    }

    /// The request that only prepares the statement. For a write, that is a setup request.
    pub(super) fn prepare(&self) -> JobRequest {
        self.request(
            self.effect
                .fingerprint()
                .map_or(self.effect, |_| RequestEffect::SetupRequest),
        )
    }

    fn request(&self, effect: RequestEffect) -> JobRequest {
        let what = self.verb.as_deref().unwrap_or("a statement");
        JobRequest::new(what.into(), true).with(effect, None)
    }
}

impl PreparedStatementMap {
    pub(super) fn keep(&mut self, name: &[u8], statement: StatementInfo) {
        if self.0.len() >= PREPARED_MAX {
            self.0.clear();
        }
        self.0.insert(name.to_vec(), statement);
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&StatementInfo> {
        self.0.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut StatementInfo> {
        self.0.get_mut(name)
    }

    /// The write that executes the statement `name`. If the name is unknown, the fingerprint matches only within this
    /// session, because the name may mean another statement elsewhere.
    pub(super) fn write<N>(&self, name: &[u8], session: &RelaySession<'_, N>) -> Option<SqlWrite> {
        match self.get(name) {
            Some(statement) => statement.write(),
            None => Some(SqlWrite::of_call(WriteFingerprint::of((
                name,
                session.fingerprint(),
            )))),
        }
    }

    /// The request that executes the statement `name`. `values` has at most [`VALUES_BYTES_MAX`] bytes.
    pub(super) fn run(&self, name: &[u8], values: &[u8]) -> JobRequest {
        let with_values = |statement: Option<WriteFingerprint>| WriteFingerprint::of((statement, values));
        let Some(statement) = self.get(name) else {
            return JobRequest::new("a prepared statement".into(), true)
                .with(RequestEffect::Write(with_values(None)), None);
        };
        statement.request(match statement.effect {
            RequestEffect::Write(own) => RequestEffect::Write(with_values(Some(own))),
            RequestEffect::Unknown(own) => RequestEffect::Unknown(with_values(Some(own))),
            harmless => harmless,
        })
    }
}

/// How much of a client's message is read before it is forwarded. Of a longer statement, only this start is parsed.
pub(super) fn parsed_bytes_max(is_strict: bool) -> usize {
    if is_strict {
        BUFFERED_MESSAGE_MAX
    } else {
        START_BYTES
    }
}

/// How many bytes of the bound values go into the fingerprint. A repetition must begin with the same ones.
pub(super) const VALUES_BYTES_MAX: usize = 512;
const PREPARED_MAX: usize = 10_000;

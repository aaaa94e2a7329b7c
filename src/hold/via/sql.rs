//! Describes statements of SQL as requests, also those that a session has prepared.

use std::collections::HashMap;

use super::one_way::START_BYTES;
use super::session::Session;
use crate::hold::verdict::{Digest, Effect, Fingerprint, Part, Request};
use crate::wire::intent::{Intent, Sql};
use crate::wire::steps::WHOLE_MAX;

#[derive(Clone)]
pub(super) struct Statement {
    verb: Option<String>,
    /// [`Effect::None`] without `--strict`.
    effect: Effect,
    /// How many it has, if it is a prepared statement of MySQL.
    pub(super) parameters: usize,
    /// Of the whole text of a write. The caller adds the rest of a long one.
    pub(super) text: Digest,
    /// Of the values that MySQL has got ahead of the next execution.
    pub(super) long_data: Digest,
}

/// The prepared statements of a session, by name or number.
#[derive(Default)]
pub(super) struct Prepared(HashMap<Vec<u8>, Statement>);

/// A statement that writes, without its values.
#[derive(Clone, Copy)]
pub(super) struct SqlWrite {
    head: Fingerprint,
    /// The server may ask the client for its data, so the statement alone is not the whole write.
    reads_file: bool,
}

/// Tells the judge the parts of a session's writes: their statements, values and files.
#[derive(Default)]
pub(super) struct WriteParts {
    /// The latest statement, if it writes.
    latest: Option<SqlWrite>,
    is_open: bool,
}

impl SqlWrite {
    /// For a write whose text `hold` doesn't have.
    pub(super) fn of_call(head: Fingerprint) -> SqlWrite {
        SqlWrite {
            head,
            reads_file: false,
        }
    }

    /// Tells the judge that the newest request prepares it.
    pub(super) fn report_prepared<N>(self, session: &Session<'_, N>) {
        session.report_part(Part::Prepared(self.head));
    }
}

impl WriteParts {
    pub(super) fn begin<N>(&mut self, write: Option<SqlWrite>, session: &Session<'_, N>) {
        self.latest = write;
        self.is_open = write.is_some();
        if let Some(write) = write {
            session.report_part(Part::Head(write.head));
        }
    }

    pub(super) fn add<N>(&mut self, data: &[u8], session: &Session<'_, N>) {
        // A later statement of the same text has asked for a file.
        if !self.is_open {
            self.begin(self.latest, session);
        }
        if self.is_open {
            session.report_part(Part::Data(data));
        }
    }

    pub(super) fn end_statement<N>(&mut self, session: &Session<'_, N>) {
        if self.latest.is_some_and(|write| !write.reads_file) {
            self.end_file(session);
        }
    }

    pub(super) fn end_file<N>(&mut self, session: &Session<'_, N>) {
        if std::mem::take(&mut self.is_open) {
            session.report_part(Part::End);
        }
    }
}

impl Statement {
    pub(super) fn read(sql: Sql<'_>, is_strict: bool) -> Statement {
        let fingerprint = || Fingerprint::of_start(sql.text);
        let effect = match is_strict.then(|| sql.intent()) {
            None | Some(Intent::Nothing) => Effect::None,
            Some(Intent::Setup) => Effect::Prelude,
            Some(Intent::Read) => Effect::Read,
            Some(Intent::Unknown) => Effect::Unknown(fingerprint()),
            Some(Intent::Write) => Effect::Write(fingerprint()),
        };
        Statement {
            verb: sql.verb(),
            effect,
            parameters: 0,
            text: effect
                .fingerprint()
                .map(|_| Digest::of(sql.text))
                .unwrap_or_default(),
            long_data: Digest::default(),
        }
    }

    /// `None` if it is no write. A driver may prepare a text only after some runs, so both ways give the same.
    pub(super) fn write(&self) -> Option<SqlWrite> {
        self.effect.fingerprint()?;
        Some(SqlWrite {
            head: Fingerprint::of((self.text.fingerprint(), self.long_data.fingerprint())),
            reads_file: self.begins_with("COPY") || self.begins_with("LOAD"),
        })
    }

    pub(super) fn begins_with(&self, verb: &str) -> bool {
        self.verb.as_deref() == Some(verb)
    }

    /// The request that runs it.
    pub(super) fn run(&self) -> Request {
        self.request(self.effect)
    }

    /// The request that only prepares it.
    pub(super) fn prepare(&self) -> Request {
        self.request(self.effect.fingerprint().map_or(self.effect, |_| Effect::Prelude))
    }

    fn request(&self, effect: Effect) -> Request {
        let what = self.verb.as_deref().unwrap_or("a statement");
        Request::new(what.into(), true).with(effect, None)
    }
}

impl Prepared {
    pub(super) fn keep(&mut self, name: &[u8], statement: Statement) {
        if self.0.len() >= PREPARED_MAX {
            self.0.clear();
        }
        self.0.insert(name.to_vec(), statement);
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Statement> {
        self.0.get(name)
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Statement> {
        self.0.get_mut(name)
    }

    /// An unknown name may mean another statement in each session.
    pub(super) fn write<N>(&self, name: &[u8], session: &Session<'_, N>) -> Option<SqlWrite> {
        match self.get(name) {
            Some(statement) => statement.write(),
            None => Some(SqlWrite::of_call(Fingerprint::of((name, session.fingerprint())))),
        }
    }

    /// `values` has at most [`VALUES_BYTES_MAX`].
    pub(super) fn run(&self, name: &[u8], values: &[u8]) -> Request {
        let with_values = |statement: Option<Fingerprint>| Fingerprint::of((statement, values));
        let Some(statement) = self.get(name) else {
            return Request::new("a prepared statement".into(), true)
                .with(Effect::Write(with_values(None)), None);
        };
        statement.request(match statement.effect {
            Effect::Write(own) => Effect::Write(with_values(Some(own))),
            Effect::Unknown(own) => Effect::Unknown(with_values(Some(own))),
            harmless => harmless,
        })
    }
}

/// How much of a client's message is read before it is forwarded. A longer statement can't be read to its end.
pub(super) fn start_max(is_strict: bool) -> usize {
    if is_strict { WHOLE_MAX } else { START_BYTES }
}

/// A second try must begin with the same values.
pub(super) const VALUES_BYTES_MAX: usize = 512;
const PREPARED_MAX: usize = 10_000;

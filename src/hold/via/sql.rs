//! Describes statements of SQL as requests, also those that a session has prepared.

use std::collections::HashMap;

use super::one_way::START_BYTES;
use crate::hold::verdict::{Effect, Fingerprint, Request};
use crate::wire::intent::{Intent, Sql};
use crate::wire::steps::WHOLE_MAX;

#[derive(Clone)]
pub(super) struct Statement {
    verb: Option<String>,
    /// [`Effect::None`] without `--strict`.
    effect: Effect,
    /// How many it has, if it is a prepared statement of MySQL.
    pub(super) parameters: usize,
}

/// The prepared statements of a session, by name or number.
#[derive(Default)]
pub(super) struct Prepared(HashMap<Vec<u8>, Statement>);

impl Statement {
    pub(super) fn read(sql: Sql<'_>, is_strict: bool) -> Statement {
        let fingerprint = || Fingerprint::of_start(sql.text);
        Statement {
            verb: sql.verb(),
            effect: match is_strict.then(|| sql.intent()) {
                None | Some(Intent::Nothing) => Effect::None,
                Some(Intent::Setup) => Effect::Prelude,
                Some(Intent::Read) => Effect::Read,
                Some(Intent::Unknown) => Effect::Unknown(fingerprint()),
                Some(Intent::Write) => Effect::Write(fingerprint()),
            },
            parameters: 0,
        }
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

//! Checks for `verify --guard` that a table in PostgreSQL has an intact guard: the triggers that refuse a change of a
//! row without its token. The triggers in the server's catalogue must be those that `create.sql` makes.

use serde::Deserialize;

use super::{TABLE_TREE_QUERY, body, table_literal};
use crate::setup::guard::{GuardError, GuardPolicy, PREFIX, TableName, TriggerVersion, is_same_code};

/// The guarded table, one of its partitions, or a table that inherits from it. The guarded table comes first.
#[derive(Deserialize)]
struct CatalogRelation {
    name: String,
    /// Whether rows can move between partitions, so that the trigger `moves` is needed.
    has_moves: bool,
    columns: Vec<String>,
    is_replica: bool,
    /// The name of a session setting that is set, and that turns the guard off.
    switch: Option<String>,
    triggers: Vec<PostgresTrigger>,
}

#[derive(Deserialize)]
struct PostgresTrigger {
    name: String,
    /// `pg_trigger.tgtype`.
    kind: u8,
    /// `pg_trigger.tgenabled`.
    firing: char,
    body: String,
    settings: Vec<String>,
    /// Whether the trigger has a condition or a list of columns, or can be deferred.
    is_limited: bool,
}

pub(in crate::setup::guard) fn catalog_query(table: &TableName) -> String {
    format!(
        include_str!("question.sql"),
        table = table_literal(table),
        tree = TABLE_TREE_QUERY,
        prefix = PREFIX
    )
}

pub(in crate::setup::guard) fn judge(rows: &[String]) -> Result<GuardPolicy, GuardError> {
    let relations: Vec<CatalogRelation> = rows
        .iter()
        .map(|row| serde_json::from_str(row))
        .collect::<Result<_, _>>()?;
    let table = relations.first().ok_or(GuardError::NoTable)?;
    let first = table.triggers.first().ok_or(GuardError::Missing)?;
    let policy = GuardPolicy::of_body(&first.body).ok_or_else(|| GuardError::Changed(first.name.clone()))?;
    let format = match is_same_code(&first.body, &body(&policy, TriggerVersion::First)) {
        true => TriggerVersion::First,
        false => TriggerVersion::Second,
    };
    let body = body(&policy, format);
    let inserts = if policy.covers_inserts { INSERT } else { 0 };
    for relation in &relations {
        relation.check("rows", ROW | UPDATE | DELETE | inserts, &body)?;
        relation.check("truncate", BEFORE | TRUNCATE, &body)?;
        if matches!(format, TriggerVersion::Second) && !policy.covers_inserts {
            relation.check("notes", ROW | INSERT, &body)?;
        }
        if relation.has_moves {
            relation.check("moves", ROW | BEFORE | UPDATE, &body)?;
        }
    }
    for (name, _) in policy.pattern.columns() {
        let stored = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        if !table.columns.iter().any(|column| column == stored) {
            return Err(GuardError::NoColumn(name.into()));
        }
    }
    table
        .switch
        .clone()
        .map_or(Ok(policy), |name| Err(GuardError::TurnedOff(name)))
}

impl CatalogRelation {
    fn check(&self, suffix: &str, kind: u8, body: &str) -> Result<(), GuardError> {
        let name = format!("{PREFIX}{suffix}");
        let shown = format!("{name} on {}", self.name);
        let Some(trigger) = self.triggers.iter().find(|trigger| trigger.name == name) else {
            return Err(GuardError::Incomplete(shown));
        };
        let has_function = trigger.settings == SETTINGS && is_same_code(&trigger.body, body);
        // The trigger `notes` only records the rows that a transaction has inserted itself. A condition on it is
        // harmless, because that can only make the guard refuse more.
        let has_gap = trigger.is_limited && suffix != "notes";
        if trigger.kind != kind || has_gap || !has_function {
            return Err(GuardError::Changed(shown));
        }
        match trigger.firing {
            ON_ORIGIN if self.is_replica => Err(GuardError::TurnedOff("session_replication_role".into())),
            ON_ORIGIN | ALWAYS => Ok(()),
            _ => Err(GuardError::Disabled(shown)),
        }
    }
}

const SETTINGS: [&str; 2] = ["search_path=pg_catalog, pg_temp", "DateStyle=iso"];
/// PostgreSQL truncates longer identifiers.
const NAME_BYTES_MAX: usize = 63;

// The bits of `pg_trigger.tgtype`.
const ROW: u8 = 1;
const BEFORE: u8 = 2;
const INSERT: u8 = 4;
const DELETE: u8 = 8;
const UPDATE: u8 = 16;
const TRUNCATE: u8 = 32;

// Values of `pg_trigger.tgenabled`.
const ON_ORIGIN: char = 'O';
const ALWAYS: char = 'A';

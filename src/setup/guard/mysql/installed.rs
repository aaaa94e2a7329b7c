//! Compares what the catalogue of MySQL or MariaDB has with the guard's triggers.

use serde::Deserialize;

use super::{HOOKS, Hook, literal, schema};
use crate::setup::guard::{Flaw, Format, PREFIX, Policy, TableName, is_same_code};

/// A row of the answer.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Entry {
    Table(Table),
    Column(String),
    Trigger(Trigger),
}

#[derive(Deserialize)]
struct Table {
    transactions: Option<String>,
    /// A variable of the session that lets changes pass.
    switch: Option<String>,
}

#[derive(Deserialize)]
struct Trigger {
    name: String,
    timing: String,
    event: String,
    body: String,
}

pub(in crate::setup::guard) fn question(table: &TableName) -> String {
    format!(
        include_str!("question.sql"),
        schema = schema(table),
        table = literal(&table.name),
        prefix = PREFIX
    )
}

pub(in crate::setup::guard) fn judge(rows: &[String]) -> Result<Policy, Flaw> {
    let mut table = None;
    let mut columns = Vec::new();
    let mut triggers = Vec::new();
    for row in rows {
        match serde_json::from_str(row)? {
            Entry::Table(found) => table = Some(found),
            Entry::Column(name) => columns.push(name.to_lowercase()),
            Entry::Trigger(trigger) => triggers.push(trigger),
        }
    }
    let table = table.ok_or(Flaw::NoTable)?;
    let first = triggers.first().ok_or(Flaw::MissingOrHidden)?;
    let policy = Policy::of_body(&first.body).ok_or_else(|| Flaw::Changed(first.name.clone()))?;
    let has_first_format = |hook: &Hook| is_same_code(&first.body, &hook.body(&policy, Format::First));
    let format = match HOOKS.iter().any(has_first_format) {
        true => Format::First,
        false => Format::Second,
    };
    for hook in HOOKS.iter().filter(|hook| hook.serves(&policy)) {
        check(hook, &policy, format, &triggers)?;
    }
    if let Some((name, _)) = policy
        .pattern
        .columns()
        .find(|(name, _)| !columns.contains(&name.to_lowercase()))
    {
        return Err(Flaw::NoColumn(name.into()));
    }
    if table.transactions.as_deref() != Some("YES") {
        return Err(Flaw::NoRollback);
    }
    table.switch.map_or(Ok(policy), |name| Err(Flaw::TurnedOff(name)))
}

fn check(hook: &Hook, policy: &Policy, format: Format, triggers: &[Trigger]) -> Result<(), Flaw> {
    let found = triggers
        .iter()
        .find(|one| one.timing == hook.timing && one.event == hook.event);
    let trigger = found.ok_or_else(|| Flaw::Incomplete(format!("{} {}", hook.timing, hook.event)))?;
    match is_same_code(&trigger.body, &hook.body(policy, format)) {
        true => Ok(()),
        false if policy.pattern.columns().any(|(name, _)| name.contains('`')) => Err(Flaw::Garbled),
        false => Err(Flaw::Changed(trigger.name.clone())),
    }
}

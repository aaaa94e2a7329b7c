//! Checks for `verify --guard` that a table in MySQL or MariaDB has an intact guard: the triggers that refuse a
//! change of a row without its token. The triggers in the server's catalogue must have the code that fencegate
//! generates.

use serde::Deserialize;

use super::{TRIGGERS, TriggerSpec, literal, schema};
use crate::setup::guard::{GuardError, GuardPolicy, PREFIX, TableName, TriggerVersion, is_same_code};

/// One row of the result of the catalogue query.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum CatalogRow {
    Table(CatalogTable),
    Column(String),
    Trigger(MysqlTrigger),
}

#[derive(Deserialize)]
struct CatalogTable {
    /// `YES` if the table's engine has transactions.
    transactions: Option<String>,
    /// The name of a session variable that is set, and that turns the guard off.
    switch: Option<String>,
}

#[derive(Deserialize)]
struct MysqlTrigger {
    name: String,
    timing: String,
    event: String,
    body: String,
}

pub(in crate::setup::guard) fn catalog_query(table: &TableName) -> String {
    format!(
        include_str!("question.sql"),
        schema = schema(table),
        table = literal(&table.name),
        prefix = PREFIX
    )
}

pub(in crate::setup::guard) fn judge(rows: &[String]) -> Result<GuardPolicy, GuardError> {
    let mut table = None;
    let mut columns = Vec::new();
    let mut triggers = Vec::new();
    for row in rows {
        match serde_json::from_str(row)? {
            CatalogRow::Table(found) => table = Some(found),
            CatalogRow::Column(name) => columns.push(name.to_lowercase()),
            CatalogRow::Trigger(trigger) => triggers.push(trigger),
        }
    }
    let table = table.ok_or(GuardError::NoTable)?;
    let first = triggers.first().ok_or(GuardError::MissingOrHidden)?;
    let policy = GuardPolicy::of_body(&first.body).ok_or_else(|| GuardError::Changed(first.name.clone()))?;
    let has_first_format =
        |hook: &TriggerSpec| is_same_code(&first.body, &hook.body(&policy, TriggerVersion::First));
    let format = match TRIGGERS.iter().any(has_first_format) {
        true => TriggerVersion::First,
        false => TriggerVersion::Second,
    };
    for hook in TRIGGERS.iter().filter(|hook| hook.is_needed_for(&policy)) {
        check(hook, &policy, format, &triggers)?;
    }
    if let Some((name, _)) = policy
        .pattern
        .columns()
        .find(|(name, _)| !columns.contains(&name.to_lowercase()))
    {
        return Err(GuardError::NoColumn(name.into()));
    }
    if table.transactions.as_deref() != Some("YES") {
        return Err(GuardError::NoRollback);
    }
    table
        .switch
        .map_or(Ok(policy), |name| Err(GuardError::TurnedOff(name)))
}

fn check(
    hook: &TriggerSpec,
    policy: &GuardPolicy,
    format: TriggerVersion,
    triggers: &[MysqlTrigger],
) -> Result<(), GuardError> {
    let found = triggers
        .iter()
        .find(|one| one.timing == hook.timing && one.event == hook.event);
    let trigger = found.ok_or_else(|| GuardError::Incomplete(format!("{} {}", hook.timing, hook.event)))?;
    match is_same_code(&trigger.body, &hook.body(policy, format)) {
        true => Ok(()),
        false if policy.pattern.columns().any(|(name, _)| name.contains('`')) => Err(GuardError::Garbled),
        false => Err(GuardError::Changed(trigger.name.clone())),
    }
}

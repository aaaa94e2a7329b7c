//! The SQL of a table's guard in MySQL and MariaDB: triggers that refuse a change of a row without that row's token.
//! These servers can't roll DDL back, so the installation makes all its checks before its first change.
//!
//! A row's *key* is the name of its resource, built from its columns. The old row is checked before the change. The new
//! row is checked after the change, when no other trigger can alter the key and `AUTO_INCREMENT` has its value.
//!
//! A trigger can't tell which transaction has written a row, so a new row needs its lock like any other row. There
//! is one exception, because Hibernate sets a child's key to NULL before it deletes the row. The session records
//! which tokens have set a key to NULL, and these tokens may delete rows without a key. Their holder gains nothing by
//! that: it could also give such a row its own key first, and then delete it.

mod installed;

pub(super) use self::installed::{catalog_query, judge};
use super::names::{ColumnEncoding, RowPatternPart};
use super::{
    GuardPolicy, PREFIX, RowPattern, SqlProduct, TableGuard, TableName, TriggerVersion, is_safe_in_literal,
    object_name,
};
use crate::base::hex;

/// One of the guard's triggers.
struct TriggerSpec {
    suffix: &'static str,
    timing: &'static str,
    event: &'static str,
}

pub(super) fn install(TableGuard { table, policy }: &TableGuard, product: SqlProduct) -> Vec<String> {
    let target = table.qualify(&table.name, identifier);
    let can_replace = product == SqlProduct::Mariadb;
    let mut statements = vec![check_table(table), check_not_renamed(table)];
    statements.extend(policy.pattern.columns().map(|column| check_column(table, column)));
    // A trigger keeps the `sql_mode` under which it was created.
    statements.push("SET @mode_before_guard = @@sql_mode, sql_mode = 'NO_ENGINE_SUBSTITUTION'".into());
    // No write may come between a DROP and its CREATE.
    statements.extend((!can_replace).then(|| format!("LOCK TABLES {target} WRITE")));
    for trigger @ TriggerSpec { timing, event, .. } in &TRIGGERS {
        if !(can_replace && trigger.is_needed_for(policy)) {
            statements.push(trigger.drop_statement(table));
        }
        if trigger.is_needed_for(policy) {
            statements.push(format!(
                "{} TRIGGER {} {timing} {event} ON {target} FOR EACH ROW\n{}",
                if can_replace {
                    "CREATE OR REPLACE"
                } else {
                    "CREATE"
                },
                trigger.name(table),
                trigger.body(policy, TriggerVersion::Second).trim_end()
            ));
        }
    }
    statements.extend((!can_replace).then(|| "UNLOCK TABLES".into()));
    statements.push("SET sql_mode = @mode_before_guard".into());
    statements
}

pub(super) fn remove(table: &TableName) -> Vec<String> {
    let mut statements: Vec<_> = TRIGGERS
        .iter()
        .map(|trigger| trigger.drop_statement(table))
        .collect();
    statements.push(check_not_renamed(table));
    statements
}

impl TriggerSpec {
    const fn new(suffix: &'static str, timing: &'static str, event: &'static str) -> TriggerSpec {
        TriggerSpec {
            suffix,
            timing,
            event,
        }
    }

    fn is_needed_for(&self, policy: &GuardPolicy) -> bool {
        policy.covers_inserts || self.event != "INSERT"
    }

    fn name(&self, table: &TableName) -> String {
        table.qualify(
            &format!("{}_{}", object_name(table, &table.name), self.suffix),
            identifier,
        )
    }

    fn drop_statement(&self, table: &TableName) -> String {
        format!("DROP TRIGGER IF EXISTS {}", self.name(table))
    }

    /// The trigger's code. It has no comment, no escape and no `_utf8mb4`, because the catalogue would not show them.
    fn body(&self, policy: &GuardPolicy, format: TriggerVersion) -> String {
        let old = resource(&policy.pattern, "OLD");
        let new = resource(&policy.pattern, "NEW");
        if let TriggerVersion::First = format {
            return format!(
                include_str!("body_1.sql"),
                resource = if self.timing == "BEFORE" { old } else { new },
                label = policy.label(),
                event = self.event,
            );
        }
        let (resource, passes_without_key, note) = match (self.timing, self.event) {
            (_, "INSERT") => (new, HAS_TOKEN.into(), None),
            (_, "DELETE") => (
                old,
                format!("CAST(@fencegate_guard_cleared_by AS BINARY) = {TOKENS}"),
                None,
            ),
            // The trigger after the update decides, because only that trigger knows the new key.
            ("BEFORE", _) => (old, "TRUE".into(), None),
            _ => (
                format!("COALESCE({new}, {old})"),
                "FALSE".into(),
                Some(record_cleared_key(&new)),
            ),
        };
        format!(
            include_str!("body.sql"),
            resource = resource,
            passes_without_key = passes_without_key,
            note = note.unwrap_or_default(),
            label = policy.label(),
            event = self.event,
        )
    }
}

fn record_cleared_key(new: &str) -> String {
    format!(
        include_str!("note.sql"),
        new = new,
        has_token = HAS_TOKEN,
        tokens = TOKENS
    )
}

/// The SQL expression for the resource name of `row`, which is `OLD` or `NEW`.
fn resource(pattern: &RowPattern, row: &str) -> String {
    let parts = pattern.parts.iter().map(|part| match part {
        RowPatternPart::Text(text) => bytes(text),
        RowPatternPart::Column(name, encoding) => spelled(&format!("{row}.{}", identifier(name)), *encoding),
    });
    format!("CONCAT({})", parts.collect::<Vec<_>>().join(", "))
}

/// The SQL expression for a column's value as it appears in a resource name.
fn spelled(value: &str, encoding: ColumnEncoding) -> String {
    let text = format!("CONVERT({value} USING utf8mb4)");
    let spelled = match encoding {
        ColumnEncoding::Plain => text,
        ColumnEncoding::Hex => format!("LOWER(HEX({value}))"),
        ColumnEncoding::Uuid => {
            let digits = format!("LOWER(IF(LENGTH({value}) = 16, HEX({value}), REPLACE({text}, '-', '')))");
            [9, 14, 19, 24]
                .iter()
                .fold(digits, |text, at| format!("INSERT({text}, {at}, 0, '-')"))
        }
    };
    format!("CAST({spelled} AS BINARY)")
}

fn check_table(table: &TableName) -> String {
    let condition = format!(
        "EXISTS (SELECT 1 FROM information_schema.TABLES JOIN information_schema.ENGINES USING (ENGINE)\n    \
         WHERE {} AND TRANSACTIONS = 'YES')",
        table_condition(table)
    );
    assertion(
        &condition,
        &format!(
            "there is no table {} with transactions (InnoDB)",
            shown(&table.name)
        ),
    )
}

/// A statement that fails if a guarded table was renamed. Its triggers keep their names in a rename. So installing a
/// guard on a new table with the old name would remove the triggers of the renamed table.
fn check_not_renamed(table: &TableName) -> String {
    let triggers = format!(
        "FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {}",
        schema(table)
    );
    let has_name = format!("LOCATE('{}', TRIGGER_NAME) = 1", object_name(table, &table.name));
    let condition = format!(
        "(SELECT COUNT(*), COUNT(*) {triggers}\n    AND {has_name})\n  \
         = (SELECT COUNT(*), COUNT(IF({has_name}, 1, NULL))\n    {triggers}\n    \
         AND EVENT_OBJECT_TABLE = {} AND LOCATE('{PREFIX}', TRIGGER_NAME) = 1)",
        literal(&table.name)
    );
    assertion(
        &condition,
        "a guarded table was renamed. First remove its guard under the old name",
    )
}

/// A statement that fails unless the column exists, and its type gives the same text under all session settings.
fn check_column(table: &TableName, (name, encoding): (&str, ColumnEncoding)) -> String {
    let (fits, types) = match encoding {
        ColumnEncoding::Plain => (
            "CHARACTER_SET_NAME <> 'binary' OR DATA_TYPE IN ('tinyint', 'smallint', 'mediumint', 'int', 'bigint', 'decimal', 'uuid', 'date')",
            "an exact number or text or date. For bytes write {COLUMN:hex} or {COLUMN:uuid}",
        ),
        ColumnEncoding::Hex => (
            "DATA_TYPE IN ('binary', 'varbinary', 'tinyblob', 'blob', 'mediumblob', 'longblob')",
            "bytes",
        ),
        ColumnEncoding::Uuid => (
            "COLUMN_TYPE IN ('uuid', 'binary(16)', 'varbinary(16)') OR DATA_TYPE IN ('char', 'varchar')",
            "a UUID",
        ),
    };
    let condition = format!(
        "EXISTS (SELECT 1 FROM information_schema.COLUMNS\n    WHERE {} AND {}\n    AND ({fits}))",
        table_condition(table),
        // The catalogue's own comparison may ignore accents and spaces at the end.
        format_args!("HEX(LOWER(COLUMN_NAME)) = HEX(LOWER({}))", literal(name))
    );
    assertion(
        &condition,
        &format!("the table has no column {} with {types}", shown(name)),
    )
}

/// A statement that fails with `message` unless the condition is true. Outside a routine, MySQL has no `IF` around a
/// `SIGNAL`. So this sets `sql_mode` to the message: the server's error repeats a wrong value, up to the first comma.
fn assertion(condition: &str, message: &str) -> String {
    format!("SET sql_mode = IF({condition},\n  @@sql_mode, 'fencegate guard: {message}')")
}

/// The SQL condition that selects this table's rows in `information_schema`.
fn table_condition(table: &TableName) -> String {
    format!(
        "TABLE_SCHEMA = {} AND TABLE_NAME = {}",
        schema(table),
        literal(&table.name)
    )
}

fn schema(table: &TableName) -> String {
    table.schema.as_deref().map_or("DATABASE()".into(), literal)
}

/// A name for use in an error message, with `_` in place of each special character.
fn shown(name: &str) -> String {
    name.replace(|character| !is_safe_in_literal(character), "_")
}

fn literal(text: &str) -> String {
    match text.chars().all(is_safe_in_literal) {
        true => bytes(text),
        false => format!("_utf8mb4 {}", bytes(text)),
    }
}

/// A literal that gives the same bytes under every `sql_mode` and character set.
fn bytes(text: &str) -> String {
    match text.chars().all(is_safe_in_literal) {
        true => format!("'{text}'"),
        false => format!("0x{}", hex(text.as_bytes())),
    }
}

fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

const HAS_TOKEN: &str = "(LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0)";
const TOKENS: &str = "CONCAT_WS(',', CAST(@fencing_fences AS BINARY), CAST(@fencing_resource AS BINARY), CAST(@fencing_token AS BINARY))";
const TRIGGERS: [TriggerSpec; 4] = [
    TriggerSpec::new("old", "BEFORE", "UPDATE"),
    TriggerSpec::new("new", "AFTER", "UPDATE"),
    TriggerSpec::new("delete", "BEFORE", "DELETE"),
    TriggerSpec::new("insert", "AFTER", "INSERT"),
];

//! The SQL of a table's guard in PostgreSQL 13 and later: triggers that refuse a change of a row without that row's
//! token. One `DO` block replaces the old guard with the new one, so the table is never unguarded.
//!
//! A row's *key* is the name of its resource, built from its columns. Rows are checked after their change, because then
//! no other trigger can alter the key. Only the trigger `moves`, for partitioned tables, runs before the change. A
//! generated column is still NULL at that time, so `moves` leaves NULL keys to the later trigger.
//!
//! A row is the transaction's *own* if the transaction has inserted it, or has set its key to NULL. A change of an
//! own row needs no lock for the old key. `xmin` can't prove that a row is own: an updated row has the same
//! `xmin`, and so can a frozen row after a wraparound. So the trigger records the `ctid` of each own row in a
//! *note*. The notes are kept in local settings, as `;TABLE/FILE/PAGE:,ITEM,ITEM,`. The server drops them with
//! their savepoint or transaction, and gives that `ctid` to no other row until then. A full setting takes no more
//! notes, and a row without a note needs its lock.
//!
//! A move to another partition fires `DELETE` and then `INSERT`. `moved_at` (in `body.sql`) keeps that `INSERT` from
//! turning an existing row into an own row. If a row without a key gets one and moves, `moves` records it, because the
//! `DELETE` sees only the NULL.

mod installed;

pub(super) use self::installed::{catalog_query, judge};
use super::names::{ColumnEncoding, RowPatternPart};
use super::{
    GuardPolicy, PREFIX, RowPattern, TableGuard, TableName, TriggerVersion, is_safe_in_literal, object_name,
};

pub(super) fn install(TableGuard { table, policy }: &TableGuard) -> String {
    let body = body(policy, TriggerVersion::Second);
    let (events, notes) = match policy.covers_inserts {
        // The transaction holds the lock of each key that it inserts, so inserted rows need no notes.
        true => ("INSERT OR UPDATE OR DELETE", String::new()),
        false => (
            "UPDATE OR DELETE",
            format!(include_str!("notes.sql"), prefix = PREFIX),
        ),
    };
    let creation = format!(
        include_str!("create.sql"),
        // The name includes a hash of the body. A renamed table keeps its function, and the guard of a new table
        // with the old name must not overwrite that function with other code.
        function = object_name(table, &format!("{}\n{body}", table.name)),
        body = body,
        events = events,
        notes = notes,
        prefix = PREFIX,
    );
    let checks: String = policy.pattern.columns().map(check_column).collect();
    block(table, &checks, &creation)
}

pub(super) fn remove(table: &TableName) -> String {
    block(table, "", "")
}

/// The `DO` block that runs `checks`, removes the table's present guard, and then runs `creation`.
fn block(table: &TableName, checks: &str, creation: &str) -> String {
    let block = format!(
        include_str!("block.sql"),
        target = table_literal(table),
        tree = TABLE_TREE_QUERY,
        prefix = PREFIX,
        checks = checks,
        creation = creation,
    );
    block.trim_end().to_owned()
}

/// SQL that fails unless the column exists, and its type gives the same text under all session settings. Domains work
/// too, because a domain has the output function of its base type.
fn check_column((name, encoding): (&str, ColumnEncoding)) -> String {
    let (condition, types) = match encoding {
        ColumnEncoding::Plain => (
            "typcategory IN ('S', 'E') OR typoutput::text IN ('int2out', 'int4out', 'int8out', 'numeric_out', 'uuid_out', 'date_out')",
            "with an exact number, a text, a uuid or a date. For bytes, write {COLUMN:hex}",
        ),
        ColumnEncoding::Hex => ("typoutput::text = 'byteaout'", "of the type bytea"),
        ColumnEncoding::Uuid => ("typoutput::text = 'uuid_out'", "of the type uuid"),
    };
    format!(
        include_str!("column.sql"),
        column = literal(name),
        condition = condition,
        types = types
    )
}

/// The body of the trigger function. `OLD` is NULL for `TRUNCATE`, so a `TRUNCATE` passes only under a pattern
/// without columns.
fn body(policy: &GuardPolicy, format: TriggerVersion) -> String {
    let label = policy.label();
    let old = resource(&policy.pattern, "OLD");
    let new = resource(&policy.pattern, "NEW");
    match format {
        TriggerVersion::First => format!(include_str!("body_1.sql"), label = label, old = old, new = new),
        TriggerVersion::Second => format!(
            include_str!("body.sql"),
            label = label,
            old = old,
            new = new,
            prefix = PREFIX,
            page = PAGE,
            setting = SETTING,
        ),
    }
}

/// The SQL expression for the resource name of `row`, which is `OLD` or `NEW`.
fn resource(pattern: &RowPattern, row: &str) -> String {
    let parts = pattern.parts.iter().map(|part| match part {
        RowPatternPart::Text(text) => literal(text),
        RowPatternPart::Column(name, ColumnEncoding::Hex) => format!("encode({}, 'hex')", field(row, name)),
        RowPatternPart::Column(name, ColumnEncoding::Plain | ColumnEncoding::Uuid) => {
            format!("{}::text", field(row, name))
        }
    });
    parts.collect::<Vec<_>>().join(" || ")
}

fn table_literal(table: &TableName) -> String {
    literal(&table.qualify(&table.name, |name| format!("\"{}\"", name.replace('"', "\"\""))))
}

/// A string literal in ASCII. It has no `$`, which could end the `DO` block or begin a placeholder of Flyway.
fn literal(text: &str) -> String {
    let escaped: String = text
        .chars()
        .map(
            |character| match is_safe_in_literal(character) || character == '"' {
                true => character.to_string(),
                false => format!("\\U{:08X}", u32::from(character)),
            },
        )
        .collect();
    format!("{}'{escaped}'", if escaped == text { "" } else { "E" })
}

/// The expression for a column of `row`. Like [`literal`], it is in ASCII and has no `$`.
fn field(row: &str, name: &str) -> String {
    let escaped: String = name
        .chars()
        .map(|character| match is_safe_in_literal(character) {
            true => character.to_string(),
            false => format!("\\+{:06X}", u32::from(character)),
        })
        .collect();
    match escaped == name {
        true => format!("{row}.\"{name}\""),
        // PL/pgSQL doesn't know `U&` identifiers. With the parentheses, it leaves them to the main parser.
        false => format!("({row}).U&\"{escaped}\""),
    }
}

/// The SQL for the prefix of a page's notes. It includes the table's file, because a rewrite such as `CLUSTER`
/// moves the rows and changes that file.
const PAGE: &str =
    "';' || TG_RELID || '/' || pg_relation_filenode(TG_RELID) || '/' || place[0]::bigint || ':'";
/// The SQL for the name of the setting with a page's notes. Each new note copies its whole setting, so the pages are
/// spread over several settings.
const SETTING: &str = "'fencegate_guard.own_' || place[0]::bigint % 64";
/// A query for `target`, its partitions, and the tables that inherit from it.
const TABLE_TREE_QUERY: &str = include_str!("tree.sql").trim_ascii_end();

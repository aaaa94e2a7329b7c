//! The *guard* of a table: triggers that refuse a change of a row unless the transaction has presented a token for
//! that row's resource. This module writes their SQL for `fencegate guard`. For `verify`, it judges what a
//! server's catalogue says about them. It sends nothing itself.
//!
//! The code of each trigger contains a label with its [`GuardPolicy`]. `verify` generates the code again from that label,
//! and compares the two. So any change of released trigger code needs a new [`TriggerVersion`].

mod migration;
mod mysql;
mod names;
mod postgres;

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use percent_encoding::{AsciiSet, utf8_percent_encode};

pub(crate) use self::migration::GuardMigration;
pub(crate) use self::names::{GuardNameError, RowPattern, TableName};
use crate::base::{hex, percent};

/// The guard of one table.
pub(crate) struct TableGuard {
    pub(crate) table: TableName,
    pub(crate) policy: GuardPolicy,
}

/// The rule that a guard enforces: which lock a change of a row needs.
pub(crate) struct GuardPolicy {
    pub(crate) pattern: RowPattern,
    pub(crate) covers_inserts: bool,
}

/// A version of the triggers' code. Only the newest is installed, but `verify` accepts all of them.
#[derive(Clone, Copy)]
enum TriggerVersion {
    /// The code of fencegate 0.8.0. It refuses each change of a row whose key is NULL, and doesn't know which rows the
    /// transaction has inserted itself.
    First,
    Second,
}

/// The argument of `--guard`: `TABLE` or `TABLE=PATTERN`.
#[derive(Clone)]
pub(crate) struct NamedGuard {
    pub(crate) table: TableName,
    pub(crate) pattern: Option<RowPattern>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SqlProduct {
    Postgres,
    Mysql,
    Mariadb,
}

/// The reason why `verify` can't confirm that a table is guarded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GuardError {
    #[error("this login finds no such table; write its name as the catalogue has it")]
    NoTable,
    #[error("it has no guard; {INSTALL_HINT}")]
    Missing,
    #[error("it has no guard, or this login lacks the right TRIGGER to see it; {INSTALL_HINT}")]
    MissingOrHidden,
    #[error("its guard lacks the trigger {0}; {INSTALL_HINT}")]
    Incomplete(String),
    #[error("the trigger {0} is disabled; {INSTALL_HINT}")]
    Disabled(String),
    #[error("the trigger {0} has been changed; {INSTALL_HINT}")]
    Changed(String),
    #[error("its guard is for another pattern, {0}; {INSTALL_HINT}")]
    OtherPattern(String),
    #[error("its guard reads the column {0}, which is gone; {INSTALL_HINT}")]
    NoColumn(String),
    #[error(
        "the catalogue garbles the code of a trigger that reads a column with ` in its name; rename that column"
    )]
    Garbled,
    #[error("its engine can't roll back a refused change; use InnoDB")]
    NoRollback,
    #[error(
        "{0} is set for this login's sessions, so the guard lets changes pass; remove that from the settings of the \
         role, the database and the server"
    )]
    TurnedOff(String),
    #[error("the server's catalogue can't be read: {0}")]
    Unreadable(#[from] serde_json::Error),
}

impl SqlProduct {
    /// The statements that install the guard, or replace the table's present one.
    fn install(self, guard: &TableGuard) -> Vec<String> {
        match self {
            SqlProduct::Postgres => vec![postgres::install(guard)],
            SqlProduct::Mysql | SqlProduct::Mariadb => mysql::install(guard, self),
        }
    }

    fn remove(self, table: &TableName) -> Vec<String> {
        match self {
            SqlProduct::Postgres => vec![postgres::remove(table)],
            SqlProduct::Mysql | SqlProduct::Mariadb => mysql::remove(table),
        }
    }

    /// The query about the table's guard. It reads only the catalogue and the session's settings. Each row is one
    /// JSON text.
    pub(super) fn catalog_query(self, table: &TableName) -> String {
        match self {
            SqlProduct::Postgres => postgres::catalog_query(table),
            SqlProduct::Mysql | SqlProduct::Mariadb => mysql::catalog_query(table),
        }
    }

    /// Returns the policy that the table's guard enforces. `rows` is the result of [`SqlProduct::catalog_query`].
    pub(super) fn judge(self, named: &NamedGuard, rows: &[String]) -> Result<GuardPolicy, GuardError> {
        let policy = match self {
            SqlProduct::Postgres => postgres::judge(rows)?,
            SqlProduct::Mysql | SqlProduct::Mariadb => mysql::judge(rows)?,
        };
        match &named.pattern {
            Some(wanted) if wanted.parts != policy.pattern.parts => {
                Err(GuardError::OtherPattern(policy.pattern.to_string()))
            }
            _ => Ok(policy),
        }
    }
}

impl GuardPolicy {
    /// The policy as a text for a trigger's code. It has no character that needs an escape in an SQL string.
    fn label(&self) -> String {
        const ENCODED: &AsciiSet = &percent::ENCODED
            .remove(b'/')
            .remove(b':')
            .remove(b'{')
            .remove(b'}');
        let pattern = self.pattern.to_string();
        let option = if self.covers_inserts { INSERTS_SUFFIX } else { "" };
        format!("{}{option}", utf8_percent_encode(&pattern, ENCODED))
    }

    /// Reads the label in a trigger's code.
    fn of_body(body: &str) -> Option<GuardPolicy> {
        let (label, _) = body.rsplit_once("policy TEXT DEFAULT '")?.1.split_once('\'')?;
        let pattern = percent::decoded(label.trim_end_matches(INSERTS_SUFFIX))?;
        Some(GuardPolicy {
            pattern: str::from_utf8(&pattern).ok()?.parse().ok()?,
            covers_inserts: label.ends_with(INSERTS_SUFFIX),
        })
    }
}

impl fmt::Display for GuardPolicy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inserts = if self.covers_inserts { "also" } else { "not" };
        write!(out, "{} ({inserts} for INSERT)", self.pattern)
    }
}

impl FromStr for NamedGuard {
    type Err = GuardNameError;

    fn from_str(mut text: &str) -> Result<NamedGuard, GuardNameError> {
        let table = TableName::take(&mut text, &['.', '='])?;
        let pattern = match text {
            "" => None,
            _ => Some(text.strip_prefix('=').ok_or(GuardNameError::Table)?.parse()?),
        };
        Ok(NamedGuard { table, pattern })
    }
}

/// A name for a trigger or a function of this table. It has at most 54 bytes, and needs no quotes. A hash of
/// `identity` tells apart two tables whose shortened names are the same.
fn object_name(table: &TableName, identity: &str) -> String {
    let letters = table
        .name
        .chars()
        .filter(|character| character.is_ascii_alphanumeric() || *character == '_');
    let start = letters.take(25).collect::<String>().to_ascii_lowercase();
    format!("{PREFIX}{start}_{}", fingerprint(identity))
}

pub(super) fn fingerprint(text: &str) -> String {
    hex(&digest(&SHA256, text.as_bytes()).as_ref()[..6])
}

/// Compares trigger code without regard to white space, because editors change indentation and line ends. That hides
/// no change of a pattern's text: white space in that text is always escaped, because [`is_safe_in_literal`] rejects it.
fn is_same_code(one: &str, other: &str) -> bool {
    one.split_ascii_whitespace().eq(other.split_ascii_whitespace())
}

/// Whether every server, driver and migration tool leaves this character unchanged between quotes.
fn is_safe_in_literal(character: char) -> bool {
    character.is_ascii_alphanumeric() || "_-./:".contains(character)
}

/// The beginning of the name of each trigger and function.
const PREFIX: &str = "fencegate_guard_";
/// The end of a label whose policy covers `INSERT` too.
const INSERTS_SUFFIX: &str = " --inserts";
const INSTALL_HINT: &str = "run the SQL of `fencegate guard`";

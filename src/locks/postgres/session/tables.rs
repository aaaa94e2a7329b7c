//! Finds or creates the table `fencegate_locks` in PostgreSQL, which has the last token of each lock. Also runs the
//! statements that PostgreSQL and MySQL share (`src/locks/sql/statements.rs`) in that table's schema.
//!
//! No setting of the session is changed here, because a pooler would pass it on to other clients.

use std::time::Duration;

use tokio::time::sleep;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Error, SimpleQueryMessage};

use super::PostgresLockSession;
use crate::base::hex;
use crate::clients::postgres::text_of;
use crate::locks::LockError;
use crate::locks::sql::statements::{StatementAccess, StatementError, StatementOutput};
use crate::locks::sql::{SqlLockSession as _, grant_hint};

impl PostgresLockSession {
    /// Fills in the placeholders of a statement. The schema comes last, because its name could look like a placeholder.
    pub(super) fn fill_placeholders(&self, statement: &str, lock: &str) -> String {
        let key = match lock.parse::<i64>() {
            Ok(key) => format!("'{key}'::bigint"),
            Err(_) => format!("hashtextextended({}, 0)", literal(lock)),
        };
        let usage = match self.schema {
            Some(_) => "GRANT USAGE ON SCHEMA {schema_name} TO {user}; ",
            None => "",
        };
        let statement = statement
            .replace("{create_locks}", CREATE_LOCKS)
            .replace("{open_schema}", usage);
        let filled = PLACEHOLDERS
            .iter()
            .fold(statement, |text, (word, meaning)| text.replace(word, meaning));
        let prefix = self.schema.as_ref().map(|schema| format!("{schema}."));
        filled
            .replace("{key}", &key)
            .replace("{schema_name}", self.schema.as_deref().unwrap_or_default())
            .replace("{schema}", &prefix.unwrap_or_default())
    }

    /// Sends the statement as one message, which is one transaction. So a paused client keeps no row locked.
    pub(super) async fn transact(
        &self,
        statement: &str,
        access: StatementAccess,
    ) -> Result<StatementOutput, Error> {
        let commit = match access {
            StatementAccess::Read => None,
            StatementAccess::Write => Some("on"),
            StatementAccess::LocalWrite => Some("local"),
        };
        let settings = commit.map(|commit| format!("{SETTINGS}; SET LOCAL synchronous_commit = {commit}; "));
        self.send(&(settings.unwrap_or_default() + statement)).await
    }

    pub(super) async fn send(&self, text: &str) -> Result<StatementOutput, Error> {
        let mut response = StatementOutput::default();
        for message in self.client().simple_query(text).await? {
            match message {
                SimpleQueryMessage::Row(row) => {
                    let values = (0..row.len()).map(|at| row.get(at).map(str::to_owned));
                    response.rows.push(values.collect());
                }
                SimpleQueryMessage::CommandComplete(changed) => response.changed = changed,
                _ => {}
            }
        }
        Ok(response)
    }

    /// Finds or creates the table. It belongs in the role's own search path, where holders with any URL find it. If the
    /// role may not create the table there, the application's schema is used.
    pub(super) async fn find_or_create_table(&mut self) -> Result<(), LockError> {
        if self.host.schema.is_some() && self.find_table().await? {
            return Ok(());
        }
        self.make_table("").await?;
        if self.find_table().await? {
            return Ok(());
        }
        if let Some(schema) = &self.host.schema {
            self.make_table(&format!("\"{}\".", schema.replace('"', "\"\"")))
                .await?;
            if self.find_table().await? {
                return Ok(());
            }
        }
        Err(LockError::Refused(format!(
            "the user may not make the table that counts the locks' holders; {}",
            grant_hint(self, StatementAccess::Write).await
        )))
    }

    /// Selects the only `fencegate_locks`, and fails if there are several: leases in two schemas would not exclude each
    /// other. Tables that the user can't read count too.
    pub(super) async fn choose_only_table(&mut self) -> Result<(), LockError> {
        let mut schemas = self.all_schemas().await?;
        if schemas.is_empty() {
            self.find_or_create_table().await?;
            schemas = self.all_schemas().await?;
        }
        if schemas.len() > 1 {
            return Err(LockError::Refused(format!(
                "the schemas {} each have a table fencegate_locks, so two jobs could each get a lease; keep one of \
                 these tables, or give the lease a database of its own",
                schemas.join(" and ")
            )));
        }
        self.schema = schemas.pop();
        Ok(())
    }

    /// Looks for the table in the search path, and then in all schemas.
    pub(super) async fn find_table(&mut self) -> Result<bool, Error> {
        let mut found = self.client().query_typed_opt(FIND, &[]).await?;
        // A new table shows in `pg_class` a moment before its creator tells the other sessions to update their caches.
        // Until then, a session that has already missed the table would miss it again.
        for _ in 0..NEW_TABLE_TRIES {
            if found.as_ref().is_none_or(|row| row.get("is_known")) {
                break;
            }
            sleep(NEW_TABLE_PAUSE).await;
            found = self.client().query_typed_opt(FIND, &[]).await?;
        }
        self.schema = found.map(|row| row.get(0));
        Ok(self.schema.is_some())
    }

    /// Runs a shared statement in the schema of `fencegate_locks`, where the other tables are too.
    pub(super) async fn run_in_table_schema(
        &mut self,
        statement: &str,
        access: StatementAccess,
    ) -> Result<StatementOutput, StatementError> {
        let names_table = ["{locks}", "{leases}", "{runs}"]
            .iter()
            .any(|word| statement.contains(word));
        if names_table && self.schema.is_none() && !self.find_table().await? {
            return Err(StatementError::MissingTable);
        }
        Ok(self
            .transact(&self.fill_placeholders(statement, self.lock()), access)
            .await?)
    }

    async fn all_schemas(&self) -> Result<Vec<String>, Error> {
        let rows = self.client().query_typed(ALL_SCHEMAS, &[]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Tries to create the table. A missing privilege is no error here.
    async fn make_table(&self, prefix: &str) -> Result<(), Error> {
        let statement = CREATE_LOCKS.replace("{locks}", &format!("{prefix}fencegate_locks"));
        match self.transact(&statement, StatementAccess::Write).await {
            Err(error)
                if !error
                    .code()
                    .is_some_and(|code| IGNORED_CREATE_ERRORS.contains(code)) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }
}

impl From<Error> for StatementError {
    fn from(error: Error) -> StatementError {
        match error.code() {
            Some(&SqlState::UNDEFINED_TABLE) => StatementError::MissingTable,
            Some(&SqlState::LOCK_NOT_AVAILABLE) => StatementError::Blocked,
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                StatementError::Denied(format!("PostgreSQL refuses: {}", text_of(&error)))
            }
            _ => StatementError::Other(error.into()),
        }
    }
}

/// A text as an SQL expression. It is written in hex digits, so it needs no escaping.
pub(super) fn literal(text: &str) -> String {
    format!("convert_from(decode('{}', 'hex'), 'UTF8')", hex(text.as_bytes()))
}

/// PostgreSQL's SQL for the placeholders in the shared statements.
const PLACEHOLDERS: [(&str, &str); 12] = [
    ("{locks}", "{schema}fencegate_locks"),
    ("{leases}", "{schema}fencegate_leases"),
    ("{runs}", "{schema}fencegate_runs"),
    ("{key_column}", "lock"),
    ("{key_type}", "bigint"),
    ("{session_column}", "pid"),
    (
        "{now}",
        "(extract(epoch FROM statement_timestamp()) * 1000000)::bigint",
    ),
    ("{occupant}", OCCUPANT),
    ("{is_writable}", "TRUE"),
    ("{unless_there}", "ON CONFLICT DO NOTHING"),
    ("{engine}", ""),
    ("{own_user}", "quote_ident(current_user)"),
];
/// The process id of a session that holds the advisory lock, or NULL.
const OCCUPANT: &str =
    "(SELECT min(pid) FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND (classid::bigint << 32 | objid::bigint) = {key})";
/// The settings of each writing transaction. They override those of the server, the database and the role.
const SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL lock_timeout = '1s'; \
    SET LOCAL statement_timeout = 0";

const CREATE_LOCKS: &str = "CREATE TABLE IF NOT EXISTS {locks} (lock bigint PRIMARY KEY, epoch bigint NOT NULL, pid integer NOT NULL)";
/// The errors that say that another holder has just created the table, or that the user may not create it there.
const IGNORED_CREATE_ERRORS: [SqlState; 5] = [
    SqlState::UNIQUE_VIOLATION,
    SqlState::DUPLICATE_TABLE,
    SqlState::DUPLICATE_OBJECT,
    SqlState::INSUFFICIENT_PRIVILEGE,
    SqlState::INVALID_SCHEMA_NAME,
];
const NEW_TABLE_TRIES: u32 = 50;
const NEW_TABLE_PAUSE: Duration = Duration::from_millis(20);
/// The schema of the table, and whether a statement of this session would find the table there.
const FIND: &str = "SELECT relnamespace::regnamespace::text,
    to_regclass(concat(relnamespace::regnamespace, '.fencegate_locks')) IS NOT NULL AS is_known FROM pg_class
    WHERE relname = 'fencegate_locks' AND relkind = 'r' AND relpersistence <> 't' AND (pg_table_is_visible(oid)
        OR has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT'))
    ORDER BY NOT pg_table_is_visible(oid), oid LIMIT 1";
const ALL_SCHEMAS: &str = "SELECT relnamespace::regnamespace::text FROM pg_class
    WHERE relname = 'fencegate_locks' AND relkind = 'r' AND relpersistence <> 't' ORDER BY 1";

//! The probe of `fencegate bypass` for PostgreSQL: can the job (the user's program) write there directly, past the gate?
//!
//! The probe creates a table in a transaction that is never committed. If the server refuses that, the catalogue
//! shows whether the user may change existing tables. No statement touches these tables, so no trigger runs.

use std::io;

use tokio_postgres::config::ChannelBinding;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, Error};

use super::client::{config, tls};
use crate::clients::postgres::{log_in, offers_tls, start_tls, text_of, tls_config};
use crate::clients::{ClientError, connect, with_step_timeout};
use crate::endpoint::UrlError;
use crate::net::NetStream;
use crate::report::GateRefusal;
use crate::setup::probe::{BypassProbe, BypassVerdict};
use crate::setup::stores::sql::login_of;

/// Probes with TLS and without, because `pg_hba.conf` can have different lines for the two.
pub(super) async fn attempt(probe: &BypassProbe<'_>) -> Result<BypassVerdict, ClientError> {
    let mut config = config(&login_of(probe.server)?);
    config.application_name("fencegate bypass");
    config.channel_binding(ChannelBinding::Disable);
    let tls = tls(probe.server);
    tls_config(&tls).map_err(UrlError::from)?;
    let securing = async {
        let mut stream = connect(probe.server).await?;
        match offers_tls(&mut stream).await? {
            Some(true) => start_tls(stream, &tls, probe.server.server_name())
                .await
                .map(Some),
            Some(false) => Ok(None),
            None => Err(io::Error::other("the server doesn't say whether it has TLS")),
        }
    };
    let with_tls = match with_step_timeout(securing).await {
        Ok(Some(stream)) => Some(session(probe, &config, stream).await),
        Ok(None) => None,
        Err(error) => Some(BypassVerdict::Unknown(format!(
            "TLS fails: {error}. Name the server's authority with ?sslrootcert=FILE"
        ))),
    };
    let without_tls = match connect(probe.server).await {
        Ok(stream) => session(probe, &config, stream).await,
        Err(error) => error.into(),
    };
    Ok(with_tls.into_iter().fold(without_tls, BypassVerdict::max))
}

async fn session(probe: &BypassProbe<'_>, config: &Config, stream: NetStream) -> BypassVerdict {
    let writing = async {
        // The connection ends with this block, and the server then rolls back any open transaction.
        let connection = log_in(config, stream).await?;
        write(&connection.client, &probe.name).await
    };
    let judging = async { io::Result::Ok(writing.await.unwrap_or_else(|error| judge(&error))) };
    with_step_timeout(judging)
        .await
        .unwrap_or_else(BypassVerdict::from)
}

async fn write(client: &Client, table: &str) -> Result<BypassVerdict, Error> {
    // A gate refuses this token, even if it lets sessions without a token pass. The server accepts any text.
    client.batch_execute("SET fencegate.token = 'none'").await?;
    match client
        .batch_execute(&format!("BEGIN READ WRITE; CREATE TABLE {table} (); ROLLBACK"))
        .await
    {
        Ok(()) => {
            return Ok(BypassVerdict::Open(
                "PostgreSQL created a table. It was rolled back".into(),
            ));
        }
        Err(error)
            if error
                .code()
                .is_some_and(|code| CREATE_DENIED_CODES.contains(code)) =>
        {
            client.batch_execute("ROLLBACK").await?
        }
        Err(error) => return Err(error),
    }
    let first = async |query: &str| {
        let row = client.query_typed_opt(query, &[]).await?;
        Ok::<_, Error>(row.map(|row| row.get::<_, String>(0)))
    };
    if let Some(table) = first(WRITABLE_TABLE_QUERY).await? {
        return Ok(BypassVerdict::Open(format!(
            "the user can log in and may change {table}. Nothing was written"
        )));
    }
    if let Some(schema) = first(WRITABLE_SCHEMA_QUERY).await? {
        return Ok(BypassVerdict::Open(format!(
            "the user can log in and may create or drop tables in the schema {schema}. Nothing was written"
        )));
    }
    if let Some(role) = first(CREATEROLE_QUERY).await? {
        return Ok(BypassVerdict::Unknown(format!(
            "the role {role} has CREATEROLE, so the user may be able to give itself more rights"
        )));
    }
    Ok(match first(DEFINER).await? {
        Some(function) => BypassVerdict::Unknown(format!(
            "the user may call {function}, which runs with the rights of its owner"
        )),
        None => BypassVerdict::Closed("the user can log in, but may change no table of this database".into()),
    })
}

/// Turns an error into a verdict. A refused password doesn't show that the store is closed. The job must have the
/// right password, because it needs that password at the gate too.
fn judge(error: &Error) -> BypassVerdict {
    let Some(error) = error.as_db_error() else {
        return BypassVerdict::Unknown(text_of(error));
    };
    let text = error.message();
    if GateRefusal::in_sql_error(text).is_some() {
        BypassVerdict::Gate
    } else if *error.code() == SqlState::INVALID_AUTHORIZATION_SPECIFICATION && text.contains("pg_hba.conf")
        || REFUSALS_OF_PROXIES.iter().any(|refusal| text.contains(refusal))
    {
        BypassVerdict::Closed(text.into())
    } else {
        BypassVerdict::Unknown(format!("PostgreSQL says: {text}"))
    }
}

/// The messages with which Neon's proxy refuses an address outside its allow list, and a connection without TLS.
/// It has no error codes of its own for them.
const REFUSALS_OF_PROXIES: [&str; 2] = [
    "is not allowed to connect to this endpoint",
    "connection is insecure",
];
const CREATE_DENIED_CODES: [SqlState; 2] = [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::INVALID_SCHEMA_NAME];

/// Finds a table, view or sequence that the user may change, also after `SET ROLE`. `pg_settings` is left out: every
/// user may update it, but that changes only the user's own session.
const WRITABLE_TABLE_QUERY: &str = "SELECT c.oid::regclass::text FROM pg_class c, pg_roles r
    WHERE pg_has_role(session_user, r.oid, 'MEMBER') AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
    AND c.oid <> 'pg_catalog.pg_settings'::regclass AND c.relpersistence <> 't'
    AND (c.relowner = r.oid OR has_table_privilege(r.oid, c.oid, 'DELETE, TRUNCATE')
        OR has_any_column_privilege(r.oid, c.oid, 'INSERT, UPDATE')) LIMIT 1";
/// Finds a schema in which the user may create tables. The owner of a schema may also drop the tables of others.
const WRITABLE_SCHEMA_QUERY: &str = "SELECT n.nspname::text FROM pg_namespace n, pg_roles r
    WHERE pg_has_role(session_user, r.oid, 'MEMBER') AND (n.nspowner = r.oid OR has_schema_privilege(r.oid, n.oid, 'CREATE')) LIMIT 1";
/// Finds a role of the user that may grant other roles.
const CREATEROLE_QUERY: &str = "SELECT rolname::text FROM pg_roles WHERE pg_has_role(session_user, oid, 'MEMBER') AND rolcreaterole LIMIT 1";
/// Finds a `SECURITY DEFINER` function that the user may call. It could write on the user's behalf.
const DEFINER: &str = "SELECT p.oid::regproc::text FROM pg_proc p, pg_roles r
    WHERE pg_has_role(session_user, r.oid, 'MEMBER') AND p.prosecdef AND has_function_privilege(r.oid, p.oid, 'EXECUTE') LIMIT 1";

//! Classifies the errors of PostgreSQL for a lock's client, mostly by SQLSTATE: a retry can succeed, the lock is lost,
//! or the server refuses for good. A refusal gets a hint for the user.

use tokio_postgres::Error;
use tokio_postgres::error::{Severity, SqlState};

use super::SERVICE;
use crate::clients::postgres::{has_class, text_of};
use crate::locks::LockError;
use crate::locks::sql::login::SqlLoginError;
use crate::locks::sql::{POOLER_HINT, session_lost};

impl From<Error> for LockError {
    fn from(error: Error) -> LockError {
        let text = text_of(&error);
        let Some(code) = error.code().map(SqlState::code) else {
            return LockError::Unavailable(text);
        };
        match code {
            // The server is a standby, or the database takes no connections at present.
            "25006" | "55000" => LockError::Unavailable(text),
            // A timeout, for a lock or for a transaction.
            "55P03" | "25P03" | "25P04" => LockError::Unavailable(text),
            // The classes for connection errors, conflicts, lack of resources, operator intervention and system errors.
            _ if has_class(&error, &["08", "40", "53", "57", "58"]) => LockError::Unavailable(text),
            "42501" if text.contains("fencegate_locks") => {
                refused(&text, &format!("as an administrator, run: {GRANT}"))
            }
            "42501" if text.contains("for schema") => refused(&text, NO_SCHEMA),
            _ => LockError::Refused(format!("PostgreSQL refuses: {text}")),
        }
    }
}

/// Classifies the error of a login, and says whether an attempt with another TLS mode may succeed.
pub(super) fn login_error(error: Error) -> SqlLoginError {
    let text = text_of(&error);
    let check = format!(
        "check the user, and the password in {} or in a gate's password_file",
        SERVICE.password_hint
    );
    let lock_error = match error.code().map(SqlState::code) {
        Some("28P01") => refused(&text, &check),
        Some("28000" | "08P01") if text.contains("channel binding") => {
            let hint = "if a proxy in front of the server ends TLS, add channel_binding=disable";
            return refused(&text, hint).into();
        }
        Some("28000") => refused(&text, "check the user, and the lines for it in pg_hba.conf"),
        Some("42704") if text.contains("idle_session_timeout") => {
            return refused(&text, "PostgreSQL 14 or newer is needed").into();
        }
        // PgBouncer uses this one code for all its errors, so the text decides.
        Some("08P01") if text.contains("startup parameter") => {
            return refused(
                &text,
                &format!("this is a pooler, so {POOLER_HINT}. With --lease, the URL must have no `options`, and PGOPTIONS must be unset"),
            )
            .into();
        }
        Some("08P01") if text.contains("authentication failed") || text.contains("SSL required") => {
            refused(&text, &check)
        }
        // The library has no codes for its own errors.
        None if text.contains("password missing") => LockError::Refused(format!(
            "PostgreSQL asks for a password; put it into {}",
            SERVICE.password_hint
        )),
        None if text.starts_with("authentication error") => LockError::Refused(format!(
            "{text}; the login must be by password, certificate or peer, and channel_binding=require needs SCRAM and TLS"
        )),
        // With TLS 1.3, the server refuses a client's certificate after the handshake.
        None if text.contains("fatal alert") => {
            LockError::Refused(format!("TLS fails: {text}; check sslcert and sslkey"))
        }
        _ => return LockError::from(error).into(),
    };
    SqlLoginError::MayDependOnTls(lock_error)
}

/// Classifies the error of a renewal. If only the statement has failed or was cancelled, the session keeps its lock.
pub(super) fn renewal_error(error: &Error) -> LockError {
    match error.as_db_error().and_then(|error| error.parsed_severity()) {
        Some(Severity::Error) => LockError::Unavailable(text_of(error)),
        _ => session_lost(&text_of(error)),
    }
}

fn refused(text: &str, hint: &str) -> LockError {
    LockError::Refused(format!("PostgreSQL refuses: {text}; {hint}"))
}

const NO_SCHEMA: &str = "it has the tables of this database's locks, so grant the user USAGE on that schema";
const GRANT: &str = "GRANT SELECT, INSERT, UPDATE ON fencegate_locks TO PUBLIC";

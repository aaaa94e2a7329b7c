//! Classifies the errors of MySQL and MariaDB for a lock's client: a retry can succeed, the lock is lost, or the server
//! refuses for good. A refusal gets a hint for the user.

use std::io::ErrorKind;

use mysql_async::{DriverError, Error, IoError};

use super::SERVICE;
use crate::clients::mysql::{UnknownPluginError, is_tls_error};
use crate::locks::LockError;
use crate::locks::sql::login::SqlLoginError;
use crate::locks::sql::session_lost;
use crate::locks::sql::statements::StatementError;

impl From<Error> for LockError {
    fn from(error: Error) -> LockError {
        let Error::Server(error) = error else {
            return LockError::Unavailable(error_text(&error));
        };
        match error.code {
            code if CONNECTION_ENDED.contains(&code) || TRANSIENT.contains(&code) => {
                LockError::Unavailable(error.message)
            }
            code if DENIED.contains(&code) => refused(
                &error.message,
                "the user needs SELECT, INSERT and UPDATE on fencegate_locks",
            ),
            _ => LockError::Refused(format!("MySQL refuses: {}", error.message)),
        }
    }
}

impl From<Error> for StatementError {
    fn from(error: Error) -> StatementError {
        match error {
            Error::Server(error) if error.code == NO_TABLE => StatementError::MissingTable,
            Error::Server(error) if error.code == BLOCKED => StatementError::Blocked,
            Error::Server(error) if DENIED.contains(&error.code) => {
                StatementError::Denied(format!("MySQL refuses: {}", error.message))
            }
            error => StatementError::Other(error.into()),
        }
    }
}

/// Classifies the error of a login, and says whether an attempt with another TLS mode may succeed.
pub(super) fn login_error(error: Error, with_tls: bool) -> SqlLoginError {
    let lock_error = match &error {
        Error::Driver(DriverError::NoClientSslFlagFromServer) => return SqlLoginError::TlsNotOffered,
        Error::Other(cause) if cause.is::<UnknownPluginError>() => {
            return LockError::Refused(cause.to_string()).into();
        }
        // An account that requires TLS gets the same error as a wrong password.
        Error::Server(error) if [1045, 1698].contains(&error.code) => {
            let hint = format!(
                "check the user, and the password in {} or in a gate's password_file",
                SERVICE.password_hint
            );
            refused(&error.message, &hint)
        }
        Error::Server(error) if error.code == 3159 => refused(&error.message, "allow TLS in the lock's URL"),
        Error::Io(IoError::Io(cause))
            if is_tls_error(&error) && !cause.to_string().contains("peer certificate") =>
        {
            LockError::Refused(format!("TLS fails: {cause}"))
        }
        Error::Io(IoError::Io(cause)) if is_tls_error(&error) => LockError::Refused(format!(
            "TLS fails: {cause}; name the server's authority with ssl-ca=FILE, and its host as its certificate \
            does. With that file, ssl-mode=VERIFY_CA&ssl_verify_identity=false checks no name. \
            trustServerCertificate=true takes any certificate"
        )),
        // A server may just close the connection if it shares no cipher with the client.
        Error::Io(IoError::Io(cause)) if with_tls && cause.kind() == ErrorKind::UnexpectedEof => error.into(),
        _ => return LockError::from(error).into(),
    };
    SqlLoginError::MayDependOnTls(lock_error)
}

/// Classifies the error of a renewal. If only the statement has failed or was killed, the session keeps its lock.
pub(super) fn renewal_error(error: Error) -> LockError {
    match error {
        Error::Server(error) if !CONNECTION_ENDED.contains(&error.code) => {
            LockError::Unavailable(error.message)
        }
        error => session_lost(&error_text(&error)),
    }
}

/// The server's message, if the user lacks a privilege on a table.
pub(super) fn denial_message<T>(result: &Result<T, Error>) -> Option<String> {
    match result {
        Err(Error::Server(error)) if DENIED.contains(&error.code) => {
            Some(format!("MySQL refuses: {}", error.message))
        }
        _ => None,
    }
}

pub(super) fn lacks_table<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Server(error)) if error.code == NO_TABLE)
}

/// Whether the statement has timed out while it waited for a lock on a table or a row.
pub(super) fn is_blocked<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Server(error)) if error.code == BLOCKED)
}

/// The error's text. The library would put "Input/output error" twice before an error of the system.
fn error_text(error: &Error) -> String {
    match error {
        Error::Io(IoError::Io(cause)) => cause.to_string(),
        error => error.to_string(),
    }
}

fn refused(text: &str, hint: &str) -> LockError {
    LockError::Refused(format!("MySQL refuses: {text}; {hint}"))
}

const NO_TABLE: u16 = 1146;
/// The wait for a lock on a table or a row has timed out.
const BLOCKED: u16 = 1205;
/// The user lacks a privilege on a table or a column.
const DENIED: [u16; 2] = [1142, 1143];
/// The codes with which the server ends the connection: a shutdown, a network error, a killed or idle session.
const CONNECTION_ENDED: [u16; 12] = [
    1053, 1152, 1154, 1156, 1158, 1159, 1160, 1161, 1184, 1927, 3169, 4031,
];
/// The codes after which a retry can succeed.
const TRANSIENT: [u16; 27] = [
    1021, 1037, 1038, 1040, 1041, 1135, 1203, 1226, // The server's resources, or the user's.
    1290, 1792, 1836, 1874, 3032, // The server only reads, or is offline.
    1317, 1969, 3024, // The statement was killed, or took too long.
    1020, 1205, 1213, 1412, 3058, // Another session was in the way.
    1047, 1180, 3100, 3101, 3796, // A cluster can't commit at present.
    1043, // The handshake was cut short.
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_system_is_shown_in_its_own_words() {
        let refused = || Error::from(std::io::Error::from(ErrorKind::ConnectionRefused));
        assert!(
            matches!(LockError::from(refused()), LockError::Unavailable(why) if why == "connection refused")
        );
        assert!(
            matches!(renewal_error(refused()), LockError::Lost(why) if why.ends_with("ended: connection refused"))
        );
    }
}

//! The error of a request that fencegate itself sends to a gate or a store, in any protocol. It tells the caller which
//! side has refused, and whether a write may have taken effect all the same.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::timeout;

use super::aws::KeysError;
use super::postgres::text_of;
use super::redis::NoReplyError;
use crate::base::Reason;
use crate::endpoint::UrlError;
use crate::net::TlsFailure;
use crate::report::GateRefusal;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// A gate has answered instead of the store.
    #[error("fencegate: {0}")]
    Refused(GateRefusal),
    /// The store has answered with an error.
    #[error("{message}")]
    Rejected { kind: StoreErrorKind, message: String },
    /// The store requires a password, and the job (the user's program) has none or a wrong one. `places` says where
    /// the password is looked for.
    #[error(
        "{store} refuses the login of {user}; put the job's user into the URL, and its password into {places}"
    )]
    Login {
        store: &'static str,
        user: String,
        places: &'static str,
    },
    /// The job has a role for S3, and gets no keys for it. Nothing was sent.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The request may have been sent, and no response has come.
    #[error(transparent)]
    InDoubt(io::Error),
    #[error(transparent)]
    Tls(TlsFailure),
    /// Nothing was sent.
    #[error(transparent)]
    Unreachable(io::Error),
    #[error(transparent)]
    Url(#[from] UrlError),
}

/// The meaning of a store's error, independent of its protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreErrorKind {
    /// The user lacks a permission.
    Forbidden,
    NoDatabase,
    /// The node at this port has the key.
    Moved(u16),
    /// The store has failed, perhaps after the write.
    Internal,
    Other,
}

/// An error of the PostgreSQL library that is no response of the server. Its message includes the library's cause.
#[derive(Debug, thiserror::Error)]
#[error("{}", text_of(.0))]
struct PostgresClientError(tokio_postgres::Error);

impl ClientError {
    /// Converts an error that occurred before the first request, so that nothing is in doubt.
    pub(crate) fn at_connect(error: io::Error) -> ClientError {
        error
            .downcast()
            .map_or_else(ClientError::Unreachable, ClientError::Tls)
    }

    /// The reason of a gate's refusal.
    pub(crate) fn reason(&self) -> Option<Reason> {
        match self {
            ClientError::Refused(refusal) => refusal.reason,
            _ => None,
        }
    }

    pub(crate) fn rejection(&self) -> Option<StoreErrorKind> {
        match self {
            ClientError::Rejected { kind, .. } => Some(*kind),
            _ => None,
        }
    }

    /// Whether a write with this error may have taken effect.
    pub(crate) fn may_be_applied(&self) -> bool {
        match self {
            ClientError::Refused(refusal) => {
                matches!(
                    refusal.reason,
                    None | Some(Reason::UpstreamFailed | Reason::UpstreamTimeout)
                )
            }
            ClientError::Rejected { kind, .. } => *kind == StoreErrorKind::Internal,
            ClientError::InDoubt(_) => true,
            ClientError::Login { .. }
            | ClientError::Keys(_)
            | ClientError::Tls(_)
            | ClientError::Unreachable(_)
            | ClientError::Url(_) => false,
        }
    }

    fn of_database(kind: StoreErrorKind, message: String) -> ClientError {
        match GateRefusal::in_sql_error(&message) {
            Some(refusal) => ClientError::Refused(refusal),
            None => ClientError::Rejected { kind, message },
        }
    }
}

impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> ClientError {
        error
            .downcast()
            .map_or_else(ClientError::InDoubt, ClientError::Tls)
    }
}

impl From<NoReplyError> for ClientError {
    fn from(error: NoReplyError) -> ClientError {
        match error {
            NoReplyError::Io(error) => error.into(),
            NoReplyError::Closed => ClientError::InDoubt(ErrorKind::UnexpectedEof.into()),
            other => ClientError::InDoubt(io::Error::other(other)),
        }
    }
}

impl From<tokio_postgres::Error> for ClientError {
    fn from(error: tokio_postgres::Error) -> ClientError {
        use tokio_postgres::error::SqlState;
        let kind = match error.code() {
            None => return ClientError::InDoubt(io::Error::other(PostgresClientError(error))),
            Some(&SqlState::INVALID_CATALOG_NAME) => StoreErrorKind::NoDatabase,
            Some(&SqlState::INSUFFICIENT_PRIVILEGE | &SqlState::INVALID_SCHEMA_NAME) => {
                StoreErrorKind::Forbidden
            }
            Some(_) => StoreErrorKind::Other,
        };
        ClientError::of_database(kind, text_of(&error))
    }
}

impl From<mysql_async::Error> for ClientError {
    fn from(error: mysql_async::Error) -> ClientError {
        use super::mysql::{COMMAND_DENIED, UNKNOWN_DATABASE};
        let error = match error {
            mysql_async::Error::Server(error) => error,
            mysql_async::Error::Io(mysql_async::IoError::Io(error)) => return error.into(),
            mysql_async::Error::Other(cause) => return ClientError::InDoubt(io::Error::other(cause)),
            other => return ClientError::InDoubt(io::Error::other(other)),
        };
        let kind = match error.code {
            UNKNOWN_DATABASE => StoreErrorKind::NoDatabase,
            COMMAND_DENIED => StoreErrorKind::Forbidden,
            _ => StoreErrorKind::Other,
        };
        ClientError::of_database(kind, error.message)
    }
}

/// For a caller that only shows the error.
impl From<ClientError> for io::Error {
    fn from(error: ClientError) -> io::Error {
        io::Error::other(error)
    }
}

/// Runs one step with the default timeout.
pub(crate) async fn with_step_timeout<T, E: From<io::Error>>(
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    within(STEP_TIMEOUT, step).await
}

pub(crate) async fn within<T, E: From<io::Error>>(
    limit: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("no answer within {limit:?}"));
    timeout(limit, step).await.map_err(late)?
}

const STEP_TIMEOUT: Duration = Duration::from_secs(10);
